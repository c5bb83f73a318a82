"""`wherry backup`: one archive with the store and every key, token and setting of a master."""

import asyncio
import importlib.metadata
import shutil
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from random import SystemRandom
from typing import Annotated, Final

import click

from wherry.api.errors import ConfigError, UnavailableError
from wherry.machine.backup.archive import LOG, SNAPSHOT, write_archive
from wherry.machine.backup.contents import UNFINISHED, Contents
from wherry.machine.backup.files import Collection
from wherry.machine.backup.last_backup import LastBackup, write_last_backup
from wherry.machine.directory import default_directory
from wherry.machine.last_start import known_start, read_last_start
from wherry.machine.masters.lists import read_masters
from wherry.machine.status.report import format_bytes
from wherry.pki.request import belongs
from wherry.process.clock import SystemClock
from wherry.process.flags import DIRECTORY, FILE, Flag, with_flags
from wherry.store.raft.disk import CorruptError
from wherry.store.raft.wal import SEGMENT_BYTES
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.net import Sockets
from wherry.store.tools import archive
from wherry.store.tools.files import in_use
from wherry.store.tools.stopped import Stopped

_Parts = dict[str, AsyncIterator[bytes]]
_ENCRYPTED: Final = b"k8s:enc:aes"


@dataclass(frozen=True, slots=True, kw_only=True)
class Flags:
    """What is saved."""

    data_dir: Annotated[
        Path | None,
        DIRECTORY,
        "That of 'wherry up' on this master.  [default: ~/.wherry, /var/lib/wherry for root]",
    ] = None
    include: Annotated[
        tuple[Path, ...], FILE, "A further file to save; repeat for several.", Flag(metavar="FILE")
    ] = ()


@click.command("backup")
@click.argument("file", type=FILE)
@with_flags(Flags)
def command(flags: Flags) -> None:
    """Save the store and every key, token and setting of this master to FILE.

    The master may be running or stopped. FILE holds all keys of the cluster, and no volumes.
    """
    file = Path(click.get_current_context().params["file"]).resolve()
    directory = (flags.data_dir or default_directory()).absolute()
    now_s = int(SystemClock().now())
    try:
        _check_master(directory)
        _check_target(file, directory)
        found = _collect(file, directory, flags.include)
        contents = asyncio.run(_save(file, directory, found, now_s))
    except OSError as error:
        raise ConfigError(
            f"cannot read {error.filename or directory}: {error.strerror}; run this as the user "
            "of 'wherry up'"
        ) from error
    write_last_backup(directory, LastBackup(str(file), now_s))
    click.echo(f"Saved master {contents.name} to {file} ({format_bytes(file.stat().st_size)}).")
    for path in contents.named:
        click.echo(f"It includes {path}.")
    click.echo("It holds all keys, tokens and Secrets of the cluster: keep it safe, elsewhere.")
    click.echo("It holds no volumes: back up their data separately.")


def _check_master(directory: Path) -> None:
    if (directory / UNFINISHED).exists():
        raise ConfigError(f"'wherry restore' did not come to its end in {directory}: run it again")
    if not (directory / "store").is_dir():
        raise ConfigError(
            f"{directory} has no store: run this on a master, with the --data-dir of its "
            "'wherry up' (nodes and --ephemeral clusters have nothing to save)"
        )


def _check_target(file: Path, directory: Path) -> None:
    if file.exists() and not file.is_file():
        raise ConfigError(f"{file} is no regular file: name a file, and copy that afterwards")
    for name in ("store", "pki", "manifests"):
        if file.is_relative_to((directory / name).resolve()):
            raise ConfigError(f"{file} would lie in the master's {name}/: choose another place")


def _collect(file: Path, directory: Path, include: Sequence[Path]) -> Collection:
    found = Collection(directory, known_start(directory))
    for path in include:
        found.add(path.resolve(), ", which --include names")
    _check_keys(directory, found.files)
    if file in {Path(directory, name).resolve() for name in (*found.files, *found.named)}:
        raise ConfigError(f"{file} is one of the files to save: choose another name")
    return found


async def _save(file: Path, directory: Path, found: Collection, now_s: int) -> Contents:
    running = in_use(directory / "store")
    name, parts = await _running(directory, file) if running else _stopped(directory)
    addresses = {master.name: master.address for master in read_masters(directory).masters}
    contents = Contents(
        release=importlib.metadata.version("wherry"),
        saved_at=now_s,
        name=name,
        address=str(found.flags.get("address") or addresses.get(name, "127.0.0.1")),
        directory=found.started_in,
        flags=found.flags,
        all_flags=read_last_start(directory) is not None,
        named=found.named,
        referring=tuple(found.referring),
    )
    if not contents.all_flags:
        _warn(
            "the flags of 'wherry up' are recorded at its next start; this backup lacks them, and "
            "the files that they name unless --include gives those"
        )
    encrypted: set[str] = set()
    if not any(b"EncryptionConfiguration" in data for data in found.files.values()):
        parts = {name: _noting(pieces, name, encrypted) for name, pieces in parts.items()}
    await write_archive(file, contents, found.files, parts)
    if encrypted:
        _warn(
            "the store holds encrypted objects, and the backup no key for them: save it again with "
            "--include and the file of --encryption-provider-config"
        )
    return contents


def _check_keys(directory: Path, files: Mapping[str, bytes]) -> None:
    """Refuse keys that no restore could use: the archive may replace a good one."""
    for name in ("pki/ca.crt", "pki/sa.key"):
        if not files.get(name):
            raise ConfigError(f"{directory / name} is missing or empty: copy it from a backup")
    if "pki/ca.key" not in files:
        _warn(f"{directory / 'pki/ca.key'} is not here: a restore needs it, keep a copy of it")
    elif not belongs(files["pki/ca.crt"], files["pki/ca.key"]):
        raise ConfigError(
            f"{directory / 'pki/ca.crt'} and ca.key are damaged or do not belong together: copy "
            "them from a backup"
        )


def _stopped(directory: Path) -> tuple[str, _Parts]:
    """Return the name and the state of a stopped member."""
    try:
        store = Stopped(directory / "store")
    except CorruptError as error:
        raise ConfigError(
            f"cannot save the store: {error}; back up another master, or restore an earlier backup "
            "(docs/backup.md)"
        ) from error
    if len(read_masters(directory).masters) > 1:
        _warn("this master is stopped: the backup lacks what the others have written since")
    return store.member, {SNAPSHOT: _stream(store.snapshot()), LOG: _stream(store.log())}


async def _stream(pieces: Iterator[bytes]) -> AsyncIterator[bytes]:
    try:
        for piece in pieces:
            yield piece
    except OSError as error:
        raise ConfigError(f"cannot read the store: {error}; no older backup changed") from error


async def _running(directory: Path, file: Path) -> tuple[str, _Parts]:
    """Return the name and the state of a running member."""
    endpoint, network, rng = f"unix://{directory / 'store.sock'}", Sockets(), SystemRandom()
    client = StoreClient([endpoint], network, rng)
    try:
        name = (await client.status()).name
    except UnavailableError as error:
        raise UnavailableError(
            f"the store of {directory} runs and does not answer ({error}): try again when it has "
            "started, or stop 'wherry up' first"
        ) from error
    finally:
        await client.close()
    if not await archive.is_current(endpoint, network, rng):
        _warn("no majority of the masters answers: the backup may lack what others acknowledged")
    pieces = archive.fetch(endpoint, network)
    with suppress(FileNotFoundError):  # `write_archive` says so
        if file.parent.stat().st_dev == (directory / "store").stat().st_dev:
            pieces = _leaving_room(pieces, file)
    return name, {SNAPSHOT: pieces}


async def _leaving_room(pieces: AsyncIterator[bytes], file: Path) -> AsyncIterator[bytes]:
    """Stop before the store, on the same disk, lacks room for its next segment and snapshot."""
    size = 0
    async for piece in pieces:
        size += len(piece)
        if shutil.disk_usage(file.parent).free < SEGMENT_BYTES + size + size // 2:
            raise ConfigError(
                f"{file} would leave the store no space on its disk: save it to another disk, or "
                "make room; no older backup was changed"
            )
        yield piece


async def _noting(
    pieces: AsyncIterator[bytes], name: str, encrypted: set[str]
) -> AsyncIterator[bytes]:
    """Add `name` to `encrypted` if an encrypted value passes."""
    async for piece in pieces:
        if _ENCRYPTED in piece:
            encrypted.add(name)
        yield piece


def _warn(text: str) -> None:
    click.echo(f"warning: {text}", err=True)
