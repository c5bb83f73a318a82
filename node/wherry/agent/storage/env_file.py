"""Reads the files of `fileKeyRef`: lines of `NAME='value'`, written by an init container."""

import os
import re
import stat
from contextlib import ExitStack
from pathlib import Path, PurePosixPath
from typing import Final

from wherry.agent.spec.environment import ContainerConfigError
from wherry.agent.storage.directory_tree import open_path_fd, proc_fd_path
from wherry.system.text_decoding import decode

MAX_BYTES: Final = 1 << 20
_LINE: Final = re.compile(r"[ \t]*+(?:([^\s=#][^\s=]*)='([^']*)'[ \t]*)?(?:#.*)?(?:\n|\Z)")


def read_env_file(volume: Path, path: str) -> dict[str, str]:
    """Return the variables of the env file `path` in `volume`; {} if it does not exist.

    Raises:
        ContainerConfigError: the file cannot be read or parsed.
    """
    try:
        return _parse(decode(_read(volume, path)))
    except FileNotFoundError:
        return {}
    except (OSError, ValueError) as error:
        raise ContainerConfigError(f'couldn\'t parse env file "{path}": {error}') from error


def _read(volume: Path, path: str) -> bytes:
    """Read the regular file `path` in `volume` without following any symbolic link.

    Containers write the volume, and a link could make the agent read any file of the node.
    """
    with ExitStack() as held:
        fd = held.enter_context(open_path_fd(volume))
        for name in PurePosixPath(path.lstrip("/")).parts:
            if name == "..":
                raise ValueError("must not contain '..'")
            fd = held.enter_context(open_path_fd(name, fd))
        status = os.fstat(fd)
        if not stat.S_ISREG(status.st_mode) or status.st_size > MAX_BYTES:
            raise ValueError(f"not a regular file of at most {MAX_BYTES} bytes")
        return held.enter_context(proc_fd_path(fd).open("rb")).read(MAX_BYTES)


def _parse(text: str) -> dict[str, str]:
    values: dict[str, str] = {}
    at = 0
    while at < len(text):
        line = _LINE.match(text, at)
        if line is None:
            number = text.count("\n", 0, at) + 1
            raise ValueError(f"line {number} is not NAME='value'")
        if line[1]:
            values.setdefault(line[1], line[2])
        at = line.end()
    return values
