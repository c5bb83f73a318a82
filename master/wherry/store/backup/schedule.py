"""The schedule of a member's snapshots, their file names, and their retention. Pure.

    m1-20261218T120000Z-4711.snap          member, time (UTC), revision

    00:00     00:10     00:20              12:00     12:10     12:20       every 12 hours
    m1        m2        m3                 m1        m2        m3

What counts is what is there: a member that was down at its time saves one when it is back, and one
that failed is tried again. Only a member's own files count, for all may use the same directory.
"""

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

APART_S: Final = 600
"""The offset between two members' snapshots, so that not all disks are busy at once."""
_NAME: Final = re.compile(r"(.+)-(\d{8}T\d{6}Z)-(\d+)\.snap")
_TIME: Final = "%Y%m%dT%H%M%SZ"


@dataclass(frozen=True, slots=True)
class SavedSnapshot:
    """A snapshot file, as far as its name describes it.

    Attributes:
        member: The name of the member that saved the snapshot.
        at_s: When, in seconds since 1970.
        revision: The store's revision in the snapshot.
    """

    member: str
    at_s: int
    revision: int


@dataclass(frozen=True, slots=True)
class SnapshotSchedule:
    """How often snapshots are saved, and how many are kept.

    Attributes:
        interval_s: From one to the next; 0: none are saved.
        retention: How many of a member are kept.
    """

    interval_s: int = 12 * 3600
    retention: int = 5


def format_name(saved: SavedSnapshot) -> str:
    """Return a snapshot's file name: `MEMBER-TIME-REVISION.snap`."""
    at = datetime.fromtimestamp(saved.at_s, UTC).strftime(_TIME)
    return f"{saved.member}-{at}-{saved.revision}.snap"


def parse_name(name: str) -> SavedSnapshot | None:
    """Parse the name of a scheduled snapshot; return None for any other file."""
    found = _NAME.fullmatch(name)
    if found is None:
        return None
    try:
        at = datetime.strptime(found[2], _TIME).replace(tzinfo=UTC)
    except ValueError:
        return None
    return SavedSnapshot(found[1], int(at.timestamp()), int(found[3]))


def stagger_offset_s(member: str, members: Collection[str], interval_s: int) -> int:
    """Return the seconds by which `member`'s snapshots lag the first member's, to stagger them."""
    order = sorted({member, *members})
    return order.index(member) * min(APART_S, interval_s // len(order))


def is_due(saved: Sequence[SavedSnapshot], interval_s: int, offset: int, now_s: float) -> bool:
    """Tell whether no snapshot was saved since the last scheduled time.

    A snapshot dated in the future does not count: a clock was wrong.
    """
    last_s = (now_s - offset) // interval_s * interval_s + offset
    return not any(last_s <= one.at_s <= now_s for one in saved)


def snapshots_to_delete(
    saved: Sequence[SavedSnapshot], retention: int, latest: SavedSnapshot
) -> list[SavedSnapshot]:
    """Return the snapshots to delete once `latest` is saved: future dates first, then the oldest.

    A snapshot is deleted only for later ones of the same history. Where the revision went back, the
    store was lost and began empty, and the snapshots from before may be all that is left of the
    cluster. They stay until an administrator removes them, and so does the first one after them,
    which goes on showing the drop when the new revisions have overtaken the old.
    """
    past = sorted((one for one in saved if one.at_s <= latest.at_s), key=_snapshot_sort_key)
    drops = [n for n in range(1, len(past)) if past[n].revision < past[n - 1].revision]
    kept = past[: max(drops, default=-1) + 1]
    own = [one for one in saved if one not in kept and one.revision <= latest.revision]
    own.sort(key=lambda one: (one.at_s <= latest.at_s, one.at_s), reverse=True)
    return own[retention:]


def _snapshot_sort_key(saved: SavedSnapshot) -> tuple[int, int]:
    return saved.at_s, saved.revision
