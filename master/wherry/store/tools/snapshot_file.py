"""Snapshot files: saves one from a running member, and reads one."""

import asyncio
import hashlib
import os
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import IO, Final

import msgspec

from wherry.api.errors import ConfigError, UnavailableError
from wherry.process.files import sync_directory
from wherry.store.kv import Range
from wherry.store.raft.disk import CorruptError
from wherry.store.raft.snapshot import verify_snapshot
from wherry.store.rpc import messages
from wherry.store.rpc.channel import StoreEndpoints
from wherry.store.rpc.client import StoreClient
from wherry.store.rpc.framed_connections import Network
from wherry.store.tools.inspection import load_snapshot
from wherry.store.tools.read_only_directory import ReadOnlyDirectory
from wherry.system.linux_file_syscalls import sync_data

_PIECE_S: Final = 30.0  # a member that sends nothing for so long is given up
_QUORUM_S: Final = 5.0
_SYNC_BYTES: Final = 16 << 20
_NEW: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC


class Status(msgspec.Struct, frozen=True, rename="camel"):
    """The output of `snapshot status`, as etcdctl's; `hash` is the file's checksum."""

    hash: str
    revision: int
    total_key: int
    total_size: int
    index: int
    term: int
    cluster: str


def status(path: Path) -> Status:
    """Return a snapshot file's hash, revision, key count, size and Raft position.

    Raises:
        ConfigError: the file does not exist; `CorruptError` if it is damaged.
    """
    disk, name = open_parent_directory(path)
    header, state = load_snapshot(disk, name)
    digest = disk.read(name, disk.size(name) - hashlib.sha256().digest_size)
    return Status(
        digest.hex()[:8],
        state.revision,
        state.live_key_count,
        disk.size(name),
        header.index,
        header.term,
        header.cluster,
    )


def open_parent_directory(path: Path) -> tuple[ReadOnlyDirectory, str]:
    """Return a read-only view of the directory that contains `path`, and the file's name.

    Raises:
        ConfigError: there is no such file.
    """
    if not path.is_file():
        raise ConfigError(f"{path}: there is no such file")
    return ReadOnlyDirectory(path.resolve().parent), path.name


async def is_current(endpoint: str, network: Network, rng: Random) -> bool:
    """Tell whether the member at `endpoint` can serve a linearizable read, so is up to date."""
    client = StoreClient([endpoint], network, rng, timeout_s=_QUORUM_S)
    try:
        await client.range(Range(b"\0", count_only=True))
    except UnavailableError:
        return False
    else:
        return True
    finally:
        await client.close()


async def fetch_snapshot(endpoint: str, network: Network) -> AsyncIterator[bytes]:
    """Yield the bytes of a snapshot of a running member.

    Raises:
        UnavailableError: it cannot be reached, or stopped sending.
    """
    endpoints = StoreEndpoints([endpoint], network)
    try:
        stream = await endpoints.open_stream(endpoint, messages.SnapshotGet(1))
    except (OSError, TimeoutError) as error:
        raise UnavailableError(f"{endpoint}: {str(error) or 'no answer'}") from error
    try:
        while True:
            answer = await stream.next(_PIECE_S)
            if not isinstance(answer, messages.Piece):
                why = (
                    answer.message
                    if isinstance(answer, messages.Failed)
                    else "an unexpected answer"
                )
                raise UnavailableError(f"{endpoint}: {why}")
            if not answer.data:
                return
            yield answer.data
    except TimeoutError as error:
        raise UnavailableError(f"{endpoint}: no answer for {_PIECE_S:.0f} s") from error
    finally:
        stream.close()


def _write_all(file: IO[bytes], piece: bytes) -> None:
    """Write the whole piece: one call may write less when the disk is nearly full."""
    left = memoryview(piece)
    while left:
        left = left[file.write(left) :]


async def save(path: Path, pieces: AsyncIterator[bytes]) -> None:
    """Write `pieces` to the snapshot file `path` atomically, after verifying the checksum.

    Writes run in threads, because a disk may take seconds and the store must go on. The data is
    synced in parts, so that a log on the same disk need not wait for all of it. Raises
    `ConfigError` if the file cannot be written, and `CorruptError` if the data is damaged.
    """
    temporary = path.with_name(f".{path.name}.{os.getpid()}.part")
    try:
        temporary.unlink(missing_ok=True)  # of a killed process with our pid; it has its own mode
        with os.fdopen(os.open(temporary, _NEW, 0o600), "wb", 0) as file:  # it holds every Secret
            unsynced = 0
            async for piece in pieces:
                await asyncio.to_thread(_write_all, file, piece)
                unsynced += len(piece)
                if unsynced > _SYNC_BYTES:
                    await asyncio.to_thread(sync_data, file.fileno())
                    unsynced = 0
            await asyncio.to_thread(os.fsync, file.fileno())
        await asyncio.to_thread(verify_snapshot, *open_parent_directory(temporary))
        temporary.replace(path)
        await asyncio.to_thread(sync_directory, path.parent)
    except CorruptError as error:
        raise CorruptError(f"the received snapshot is damaged: {error}") from error
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}") from error
    finally:
        temporary.unlink(missing_ok=True)
