"""The file that `wherry backup` writes and `wherry restore` reads: an uncompressed tar archive.

    backup.json     `BackupContents`: whose backup it is, and the flags of its `wherry up`
    data/NAME       a file as it belongs into the data directory
    store.snap      a snapshot of the store, as `wherry store snapshot save` writes one
    store.log       only from before 0.7.0: a stopped master's commands after that snapshot
    sha256          the checksum of all bytes before this member's header

An encrypted archive is that file in the format of age (https://age-encryption.org/v1). Its plain
form passes through a temporary file without a name.

The store is written as it arrives and read where it lies. A reader never extracts: it takes regular
files with plain relative names, and refuses an archive that holds anything else.
"""

import fcntl
import glob
import hashlib
import os
import secrets
import tarfile
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

import msgspec
import pyrage

from wherry.api.errors import ConfigError
from wherry.machine.backup.archive_metadata import FORMAT, BackupContents
from wherry.process.files import atomic_file
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft import snapshot
from wherry.store.tools.inspection import load_snapshot
from wherry.system.linux_file_syscalls import sync_data

SNAPSHOT: Final = "store.snap"
_LOG: Final = "store.log"
_AGE: Final = b"age-encryption.org/"
_CONTENTS: Final = "backup.json"
_DATA: Final = "data/"
_BLOCK: Final = tarfile.BLOCKSIZE
_PIECE_BYTES: Final = 1 << 20
_SYNC_BYTES: Final = 16 << 20


@dataclass(frozen=True, slots=True)
class TarMemberReader:
    """Reads members of an open tar archive without extracting them; implements `DiskReader`.

    `places` maps each member's name to its (offset, size) in bytes.
    """

    file: IO[bytes]
    places: Mapping[str, tuple[int, int]]

    def file_names(self) -> list[str]:
        return sorted(self.places)

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        start, length = self.places[name]
        left = max(0, length - offset)
        return os.pread(self.file.fileno(), left if size < 0 else min(size, left), start + offset)

    def size(self, name: str) -> int:
        return self.places[name][1]


@dataclass(frozen=True, slots=True)
class BackupArchive:
    """An open backup with a verified checksum; `files` is keyed by path in the data directory."""

    contents: BackupContents
    files: Mapping[str, bytes]
    store: TarMemberReader

    def load_objects(self) -> tuple[snapshot.SnapshotHeader, MvccState]:
        """Return the saved store's state, with the header of its last entry."""
        header, state = load_snapshot(self.store, SNAPSHOT)
        if _LOG in self.store.file_names():  # a stopped master's archive from before 0.7.0
            snapshot.verify_snapshot(self.store, _LOG)
            header, commands = snapshot.read_snapshot(self.store, _LOG, header.cluster)
            for command in commands:
                state.apply(command)
                while state.sweep_compacted():
                    pass
        return header, state


class WrongKeyError(ConfigError):
    """An archive is encrypted, and the key at hand does not open it."""


async def write_archive(
    path: Path,
    contents: BackupContents,
    files: Mapping[str, bytes],
    store: AsyncIterator[bytes],
    key: str = "",
) -> None:
    """Write a backup archive with mode 0600, and rename it to `path` once complete and synced.

    `key` is the age identity to which it is encrypted; "" leaves it plain.

    Raises:
        ConfigError: writing fails, or the store's snapshot is damaged; `path` is unchanged.
    """
    small = {_CONTENTS: msgspec.json.encode(contents), **{_DATA + n: d for n, d in files.items()}}
    try:
        with _atomic_output_file(path) as output, ExitStack() as stack:
            file = stack.enter_context(tempfile.TemporaryFile()) if key else output
            for name, data in small.items():
                file.write(_tar_member(name, data, contents.saved_at))
            place = await _add_stream(file, SNAPSHOT, store, contents.saved_at)
            snapshot.verify_snapshot(TarMemberReader(file, {SNAPSHOT: place}), SNAPSHOT)
            file.write(_checksum_trailer(file, file.tell()))
            if key:
                file.seek(0)
                pyrage.encrypt_io(file, output, [pyrage.x25519.Identity.from_str(key).to_public()])
    except (OSError, pyrage.EncryptError) as error:
        places = f"{path} or its temporary copy in {tempfile.gettempdir()}" if key else path
        why = getattr(error, "strerror", None) or error
        raise ConfigError(
            f"cannot write {places}: {why}; no backup was saved, and no older one changed"
        ) from error


async def _add_stream(
    file: IO[bytes], name: str, pieces: AsyncIterator[bytes], at_s: int
) -> tuple[int, int]:
    file.write(bytes(_BLOCK))  # for the header, which holds the size
    start = synced = file.tell()
    async for piece in pieces:
        file.write(piece)
        if file.tell() - synced > _SYNC_BYTES:  # a log on the same disk would wait for all of it
            sync_data(file.fileno())
            synced = file.tell()
    length = file.tell() - start
    file.write(bytes(-length % _BLOCK))
    file.flush()
    os.pwrite(file.fileno(), _tar_header(name, length, at_s), start - _BLOCK)
    return start, length


@contextmanager
def _atomic_output_file(path: Path) -> Iterator[IO[bytes]]:
    """Yield a locked temporary file beside `path`; on success, sync it and rename it to `path`."""
    prefix = f".{path.name}."
    suffix = ".wherry-part"
    for other in path.parent.glob(f"{glob.escape(prefix)}*{suffix}"):
        with suppress(OSError), other.open("r+b") as left:
            fcntl.flock(left, fcntl.LOCK_EX | fcntl.LOCK_NB)
            other.unlink()  # its writer was killed
    with atomic_file(path, f"{prefix}{secrets.token_hex(4)}{suffix}", 0o600) as file:
        with suppress(OSError):  # some shares have no locks
            fcntl.flock(file, fcntl.LOCK_EX)
        yield file


def _tar_header(name: str, size: int, at_s: int) -> bytes:
    info = tarfile.TarInfo(name)
    info.size = size
    info.mtime = at_s
    info.mode = 0o600
    return info.tobuf(tarfile.GNU_FORMAT)  # one block, whatever the size


def _tar_member(name: str, data: bytes, at_s: int) -> bytes:
    return _tar_header(name, len(data), at_s) + data + bytes(-len(data) % _BLOCK)


def _checksum_trailer(file: IO[bytes], end: int) -> bytes:
    """Return the last four tar blocks: a SHA-256 of the first `end` bytes, and the end marker."""
    sha = hashlib.sha256()
    for offset in range(0, end, _PIECE_BYTES):
        sha.update(os.pread(file.fileno(), min(_PIECE_BYTES, end - offset), offset))
    return _tar_member("sha256", f"{sha.hexdigest()}\n".encode(), 0) + bytes(2 * _BLOCK)


@contextmanager
def open_archive(path: Path, find_key: Callable[[], str] = str) -> Iterator[BackupArchive]:
    """Open the backup at `path`; `find_key` is asked for the age identity of an encrypted one.

    Raises:
        ConfigError: the file is unreadable, damaged, truncated, or not a backup of this format.
        WrongKeyError: it is encrypted with another key.
    """
    with ExitStack() as stack:
        try:
            file: IO[bytes] = stack.enter_context(path.open("rb"))
            if os.pread(file.fileno(), len(_AGE), 0) == _AGE:
                plain = stack.enter_context(tempfile.TemporaryFile())
                _decrypt(path, file, plain, find_key())
                file = plain
            found = read_archive(file, str(path))
        except OSError as error:
            raise ConfigError(f"cannot read {path}: {error.strerror or error}") from error
        yield found


def _decrypt(path: Path, file: IO[bytes], plain: IO[bytes], key: str) -> None:
    remedy = "name its cluster's recovery file with --recovery-file FILE"
    if not key:
        raise WrongKeyError(f"{path} is encrypted: {remedy}")
    try:
        pyrage.decrypt_io(file, plain, [pyrage.x25519.Identity.from_str(key)])
    except pyrage.DecryptError as error:  # the header; what follows it raises OSError
        raise WrongKeyError(
            f"{path} is encrypted with another key, or its beginning is damaged ({error}): {remedy}"
        ) from error
    except OSError as error:
        raise ConfigError(
            f"{path} is damaged or truncated, or {tempfile.gettempdir()} has no room for it "
            f"({error}); copy it again, or take another backup"
        ) from error


def read_archive(file: IO[bytes], path: str) -> BackupArchive:
    """Verify the checksum of a plain archive, which messages call `path`, and read its small files.

    Raises:
        ConfigError: it is damaged, truncated, or not a backup of this format.
    """
    file.seek(0)
    _verify_integrity(path, file)
    try:
        return _read_members(path, file)
    except (tarfile.TarError, msgspec.MsgspecError) as error:
        raise _not_a_backup_error(path, str(error)) from error


def _verify_integrity(path: str, file: IO[bytes]) -> None:
    if not os.pread(file.fileno(), _BLOCK, 0).startswith(f"{_CONTENTS}\0".encode()):
        raise _not_a_backup_error(
            path,
            f"it is no tar archive that begins with {_CONTENTS}; if it is compressed, unpack it",
        )
    end = max(0, os.fstat(file.fileno()).st_size - 4 * _BLOCK)
    if os.pread(file.fileno(), 4 * _BLOCK, end) != _checksum_trailer(file, end):
        raise ConfigError(
            f"{path} is damaged or truncated: its checksum does not match; copy it again, or "
            "take another backup"
        )


def _read_members(path: str, file: IO[bytes]) -> BackupArchive:
    with tarfile.open(fileobj=file, mode="r:") as tar:
        first, *others = tar.getmembers()

    def read_member(member: tarfile.TarInfo) -> bytes:
        return os.pread(file.fileno(), member.size, member.offset_data)

    values = msgspec.json.decode(read_member(first), type=dict)
    if values.get("format") != FORMAT:
        raise ConfigError(
            f"{path} has format {values.get('format')}, this release reads {FORMAT}: restore it "
            f"with the release that wrote it ({values.get('release')})"
        )
    contents = msgspec.convert(values, BackupContents)
    for member in others:
        if member.type != tarfile.REGTYPE:
            raise _not_a_backup_error(path, f"{member.name!r} is not a regular file")
    for name in (*(member.name for member in others), *contents.named.values()):
        if {"", ".", ".."} & set(name.split("/")):
            raise _not_a_backup_error(path, f"{name!r} is not a path below the data directory")
    store = {m.name: (m.offset_data, m.size) for m in others if m.name in (SNAPSHOT, _LOG)}
    if SNAPSHOT not in store:
        raise _not_a_backup_error(path, f"{SNAPSHOT} is missing")
    files = {m.name.removeprefix(_DATA): read_member(m) for m in others if m.name.startswith(_DATA)}
    return BackupArchive(contents, files, TarMemberReader(file, store))


def _not_a_backup_error(path: str, why: str) -> ConfigError:
    return ConfigError(f"{path} was not written by 'wherry backup': {why}")
