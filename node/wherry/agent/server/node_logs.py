"""`/logs/`: the files below the node's /var/log, as the kubelet serves them."""

import asyncio
import os
import stat
from collections.abc import AsyncGenerator, Sequence
from html import escape
from pathlib import Path
from typing import Final
from urllib.parse import quote

from wherry.api.errors import BadRequestError, NotFoundError
from wherry.http import Reply, Response, StreamingResponse
from wherry.http.message import TEXT

VAR_LOG: Final = Path("/var/log")
_PIECE_BYTES: Final = 64 * 1024
_HEADERS: Final = (("X-Content-Type-Options", "nosniff"),)


async def node_logs(root: Path, parts: Sequence[str], services: Sequence[str] = ()) -> Reply:
    """Return the listing of a directory, or the content of a file.

    Raises:
        BadRequestError: `services` are asked for, which the kubelet would read from the journal.
        NotFoundError: it does not exist, is no regular file, or is not below `root`.
    """
    if services:
        raise BadRequestError(
            "?query is not supported: ask for a file as /logs/FILE, or run journalctl on the node"
        )
    path = root.joinpath(*parts)
    try:
        listing = await asyncio.to_thread(_directory_listing, root, path)
    except (OSError, ValueError) as error:
        raise NotFoundError("the server could not find the requested resource") from error
    if listing is None:
        return StreamingResponse(_stream_file(root, path), content_type=TEXT, headers=_HEADERS)
    return Response(200, listing, "text/html; charset=utf-8", _HEADERS)


def _open(root: Path, path: Path) -> int:
    """Open `path` for reading, if it resolves to a file or directory below `root`.

    Symlinks are checked because pods may create them. Return the file descriptor.
    """
    handle = os.open(path, os.O_PATH)
    try:
        found = Path(f"/proc/self/fd/{handle}")
        mode = os.fstat(handle).st_mode
        plain = stat.S_ISREG(mode) or stat.S_ISDIR(mode)
        if not plain or not found.readlink().is_relative_to(root.resolve()):
            raise FileNotFoundError(path)
        return os.open(found, os.O_RDONLY)
    finally:
        os.close(handle)


def _directory_listing(root: Path, path: Path) -> bytes | None:
    """Return an HTML listing if `path` is a directory; None if it is a file."""
    opened = _open(root, path)
    try:
        if not stat.S_ISDIR(os.fstat(opened).st_mode):
            return None
        with os.scandir(opened) as entries:
            names = sorted(
                f"{e.name}/" if e.is_dir(follow_symlinks=False) else e.name for e in entries
            )
    finally:
        os.close(opened)
    links = [f'<a href="{quote(os.fsencode(name))}">{escape(name)}</a>' for name in names]
    return "\n".join(["<!doctype html>", "<pre>", *links, "</pre>", ""]).encode(errors="replace")


async def _stream_file(root: Path, path: Path) -> AsyncGenerator[bytes, None]:
    try:
        file = os.fdopen(_open(root, path), "rb")
    except OSError:  # rotated away meanwhile
        return
    with file:
        while piece := await asyncio.to_thread(file.read, _PIECE_BYTES):
            yield piece
