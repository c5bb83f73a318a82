"""The only module that imports PySyncObj, which keeps a member's term, vote and role.

`Terms` calls the library for the rules of an election, which it has right:

* A campaign raises the term, and the candidate votes for itself.
* A member votes once in a term, and only for a log that is at least as up to date as its own.
* A candidate needs a majority.
* A higher term makes a follower.

The library decides nothing by itself: its tick runs only inside `campaign`, it has no socket, and
it sees only the end of the log. Its replication, journal and snapshots are not used (ADR 1).

Python mangles the library's private names to `_SyncObj__x`. They may change with any release, so
the import fails unless the version is the audited one.
"""

import _socket
import math
import socket
from collections.abc import Iterable
from typing import Any, Final

from pysyncobj.config import SyncObjConf
from pysyncobj.node import Node
from pysyncobj.syncobj import SyncObj
from pysyncobj.transport import Transport
from pysyncobj.version import VERSION

from wherry.store.raft.wal import Wal

# Importing PySyncObj replaces this function by one that works on Windows only; pyroute2 needs it.
socket.inet_ntop = _socket.inet_ntop

if VERSION != "0.3.17":
    raise ImportError(f"pysyncobj {VERSION} was not audited: exactly 0.3.17 is needed")

# PySyncObj's numbers for the Raft roles.
_FOLLOWER: Final = 0
_CANDIDATE: Final = 1
_LEADER: Final = 2


class _Outbox(Transport):  # type: ignore[misc]  # untyped library
    """Collects the members to which PySyncObj sends a vote, or a request for one."""

    def __init__(self) -> None:
        super().__init__(None, None, [])
        self._receivers: list[str] = []

    def send(self, node: Node, _message: dict[str, Any]) -> bool:
        self._receivers.append(node.id)
        return True

    def take_receivers(self) -> list[str]:
        receivers = sorted(self._receivers)
        self._receivers = []
        return receivers


class Terms(SyncObj):  # type: ignore[misc]  # untyped library
    """A member's term, vote and role. Term and vote are on the disk when a method returns."""

    _SyncObj__raftState: int
    _SyncObj__raftLeader: Node | None

    def __init__(self, name: str, wal: Wal) -> None:
        self._wal = wal
        self._outbox = _Outbox()
        self._has_majority = False
        super().__init__(Node(name), [], SyncObjConf(autoTick=False), transport=self._outbox)
        self._SyncObj__raftCurrentTerm = max(wal.term, wal.last_term)
        self._SyncObj__votedForNodeId = wal.vote

    @property
    def term(self) -> int:
        return self._SyncObj__raftCurrentTerm

    @property
    def leader(self) -> str | None:
        """Return the name of this term's leader, if this member knows it."""
        node = self._SyncObj__raftLeader
        return node.id if node is not None else None

    @property
    def is_leader(self) -> bool:
        """Whether this member believes that it leads; only ReadIndex proves it."""
        return self._SyncObj__raftState == _LEADER

    @property
    def has_majority(self) -> bool:
        """Whether this member is a candidate for which a majority has voted."""
        return self._has_majority and self._SyncObj__raftState == _CANDIDATE

    def campaign(self, other_voters: Iterable[str]) -> list[str]:
        """Become a candidate in the next term; return the members to ask for their votes."""
        self._has_majority = False
        nodes = {Node(name) for name in other_voters}
        self._SyncObj__otherNodes = self._SyncObj__connectedNodes = nodes
        # The library has no method for this: it campaigns in a tick whose deadline has passed.
        self._SyncObj__raftElectionDeadline = -math.inf
        self.doTick()
        return self._outbox.take_receivers()

    def vote(self, candidate: str, term: int, last_index: int, last_term: int) -> bool:
        """Handle a request for a vote; return whether it is granted."""
        log = {"last_log_index": last_index, "last_log_term": last_term}
        self._deliver(candidate, "request_vote", term, **log)
        return bool(self._outbox.take_receivers())

    def count_vote(self, voter: str) -> None:
        """Count a vote of the current term. PySyncObj would count a repeated one twice."""
        self._deliver(voter, "response_vote", self.term)

    def lead(self) -> None:
        self._SyncObj__raftLeader = self.selfNode
        self._SyncObj__setState(_LEADER)

    def follow(self, leader: str, term: int) -> None:
        """Follow the leader of `term`, which is the current term or a later one."""
        is_new_term = term > self.term
        if is_new_term or leader != self.leader:
            self._deliver(leader, "append_entries", term, commit_index=0)
        if is_new_term and self._wal.fresh:
            # A vote given in this term before the disk was lost must not be given again.
            self._SyncObj__setCurrentTerm(term, leader)

    def step_down(self, term: int) -> None:
        """Become a follower without a leader in `term`, which is the current or a later one."""
        if term > self.term:
            self._SyncObj__setCurrentTerm(term, None)
        self._SyncObj__setState(_FOLLOWER)
        self._SyncObj__raftLeader = None

    def _deliver(self, sender: str, kind: str, term: int, **fields: int) -> None:
        self._SyncObj__onMessageReceived(Node(sender), {"type": kind, "term": term, **fields})

    # ---- what PySyncObj calls

    def _SyncObj__getCurrentLogIndex(self) -> int:  # noqa: N802
        return self._wal.last_index

    def _SyncObj__getCurrentLogTerm(self) -> int:  # noqa: N802
        return self._wal.last_term

    def _SyncObj__setCurrentTerm(self, term: int, vote: str | None) -> None:  # noqa: N802
        super()._SyncObj__setCurrentTerm(term, vote)
        self._wal.save_vote(term, vote)

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802
        """Only note the majority: with new disks among the voters, `election.py` asks for more."""
        self._has_majority = True
