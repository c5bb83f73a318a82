"""Decides which of a leader's entries a follower keeps, appends or cuts. Pure.

    index      1  2  3  4  5      The leader sends entries 3 to 5, after (index 2, term 1).
    leader     1  1  2  3  3      Entry 3 has the same term in both logs and is skipped.
    follower   1  1  2  2         Entry 4 conflicts: the follower cuts it, and appends 4 and 5.

If a follower deleted everything behind `prev_index`, a re-sent, shorter message would lose
acknowledged entries. So the log is cut only at a conflict, and never at or below the commit
index, up to which every leader's log is the same. If `prev_index` itself conflicts, the leader is
told to go on from the commit index, instead of walking back one entry per heartbeat.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol


class FollowerLog(Protocol):
    """The follower's log, as far as matching a leader's entries needs it."""

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the log has no such entry."""
        ...


@dataclass(frozen=True, slots=True)
class RejectEntries:
    """The leader's entries do not match the follower's log; it must resend from `next_index`."""

    next_index: int


@dataclass(frozen=True, slots=True)
class AlreadyMatched:
    """The follower has all entries that were sent; the logs agree up to `index`."""

    index: int


@dataclass(frozen=True, slots=True)
class AppendMissing:
    """The follower must append the sent entries from `skip` on, truncating after `prev_index`."""

    prev_index: int
    skip: int


def match_entries(
    log: FollowerLog,
    *,
    commit: int,
    last: int,
    prev_index: int,
    prev_term: int,
    terms: Sequence[int],
) -> RejectEntries | AlreadyMatched | AppendMissing:
    """Decide how a follower answers AppendEntries: reject, already matched, or append.

    `terms` are the terms of the leader's entries after `prev_index`. The follower's log ends at the
    index `last`.
    """
    if prev_index > last:
        return RejectEntries(last + 1)
    skip = 0
    if prev_index < commit:
        # Every leader has the committed entries, so they match without a look at their terms.
        skip = min(len(terms), commit - prev_index)
        if prev_index + skip < commit:
            return AlreadyMatched(commit)
    elif log.term_at(prev_index) != prev_term:
        return RejectEntries(commit + 1)
    while skip < len(terms) and log.term_at(prev_index + skip + 1) == terms[skip]:
        skip += 1
    matched = prev_index + skip
    return AlreadyMatched(matched) if skip == len(terms) else AppendMissing(matched, skip)
