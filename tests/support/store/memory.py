"""What a member of the store would remember if it were started from its disk now."""

from dataclasses import dataclass
from random import Random

from support.store.sim import SimDisk
from wherry.store.members.membership import MemberConfiguration
from wherry.store.mvcc.log_commands import Outcome
from wherry.store.mvcc.state_machine import MvccState
from wherry.store.raft.disk import CorruptError
from wherry.store.raft.entry import Entry
from wherry.store.raft.link import LinkReceiver
from wherry.store.raft.message import Message
from wherry.store.raft.node import RaftNode
from wherry.store.raft.state_machine import RaftConfig


@dataclass(frozen=True, slots=True)
class Memory:
    """What a member would remember after a start."""

    hard: tuple[int, str | None, bool]  # term, vote, whether it may have forgotten something
    base: int  # the last entry in its snapshot
    last: int
    configuration: MemberConfiguration  # in force
    entries: dict[int, Entry]

    def same(self, other: "Memory") -> bool:
        base = max(self.base, other.base)
        mine = {index: one for index, one in self.entries.items() if index > base}
        theirs = {index: one for index, one in other.entries.items() if index > base}
        return (self.hard, self.last, mine) == (other.hard, other.last, theirs)


class _NoLink:
    def set_peers(self, configuration: MemberConfiguration) -> None:
        pass

    def send(self, member: str, message: Message) -> bool:
        return False

    async def run(self, receiver: LinkReceiver) -> None:
        raise AssertionError("only its memory is wanted")


def recovered(config: RaftConfig, disk: SimDisk, state: MvccState) -> RaftNode[Outcome]:
    """Return a member that has read a copy of a disk into `state`, and does not run."""
    node = RaftNode(config, state, disk.copy(), _NoLink(), Random(0))
    node._recover()
    return node


def read_back(config: RaftConfig, disk: SimDisk) -> Memory | None:
    """Recover from a copy of a disk; None: the member would refuse to start."""
    try:
        node = recovered(config, disk, MvccState())
    except CorruptError:
        return None
    wal = node._wal
    assert wal is not None
    entries = {entry[1]: entry for entry in wal.entries}
    last = max(entries, default=node.applied_index)
    return Memory(
        (wal.term, wal.vote, wal.fresh), node.applied_index, last, node.configuration, entries
    )
