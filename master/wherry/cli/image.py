"""`wherry image load`: sends an image archive to nodes, by way of the API server's node proxy."""

import gzip
import json
import os
import shutil
import tarfile
import tempfile
import zlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final
from urllib.parse import quote

import click

from wherry.api.errors import ConfigError, UnavailableError, WherryError
from wherry.api.kinds import NODE
from wherry.cli.kubeconfig_command import read, user_files
from wherry.explain.rest_reader import Access, Server, find_access
from wherry.process.clock import SystemClock

AT_ONCE: Final = 4
_FILE: Final = click.Path(exists=True, dir_okay=False, path_type=Path)
_NAME: Final = "io.containerd.image.name"


@click.group("image")
def command() -> None:
    """Give images to nodes without a registry."""


@command.command()
@click.argument("file", type=_FILE)
@click.option("--node", multiple=True, help="Only to this node; repeat for several.")
@click.option("--kubeconfig", type=_FILE, help="As kubectl's.")
@click.option("--context", default="", help="Context of the kubeconfig.")
def load(file: Path, node: tuple[str, ...], kubeconfig: Path | None, context: str) -> None:
    """Load an archive of `docker save`, plain or gzipped, into all nodes."""
    paths = [kubeconfig] if kubeconfig else user_files(os.environ, Path.home())
    access = find_access([(path, read(path)) for path in paths], context)
    with _uncompressed(file) as archive, ThreadPoolExecutor(AT_ONCE) as pool:
        images, nodes = _images(archive, file), list(node) or _nodes(access)
        failed = 0
        for name, error in zip(
            nodes, pool.map(lambda n: _send(access, n, archive), nodes), strict=True
        ):
            click.echo(f"{name}: {error or 'loaded ' + ', '.join(images)}", err=bool(error))
            failed += bool(error)
    if failed:
        raise UnavailableError(f"{failed} of {len(nodes)} nodes did not load {file}")
    if any(image.endswith(":latest") for image in images):
        click.echo("Pods pull the tag latest unless they say imagePullPolicy: IfNotPresent.")


@contextmanager
def _uncompressed(file: Path) -> Iterator[Path]:
    if not file.is_file():
        raise ConfigError(f"{file} is no regular file; it has to be read once for each node")
    with file.open("rb") as source:
        packed = source.read(2) == b"\x1f\x8b"
    if not packed:
        yield file
        return
    with tempfile.NamedTemporaryFile() as plain, gzip.open(file) as unpacking:
        try:
            shutil.copyfileobj(unpacking, plain)
            plain.flush()
        except (OSError, EOFError, zlib.error) as error:
            raise ConfigError(f"cannot unpack {file}: {error}") from error
        yield Path(plain.name)


def _images(archive: Path, shown: Path) -> list[str]:
    """Return the names that containerd will give the archive's images."""
    try:
        with tarfile.open(archive, "r:") as tar:
            parts = {
                name: json.load(part)
                for member in tar
                if (name := member.name.removeprefix("./")) in ("index.json", "manifest.json")
                and (part := tar.extractfile(member))
            }
        if "index.json" in parts:
            notes = [entry.get("annotations", {}) for entry in parts["index.json"]["manifests"]]
            names = [str(note[_NAME]) for note in notes if _NAME in note]
        else:
            names = [
                str(tag) for entry in parts["manifest.json"] for tag in entry["RepoTags"] or ()
            ]
    except (tarfile.TarError, ValueError, LookupError, TypeError, AttributeError) as error:
        raise ConfigError(f"{shown} is no image archive; 'docker save' writes one") from error
    if not names:
        raise ConfigError(f"{shown} names no image: use 'docker save NAME:TAG'")
    return names


def _nodes(access: Access) -> list[str]:
    with closing(Server(access, SystemClock())) as server:
        names = [json.loads(raw)["metadata"]["name"] for raw in server.list(NODE)]
    if not names:
        raise UnavailableError("the cluster has no nodes")
    return names


def _send(access: Access, node: str, archive: Path) -> str:
    """Return why the node did not load the archive, "" if it did."""
    path = f"{NODE.path('', quote(node, safe=''))}/proxy/images?bytes={archive.stat().st_size}"
    try:
        with closing(Server(access, SystemClock())) as server, archive.open("rb") as source:
            return str(json.loads(server.upload(path, source)).get("error", ""))
    except WherryError as error:
        return str(error)
