"""A tree as a stream of entries: what is kept, what the digest notices, where a stream can
write.
"""

import contextlib
import os
import socket
import tracemalloc
from collections.abc import Callable
from pathlib import Path

import pytest

from support.file_trees import described, many, varied
from wherry.system.file_tree import (
    MAX_DEPTH,
    EntryType,
    TreeEntry,
    TreeReader,
    TreeTotals,
    TreeWriter,
)


def copy(source: Path, target: Path) -> TreeTotals:
    target.mkdir()
    reader = TreeReader(source)
    writer = TreeWriter(target)
    with contextlib.closing(writer):
        for batch in reader.batches():
            writer.write(batch)
        assert writer.complete
    return reader.tally


def digest(top: Path) -> int:
    reader = TreeReader(top)
    list(reader.batches())
    return reader.tally.digest


def test_a_copy_keeps_everything_but_sockets(tmp_path, monkeypatch):
    source = varied(tmp_path / "a")
    target = tmp_path / "b"
    wanted = described(source)
    descriptors = len(list(Path("/proc/self/fd").iterdir()))
    monkeypatch.chdir(source)
    with socket.socket(socket.AF_UNIX) as unix:
        unix.bind("socket")
    tally = copy(source, target)
    assert described(target) == wanted
    assert (tally.files, tally.skipped, tally.digest) == (8, 1, digest(target))
    assert (target / "sparse").stat().st_blocks < 64
    assert len(list(Path("/proc/self/fd").iterdir())) == descriptors


def flip_a_byte(top: Path) -> None:
    with (top / "a b/deep/large").open("r+b") as file:
        file.seek(1_000_000)
        file.write(b"x")


@pytest.mark.parametrize(
    "change",
    [
        flip_a_byte,
        lambda top: (top / "tool").chmod(0o755),
        lambda top: (top / "empty").rmdir(),
        lambda top: (top / "a b/nothing").rename(top / "nothing"),
        lambda top: os.truncate(top / "sparse", 1 << 20),
    ],
)
def test_digest_changes_when_the_tree_changes(tmp_path, change: Callable[[Path], object]):
    before = digest(varied(tmp_path / "a"))
    change(tmp_path / "a")
    assert digest(tmp_path / "a") != before


UP = TreeEntry(EntryType.SYMLINK, b"up", b"..")


@pytest.mark.parametrize(
    "entries",
    [
        [TreeEntry(EntryType.FILE, b"../new")],
        [TreeEntry(EntryType.DIRECTORY, b".."), TreeEntry(EntryType.FILE, b"new")],
        [UP, TreeEntry(EntryType.FILE, b"up/new")],
        [UP, TreeEntry(EntryType.DIRECTORY, b"up"), TreeEntry(EntryType.FILE, b"new")],
        [
            TreeEntry(EntryType.SYMLINK, b"x", b"../own"),
            TreeEntry(EntryType.FILE, b"x", b"changed"),
        ],
        [TreeEntry(EntryType.LINK, b"x", b"../own")],
        [UP, TreeEntry(EntryType.LINK, b"x", b"up/own")],
        [TreeEntry(EntryType.END, mode=0o700), TreeEntry(EntryType.FILE, b"new")],
        [TreeEntry(EntryType.MORE, data=b"of nothing")],
        [TreeEntry(EntryType.FILE, b"nul\0")],
        [TreeEntry(EntryType.DIRECTORY, b"d")] * (MAX_DEPTH + 2),
    ],
)
def test_no_stream_writes_outside_its_folder(tmp_path, entries):
    (tmp_path / "own").write_text("own")
    (tmp_path / "folder").mkdir()
    before = described(tmp_path)["own"]
    with contextlib.closing(TreeWriter(tmp_path / "folder")) as writer, pytest.raises(OSError):  # noqa: PT011
        writer.write(entries)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["folder", "own"]
    assert described(tmp_path)["own"] == before


def test_a_directory_that_a_pod_turns_into_a_link_is_not_followed(tmp_path):
    top = tmp_path / "volume"
    secret = tmp_path / "secret"
    for directory in (top / "a", top / "b", secret):
        directory.mkdir(parents=True)
        (directory / "file").write_bytes(directory.name.encode() * 1_000_000)
    batches = TreeReader(top).batches()
    other = top / ("b" if next(batches)[0].name == b"a" else "a")
    other.rename(tmp_path / "gone")
    other.symlink_to(secret)
    with pytest.raises(OSError, match="Not a directory"):
        list(batches)


def test_memory_does_not_grow_with_the_number_of_files(tmp_path):
    peaks = []
    for files in (2100, 4200):
        batches = TreeReader(many(tmp_path / str(files), files, 0)).batches()
        tracemalloc.start()
        for _ in batches:
            pass
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
    assert peaks[1] < 1.2 * peaks[0]
