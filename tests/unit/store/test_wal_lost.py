"""A log that lost its end is refused; what a crash or an older release leaves still opens."""

import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from wherry.store.raft.disk import CorruptError, DirectoryDisk, DiskError
from wherry.store.raft.wal import Wal
from wherry.store.raft.wal_format import HEAD_BYTES, iter_records, segment_name

SEGMENT = 4096
Harm = Callable[[Path], object]


def opened(path: Path, add: int = 0) -> int:
    """Open a log, add entries, and return how many it has."""
    with (
        closing(DirectoryDisk(path)) as disk,
        closing(Wal(disk, cluster="c", member="m", segment_bytes=SEGMENT)) as log,
    ):
        for _ in range(add):
            log.append(b"x" * 100, len(log.entries) + 1, 1)
            log.sync()
        return len(log.entries)


def end(file: Path, record: int = -1) -> int:
    offset, *_, payload = list(iter_records(file.read_bytes()))[record]
    return offset + HEAD_BYTES + len(payload)


def overwrite(file: Path, offset: int, data: bytes) -> None:
    with file.open("r+b") as stream:
        stream.seek(offset)
        stream.write(data)


def member(path: Path, entries: int, *, served: int | None) -> Path:
    """Write a directory, without `served` as an older release does; return its last segment."""
    opened(path, entries)
    if served is not None:
        (path / "SERVED").write_text(f'{{"index": {served}}}')
    return max(path.glob("*.wal"))


LOST: dict[str, tuple[Harm, int, int | None]] = {
    "emptied": (lambda f: os.truncate(f, 0), 10, 1),
    "emptied, older release": (lambda f: os.truncate(f, 0), 10, None),
    "zeros": (lambda f: f.write_bytes(bytes(SEGMENT)), 10, 1),
    "removed": (Path.unlink, 10, 1),
    "cut through a record": (lambda f: os.truncate(f, end(f, -3) + 60), 10, 1),
    "cut through a record, older release": (lambda f: os.truncate(f, end(f, -3) + 60), 10, None),
    "cut between records": (lambda f: os.truncate(f, end(f, -3)), 10, 1),
    "zeros for its end": (lambda f: overwrite(f, end(f, -7), bytes(1000)), 10, 9),
    "second segment emptied": (lambda f: os.truncate(f, 0), 40, 1),
    "second segment zeros": (lambda f: f.write_bytes(bytes(SEGMENT)), 40, 1),
    "second segment removed": (Path.unlink, 40, None),
}


@pytest.mark.parametrize(("harm", "entries", "served"), LOST.values(), ids=LOST)
def test_a_log_that_lost_writes_is_refused(
    tmp_path: Path, harm: Harm, entries: int, served: int | None
) -> None:
    last = member(tmp_path, entries, served=served)
    harm(last)
    before = {file: file.read_bytes() for file in tmp_path.iterdir()}
    way_back = "wherry restore FILE.*wherry docs restore.*join --again"
    with pytest.raises(CorruptError, match=f"^{last.name} offset .*{way_back}"):
        opened(tmp_path)
    assert {file: file.read_bytes() for file in tmp_path.iterdir()} == before


WHOLE: dict[str, tuple[Harm, int | None]] = {
    "torn tail": (lambda f: overwrite(f, end(f), b"\1\2\3\4\xff\xff\0\0\3torn"), 9),
    "next segment being reserved": (lambda f: f.with_name(f"{segment_name(2)}.new").touch(), 9),
    "next segment reserved": (lambda f: f.with_name(segment_name(2)).write_bytes(bytes(4096)), 9),
    "next segment created, older release": (lambda f: f.with_name(segment_name(2)).touch(), None),
    "killed while opening, older release": (lambda f: os.truncate(f, end(f)), None),
    "SERVED emptied": (lambda f: f.with_name("SERVED").write_bytes(b""), 9),
}


@pytest.mark.parametrize(("harm", "served"), WHOLE.values(), ids=WHOLE)
def test_log_left_by_a_crash_opens(tmp_path: Path, harm: Harm, served: int | None) -> None:
    harm(member(tmp_path, 10, served=served))
    assert opened(tmp_path) == 10
    (tmp_path / "SERVED").write_text('{"index": 9}')
    assert opened(tmp_path) == 10
    assert opened(tmp_path, 40) == opened(tmp_path) == 50


def test_failed_first_start_leaves_the_data_directory_empty(tmp_path: Path) -> None:
    with closing(DirectoryDisk(tmp_path)) as disk:
        with pytest.raises(DiskError, match="cannot create"):
            disk.create(segment_name(1), -1)  # cannot be reserved
        assert disk.file_names() == []
        disk.create(segment_name(1), SEGMENT).close()  # and killed before its first record
    assert opened(tmp_path, 3) == 3
