"""Keeps a copy of a volume on the node up to date, in passes that write only what differs.

A pass notes each file's signature before it reads the file. The next pass skips a file with the
same signature, unless it was *unsettled*, which means that it could change and keep its signature:

* A process had or has it mapped (see `survey`).
* Its ctime was less than `SETTLE_NS` old. A second write can fall into the same tick of the file
  system's clock, and a write sets the ctime before it copies its data.

Every other file is compared with its copy, piece by piece. So a pass over a large database file
costs one read of it and of its copy, mostly from the page cache, and few writes. On a file system
with reflinks, such as XFS and btrfs, a file that has changed is cloned instead.
"""

import contextlib
import errno
import fcntl
import os
import stat
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import msgspec

from wherry.agent.moment.survey import REPLACED, entries, signature
from wherry.system.file_tree import DIRECTORY_FLAGS

SETTLE_NS: Final = 2 * 10**9
_PIECE_BYTES: Final = 128 << 10
_ZEROS: Final = bytes(_PIECE_BYTES)
_FICLONE: Final = 0x40049409


class _Copied(msgspec.Struct, gc=False):
    """An entry of the copy; `identity` is a hash of its original's device, inode and type."""

    identity: int
    signature: int = 0
    is_settled: bool = False
    children: dict[str, "_Copied"] | None = None


@dataclass(kw_only=True, slots=True)
class Pass:
    """The inputs of one pass over one or several volumes, and what it has found.

    Attributes:
        began_ns: The time of day before `mapped` was read.
        mapped: From `mapped_inodes`.
        tick: Called for each entry and each piece of a file; it may raise to end the pass.
        is_paused: The pods are paused, so nothing is done that only serves a later pass.
        compares_unsettled: False to go by signatures alone.
        changed: The path of the first entry that differed from its copy.
    """

    began_ns: float
    mapped: Collection[int]
    tick: Callable[[], None]
    is_paused: bool = False
    compares_unsettled: bool = True
    changed: str = ""


@dataclass(frozen=True, slots=True)
class _Directory:
    """An open directory of the volume with that of the copy; `prefix` is "" or ends with "/"."""

    source: int
    target: int
    prefix: str
    children: dict[str, _Copied]


@dataclass
class LocalCopy:
    """The copy of `volume` in the empty directory `path`.

    The subdirectories `left_out` stay empty. The methods block, and raise `OSError`.
    """

    volume: Path
    path: Path
    left_out: Collection[str] = ()
    _top: _Copied = field(default_factory=lambda: _Copied(0, children={}), init=False)

    def update(self, this_pass: Pass) -> None:
        """Make the copy equal to the volume, as far as that holds still meanwhile."""
        with contextlib.ExitStack() as opened:
            source = os.open(self.volume, os.O_RDONLY | os.O_DIRECTORY)
            opened.callback(os.close, source)
            target = os.open(self.path, DIRECTORY_FLAGS)
            opened.callback(os.close, target)
            _Walk(this_pass, target, self.left_out).update_directory(source, target, "", self._top)

    def has_directory(self, path: str) -> bool:
        """Tell whether the copy has a directory at the relative `path`, with no link on the way."""
        entry: _Copied | None = self._top
        for name in path.split("/"):
            entry = entry.children.get(name) if entry and entry.children else None
        return entry is not None and entry.children is not None


class _Walk:
    """One pass over one volume; `top` is the open top directory of the copy."""

    def __init__(self, this_pass: Pass, top: int, left_out: Collection[str]) -> None:
        self._pass = this_pass
        self._top = top
        self._left_out = left_out
        self._first_links: dict[int, str] = {}
        """By identity, the first path of each file that has several."""

    def _note_change(self, path: str) -> None:
        self._pass.changed = self._pass.changed or path or "."

    def update_directory(self, source: int, target: int, path: str, copied: _Copied) -> None:
        status = os.fstat(source)
        if copied.children is None:
            copied.children = {}
        directory = _Directory(source, target, f"{path}/" if path else "", copied.children)
        gone = set(directory.children)
        if path not in self._left_out:
            for name, found in entries(source, directory.prefix.count("/")):
                self._pass.tick()
                try:
                    self._update_entry(directory, name, found)
                    gone.discard(name)
                except OSError as error:
                    if error.errno not in REPLACED:
                        raise
                    self._note_change(directory.prefix + name)
                    gone.add(name)
        for name in gone & directory.children.keys():
            self._note_change(directory.prefix + name)
            _remove(target, name, directory.children.pop(name))
        if signature(status) != copied.signature:
            self._note_change(path)
            _copy_metadata(source, target, status)
            copied.signature = signature(status)
        else:  # replacing a child has changed the copy's times
            os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))

    def _update_entry(self, directory: _Directory, name: str, status: os.stat_result) -> None:
        path = directory.prefix + name
        copied = directory.children.get(name)
        identity = _identity(status)
        is_directory = stat.S_ISDIR(status.st_mode)
        is_file = stat.S_ISREG(status.st_mode)
        first_link = path
        if status.st_nlink > 1 and not is_directory:
            first_link = self._first_links.setdefault(identity, path)
        if copied is not None:
            is_outdated = copied.identity != identity
            if first_link != path:
                is_outdated = is_outdated or not self._is_linked(directory, name, first_link)
            elif not (is_directory or is_file):
                is_outdated = is_outdated or copied.signature != signature(status)
            if is_outdated:
                _remove(directory.target, name, directory.children.pop(name))
                copied = None
        if copied is None:
            self._note_change(path)
            if first_link == path:
                _create(directory, name, status)
            else:
                ends = {"src_dir_fd": self._top, "dst_dir_fd": directory.target}
                os.link(first_link, name, follow_symlinks=False, **ends)
            copied = directory.children[name] = _Copied(identity)
            if is_directory:
                copied.children = {}
            elif not is_file:
                copied.signature = signature(status)
        if is_directory or (is_file and first_link == path and self._may_differ(copied, status)):
            self._open_and_update(directory, name, copied)

    def _is_linked(self, directory: _Directory, name: str, first_link: str) -> bool:
        own = os.lstat(name, dir_fd=directory.target)
        return os.path.samestat(own, os.lstat(first_link, dir_fd=self._top))

    def _may_differ(self, copied: _Copied, status: os.stat_result) -> bool:
        if copied.signature != signature(status):
            return True
        is_unsettled = not copied.is_settled or status.st_ino in self._pass.mapped
        return is_unsettled and self._pass.compares_unsettled

    def _open_and_update(self, directory: _Directory, name: str, copied: _Copied) -> None:
        is_file = copied.children is None
        flags = os.O_NOFOLLOW | os.O_NONBLOCK if is_file else DIRECTORY_FLAGS
        source = os.open(name, flags, dir_fd=directory.source)
        try:
            if _identity(os.fstat(source)) != copied.identity:
                raise FileNotFoundError(errno.ENOENT, "it was replaced")
            target = os.open(name, flags | os.O_RDWR if is_file else flags, dir_fd=directory.target)
            try:
                update = self._update_file if is_file else self.update_directory
                update(source, target, directory.prefix + name, copied)
            finally:
                os.close(target)
        finally:
            os.close(source)

    def _update_file(self, source: int, target: int, path: str, copied: _Copied) -> None:
        this_pass = self._pass
        is_mapped = os.fstat(source).st_ino in this_pass.mapped
        if is_mapped and not this_pass.is_paused:
            # The next write to a clean page sets the ctime, even if a later one undoes it.
            os.fdatasync(source)
        status = os.fstat(source)
        has_changed = signature(status) != copied.signature
        is_new = os.fstat(target).st_size == 0
        if has_changed:
            os.ftruncate(target, status.st_size)
        if not (has_changed and _clone(source, target, status)):
            has_changed |= self._write_differences(source, target, status, is_new=is_new)
        if has_changed:
            self._note_change(path)
            _copy_metadata(source, target, status)
        copied.signature = signature(status)
        copied.is_settled = not is_mapped and status.st_ctime_ns < this_pass.began_ns - SETTLE_NS

    def _write_differences(
        self, source: int, target: int, status: os.stat_result, *, is_new: bool
    ) -> bool:
        """Write the pieces in which two files of the same size differ; tell whether any did."""
        size = status.st_size
        is_sparse = status.st_blocks * 512 < size
        differs = False
        offset = 0
        while True:
            if is_sparse:
                offset = min(_next_data(source, offset, size), _next_data(target, offset, size))
            if offset >= size:
                return differs
            self._pass.tick()
            piece = os.pread(source, min(_PIECE_BYTES, size - offset), offset)
            if not piece:  # it has shrunk
                return True
            if piece != (_ZEROS[: len(piece)] if is_new else os.pread(target, len(piece), offset)):
                differs = True
                written = 0
                while written < len(piece):
                    written += os.pwrite(target, piece[written:], offset + written)
            offset += len(piece)


def _identity(status: os.stat_result) -> int:
    return hash((status.st_dev, status.st_ino, stat.S_IFMT(status.st_mode)))


def _next_data(fd: int, offset: int, size: int) -> int:
    """Return the first offset from `offset` on that is not in a hole; `size` if there is none."""
    try:
        return os.lseek(fd, offset, os.SEEK_DATA)
    except OSError as error:
        return size if error.errno == errno.ENXIO else offset


def _clone(source: int, target: int, status: os.stat_result) -> bool:
    """Let `target` share the blocks of a large `source`; False if the file system cannot."""
    if status.st_size <= _PIECE_BYTES:
        return False
    try:
        fcntl.ioctl(target, _FICLONE, source)
    except OSError:
        return False
    return True


def _create(directory: _Directory, name: str, status: os.stat_result) -> None:
    """Create an empty directory or file, or the whole of any other entry."""
    parent = directory.target
    if stat.S_ISDIR(status.st_mode):
        os.mkdir(name, 0o700, dir_fd=parent)
        return
    if stat.S_ISREG(status.st_mode):
        os.close(os.open(name, os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent))
        return
    is_link = stat.S_ISLNK(status.st_mode)
    if is_link:
        try:
            destination = os.readlink(name, dir_fd=directory.source)
        except OSError as error:
            raise FileNotFoundError(errno.ENOENT, "it was replaced") from error
        os.symlink(destination, name, dir_fd=parent)
    else:
        os.mknod(name, status.st_mode, status.st_rdev, dir_fd=parent)
    os.chown(name, status.st_uid, status.st_gid, dir_fd=parent, follow_symlinks=False)
    if not is_link:
        os.chmod(name, stat.S_IMODE(status.st_mode), dir_fd=parent)
    times = (status.st_atime_ns, status.st_mtime_ns)
    os.utime(name, ns=times, dir_fd=parent, follow_symlinks=False)


def _remove(parent: int, name: str, copied: _Copied) -> None:
    if copied.children is None:
        os.unlink(name, dir_fd=parent)
        return
    fd = os.open(name, DIRECTORY_FLAGS, dir_fd=parent)
    try:
        for child_name, child in copied.children.items():
            _remove(fd, child_name, child)
    finally:
        os.close(fd)
    os.rmdir(name, dir_fd=parent)


def _copy_metadata(source: int, target: int, status: os.stat_result) -> None:
    """Copy owner, extended attributes, mode and times; a new owner would clear the next two."""
    os.fchown(target, status.st_uid, status.st_gid)
    names = _attribute_names(source)
    for name in _attribute_names(target) - names:
        os.removexattr(target, name)
    for name in names:
        try:
            os.setxattr(target, name, os.getxattr(source, name))
        except OSError as error:
            if error.errno != errno.ENODATA:  # a pod has just removed it
                raise
    os.fchmod(target, stat.S_IMODE(status.st_mode))
    os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))


def _attribute_names(fd: int) -> set[str]:
    """Return a file's extended attributes, without those that belong to the machine."""
    try:
        return set(os.listxattr(fd)) - {"security.selinux", "system.nfs4_acl"}
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return set()
