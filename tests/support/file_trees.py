"""Directory trees for the tests of `wherry volume`, and a description of one that uses none of its
code.
"""

import contextlib
import hashlib
import os
import stat
from pathlib import Path


def varied(top: Path) -> Path:
    """Make a tree with each kind of entry; as root, with other owners."""
    (top / "a b/deep").mkdir(parents=True)
    (top / "empty").mkdir(mode=0o1750)
    (top / "a b/deep/large").write_bytes(bytes(range(256)) * 5000)
    (top / "a b/nothing").touch(mode=0o400)
    (top / os.fsdecode(b"not\xff\nutf-8")).write_bytes(b"\xef\xbb\xbfcrlf\r\n")
    with (top / "sparse").open("wb") as sparse:
        sparse.truncate(4 << 20)
    (top / "tool").write_text("#!/bin/sh\n")
    os.link(top / "tool", top / "a b/deep/same")
    (top / "outside").symlink_to("/nowhere/at/all")
    os.mkfifo(top / "pipe", 0o640)
    if os.geteuid() == 0:
        for name in ("tool", "a b", "outside"):
            os.lchown(top / name, 999, 70)
    (top / "tool").chmod(0o4755)
    with contextlib.suppress(OSError):  # tmpfs has none before Linux 6.6
        os.setxattr(top / "sparse", "user.note", b"\0kept")
    return top


def many(top: Path, files: int, size_bytes: int) -> Path:
    """Make files of random bytes, a thousand in each directory."""
    for number in range(files):
        directory = top / str(number // 1000)
        if number % 1000 == 0:
            directory.mkdir(parents=True)
        (directory / str(number)).write_bytes(os.urandom(size_bytes // files))
    return top


def below(top: Path) -> list[Path]:
    """List a tree that is in use: `Path.rglob` raises when a directory goes meanwhile."""
    return [Path(parent, name) for parent, dirs, files in os.walk(top) for name in dirs + files]


def described(top: Path) -> dict[str, tuple[object, ...]]:
    """Return all that a copy must keep of the entries below `top`."""
    found: dict[str, tuple[object, ...]] = {}
    for parent, directories, files in os.walk(top):
        for path in (Path(parent, name) for name in (*directories, *files)):
            s = path.lstat()
            content: object = path.readlink() if path.is_symlink() else None
            if stat.S_ISREG(s.st_mode):
                notes = {name: os.getxattr(path, name) for name in os.listxattr(path)}
                content = hashlib.sha256(path.read_bytes()).hexdigest(), s.st_nlink, notes
            found[str(path.relative_to(top))] = (
                s.st_mode,
                s.st_uid,
                s.st_gid,
                s.st_mtime_ns,
                content,
            )
    return found
