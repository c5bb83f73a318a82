"""The log's last write: any of its sectors may be lost, and none of its bits may flip unnoticed."""

from itertools import combinations
from random import Random

import pytest

from support.store.sim import SECTOR_BYTES, SimDisk
from wherry.store.raft.disk import CorruptError
from wherry.store.raft.wal import Wal
from wherry.store.raft.wal_format import (
    ENTRY,
    FORMAT,
    HARD,
    HEAD_BYTES,
    META,
    TIME,
    encode_record_parts,
    segment_name,
)

NAME = segment_name(1)
SEGMENT_BYTES = 4096
TEXT = b"x" * 700
ZEROS = b"x" + bytes(1100) + b"x"  # a value that looks like a lost sector


def disk_with(data: bytes) -> SimDisk:
    disk = SimDisk(Random(0))
    file = disk.create(NAME, SEGMENT_BYTES)
    file.append(data)
    file.sync()
    return disk


def open_log(disk: SimDisk) -> Wal:
    return Wal(disk, cluster="c", member="m", segment_bytes=SEGMENT_BYTES, now=lambda: 1e9)


def written(*writes: list[bytes], before: bytes = b"") -> bytes:
    """Return the segment after these writes, each of some entries."""
    disk = disk_with(before)
    log = open_log(disk)
    for commands in writes:
        for command in commands:
            log.append(command, len(log.entries) + 1, 1)
        log.sync()
    return disk.read_durable(NAME)


def without_marks(*commands: bytes) -> bytes:
    """Return a segment as releases up to 0.6.0 wrote it."""
    records = [(META, 0, 0, b"\x94" + bytes([FORMAT]) + b"\xa1c\xa1m\xc2")]
    for index, command in enumerate(commands, 1):
        records += [(ENTRY, index, 1, command), (HARD, 1, index, b"")]
        if index == 1:
            records.append((TIME, 1000, 0, b""))
    return b"".join(part for record in records for part in encode_record_parts(*record))


def losing(data: bytes, start: int, sectors: tuple[int, ...]) -> bytes:
    """Return `data` with zeros for what a write from `start` on has put into these sectors."""
    left = bytearray(data)
    for sector in sectors:
        begin = max(start, sector * SECTOR_BYTES)
        end = min(len(data), (sector + 1) * SECTOR_BYTES)
        left[begin:end] = bytes(end - begin)
    return bytes(left)


@pytest.mark.parametrize("before", [written([TEXT]), without_marks(TEXT)], ids=["new", "upgraded"])
@pytest.mark.parametrize("last", [[TEXT, b"y", TEXT], [ZEROS, b"y"]], ids=["text", "zeros"])
def test_log_opens_whichever_sectors_of_the_last_write_are_lost(
    before: bytes, last: list[bytes]
) -> None:
    start = len(written(before=before))
    data = written(last, before=before)
    sectors = range(start // SECTOR_BYTES, -(-len(data) // SECTOR_BYTES))
    for count in range(1, len(sectors) + 1):
        for lost in combinations(sectors, count):
            again = written([b"next"], before=losing(data, start, lost))
            commands = [command for command, _, _ in open_log(disk_with(again)).entries]
            assert commands == [TEXT, *last[: len(commands) - 2], b"next"], lost


@pytest.mark.parametrize("last", [TEXT, ZEROS], ids=["text", "zeros"])
def test_flipped_bit_in_the_last_write_never_drops_it_silently(last: bytes) -> None:
    start = len(written([TEXT]))
    data = written([TEXT], [last])
    mark = start + HEAD_BYTES + len(last)
    for offset in [*range(start, start + HEAD_BYTES), *range(start, mark, 37), mark - 1]:
        disk = disk_with(data)
        disk.corrupt(NAME, offset, offset % 8)
        with pytest.raises(CorruptError, match="bad checksum"):
            open_log(disk)
    for offset in range(mark, len(data)):
        disk = disk_with(data)
        disk.corrupt(NAME, offset, offset % 8)
        assert len(open_log(disk).entries) == 2


@pytest.mark.parametrize(
    "data",
    [
        written([TEXT], [TEXT, TEXT], [b"y"]),
        written([TEXT], [TEXT, TEXT], [TEXT])[:-100],
        written([TEXT], [b"y" * 300], [TEXT]),
        without_marks(TEXT, TEXT, TEXT),
        written(before=without_marks(TEXT, TEXT)),
    ],
    ids=["a later write", "a later torn write", "with its mark", "earlier release", "upgraded"],
)
def test_lost_sector_of_a_synced_write_is_damage(data: bytes) -> None:
    with pytest.raises(CorruptError, match="bad checksum"):
        open_log(disk_with(losing(data, 0, (2,))))


def test_next_record_may_lose_its_first_sector() -> None:
    disk = SimDisk(Random(0))
    log = open_log(disk)
    log.append(TEXT, 1, 1)
    log.begin_segment()
    full = disk.read_durable(NAME)
    file = disk.open_for_append(NAME, len(full) - HEAD_BYTES)
    file.append(bytes(3) + full[3 - HEAD_BYTES :])
    file.sync()
    assert len(open_log(disk).entries) == 1
