"""What proves that a member's history is not its cluster's, and what older releases make of it."""

from pathlib import Path

import msgspec
import pytest

from wherry.store.members.membership import MemberConfiguration, MemberInfo
from wherry.store.raft import message as msg
from wherry.store.raft.divergence import (
    entry_checksum,
    first_conflict_index,
    lacks_membership_change,
)
from wherry.store.raft.entry import NOOP, Entry
from wherry.store.rpc.peer import Hello
from wherry.store.tools.diverged_directory import diverged_directory_warning


def members(voters: str, learners: str = "", removed: str = "") -> MemberConfiguration:
    listed = (MemberInfo(ord(name), name, "", name in learners) for name in voters + learners)
    return MemberConfiguration(tuple(listed), tuple(map(ord, removed)))


@pytest.mark.parametrize(
    ("own", "committed", "want"),
    [
        (members("a"), members("a"), False),
        (members("a"), members("abc"), True),
        (members("a"), members("a", learners="b"), True),
        (members("a", learners="b"), members("a", learners="b"), False),
        (members("a", learners="b"), members("ab"), True),
        (members("a", learners="b"), members("a", removed="b"), True),
        (members("a", removed="bc"), members("abc"), False),  # it shrank on purpose
        (members("a", removed="bc"), members("ab", removed="c"), False),
    ],
)
def test_configuration_missing_a_committed_member_change_is_detected(
    own: MemberConfiguration, committed: MemberConfiguration, want: bool
) -> None:
    assert lacks_membership_change(own, committed) is want


LOG: list[Entry] = [(NOOP, 5, 2), (b"\x10x", 6, 2), (b"\x10y", 7, 3), (b"\x10z", 8, 3)]
COMMIT = 7


def sent(index: int, term: int, *entries: Entry, prev: bytes = NOOP) -> msg.Append:
    return msg.Append(9, 0, 0, index, term, list(entries), 0, entry_checksum((prev, index, term)))


CONTRADICTIONS = {
    "the same": (sent(6, 2, *LOG[2:], prev=b"\x10x"), None),
    "beyond the end": (sent(9, 4), None),
    "an entry that is not committed is replaced": (sent(7, 3, (NOOP, 8, 4)), None),
    "a committed one is": (sent(6, 2, (NOOP, 7, 4)), 7),
    "another term before the entries": (sent(7, 4), 7),
    "another command in the same term": (sent(6, 2, (b"\x10other", 7, 3)), 7),
    "and before the entries": (sent(8, 3, prev=b"\x10other"), 8),
    "the entry that a snapshot stands for": (sent(4, 2, (b"\x10w", 5, 2)), None),
    "a later term inside the snapshot": (sent(3, 4), 3),
}


@pytest.mark.parametrize(("append", "want"), CONTRADICTIONS.values(), ids=CONTRADICTIONS)
def test_append_contradicting_a_committed_entry_is_detected(
    append: msg.Append, want: int | None
) -> None:
    assert first_conflict_index(LOG, COMMIT, append) == want


@pytest.mark.parametrize(
    ("message", "new_fields"),
    [
        (msg.Append(1, 2, 3, 4, 5, [], 6, 7), 2),
        (msg.Heartbeat(1, 2, 3), 1),
        (msg.SnapshotChunk(1, 2, 3, 4, 5, 6, b"", 7), 1),
        (msg.Ack(1, 2, 3, True, False, room=msg.DiskSpaceLevel.LOW), 1),
        (msg.PreVoteGranted(1, False, True), 1),
        (msg.Removed(1, True), 1),
        (Hello(2, "c", "a", "b", 1, "a:1", b"members"), 1),
    ],
)
def test_messages_are_read_with_and_without_their_newest_fields(
    message: msgspec.Struct, new_fields: int
) -> None:
    kind = type(message)
    names = kind.__struct_fields__[:-new_fields]
    older = msgspec.defstruct("Older", names, array_like=True, tag=kind.__struct_config__.tag)
    read = msgspec.msgpack.decode(msgspec.msgpack.encode(message), type=older)
    again = msgspec.msgpack.decode(msgspec.msgpack.encode(read), type=kind)
    assert again == kind(*(getattr(message, name) for name in names))


def test_only_this_members_diverged_directories_are_reported(tmp_path: Path) -> None:
    (tmp_path / "store.before-rejoin-1").mkdir()
    (tmp_path / "other.diverged-1").mkdir()
    assert diverged_directory_warning(tmp_path / "store") is None
    (tmp_path / "store.diverged-1").mkdir()
    assert f"'wherry store dump {tmp_path}/store.diverged-1'" in (
        diverged_directory_warning(tmp_path / "store") or ""
    )
