"""A Raft log entry, the type bytes that begin one, and sizes of entries. Pure."""

from typing import Final

Entry = tuple[bytes, int, int]
"""A log entry: (command, index, term).

So `entries[0][1]` is the index of a log's first entry, and `entries[-1][2]` the term of its last.
"""

NOOP: Final = b"\x01"
COMMAND: Final = b"\x10"  # for the state machine
CONFIGURATION: Final = b"\x11"  # first byte of an entry that says who the members are


def batch_from(entries: list[Entry], start: int, max_bytes: int) -> list[Entry]:
    """Return the entries from the index `start` on, up to the one that reaches `max_bytes`."""
    first = start - entries[0][1]
    size = 0
    count = 0
    while first + count < len(entries) and size < max_bytes:
        size += len(entries[first + count][0])
        count += 1
    return entries[first : first + count]


def bytes_between(entries: list[Entry], start: int, end: int) -> int:
    """Return the size of those entries in the list whose index is from `start` to before `end`."""
    first = entries[0][1]
    return sum(len(entry[0]) for entry in entries[max(0, start - first) : max(0, end - first)])
