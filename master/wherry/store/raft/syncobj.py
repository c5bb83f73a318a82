"""The only module that imports pysyncobj: checks its version and overrides its unsafe methods.

`SyncObjMember` is a subclass of PySyncObj's `SyncObj`, with four differences:

* It stores its entries in Wherry's write-ahead log.
* It opens no sockets. Its owner sends and receives the messages.
* It reads the time from the event loop.
* It takes its random numbers from a `Random` that the caller passes in.

It still replicates and elects as PySyncObj does. `core.py` replaces the unsafe parts of both.

Only this module uses PySyncObj's private names, which Python mangles to `_SyncObj__x`. It wraps
them in properties and methods with ordinary names. On import, it checks PySyncObj's version, and
that each of these private names exists.
"""

import _socket
import asyncio
import socket
import zlib
from abc import ABC, abstractmethod
from random import Random
from typing import Any, Final, Protocol

from pysyncobj import syncobj as library
from pysyncobj.config import SyncObjConf
from pysyncobj.journal import Journal
from pysyncobj.node import Node
from pysyncobj.syncobj import SyncObj
from pysyncobj.transport import Transport
from pysyncobj.version import VERSION

from wherry.store.members.membership import MemberConfiguration
from wherry.store.raft import message as msg
from wherry.store.raft.latency import Latencies
from wherry.store.raft.state_machine import R_co, RaftConfig
from wherry.store.raft.wal import Wal

# Importing PySyncObj replaces this function by one that works on Windows only; pyroute2 needs it.
socket.inet_ntop = _socket.inet_ntop

_PRIVATE_METHODS: Final = [
    "applyLogEntries",
    "generateRaftTimeout",
    "loadDumpFile",
    "onBecomeLeader",
    "onMessageReceived",
    "sendAppendEntries",
    "setCurrentTerm",
    "setState",
    "tryLogCompaction",
]
_PRIVATE_FIELDS: Final = [
    "commandsWaitingCommit",
    "connectedNodes",
    "lastResponseTime",
    "newAppendEntriesTime",
    "noopIDx",
    "otherNodes",
    "raftCommitIndex",
    "raftCurrentTerm",
    "raftElectionDeadline",
    "raftLastApplied",
    "raftLeader",
    "raftMatchIndex",
    "raftNextIndex",
    "raftState",
    "transferInProgress",
    "transport",
]


def _check_audited_version() -> None:
    missing = [n for n in _PRIVATE_METHODS if not hasattr(SyncObj, f"_SyncObj__{n}")]
    fields = SyncObj.__init__.__code__.co_names
    missing += [n for n in _PRIVATE_FIELDS if f"_SyncObj__{n}" not in fields]
    missing += [
        n for n in ("createJournal", "createPoller", "monotonicTime") if not hasattr(library, n)
    ]
    if VERSION != "0.3.17" or missing:
        raise ImportError(
            f"pysyncobj {VERSION} was not audited: exactly 0.3.17 is needed; not found: {missing}"
        )


class _NullPoller:
    """A poller that does nothing, given to PySyncObj because asyncio handles the sockets."""

    def poll(self, _timeout_s: float) -> None:
        """Return immediately, without waiting for any socket."""


class _ForbiddenRandom:
    """Replaces `random` in PySyncObj and fails on any use: randomness is injected."""

    def __getattr__(self, name: str) -> None:
        raise AssertionError(f"pysyncobj uses random.{name}")


# PySyncObj's numbers for the Raft roles.
_FOLLOWER: Final = 0
_LEADER: Final = 2


def loop_time() -> float:
    """Return the event loop's time: real in a process, virtual in the simulated world."""
    return asyncio.get_running_loop().time()


_check_audited_version()
library.monotonicTime = loop_time
library.random = _ForbiddenRandom()
library.createPoller = lambda _kind: _NullPoller()
library.createJournal = lambda journal: journal  # `conf.journalFile` is the journal itself


class Member(Node):  # type: ignore[misc]  # untyped library
    """A Raft member, identified by name, with a hash that is the same in every process.

    Sets of members therefore iterate in a reproducible order.
    """

    def __init__(self, name: str) -> None:
        super().__init__(name)
        # The hash is cached, because each log entry causes several lookups by member.
        self._hash = zlib.crc32(name.encode())

    def __hash__(self) -> int:
        return self._hash

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Member) and bool(self.id == other.id)


class _Journal(Journal):  # type: ignore[misc]  # untyped library
    """Adapts the write-ahead log to PySyncObj's `Journal` interface."""

    def __init__(self, wal: Wal) -> None:
        self._wal = wal

    def add(self, command: bytes, idx: int, term: int) -> None:
        self._wal.append(command, idx, term)

    def clear(self) -> None:
        raise AssertionError("only a snapshot replaces the log")

    def deleteEntriesFrom(self, entryFrom: int) -> None:  # noqa: N802, N803
        if entryFrom < len(self._wal.entries):
            self._wal.truncate_from(self._wal.entries[entryFrom][1])

    def deleteEntriesTo(self, entryTo: int) -> None:  # noqa: ARG002, N802, N803
        raise AssertionError("only snapshots shorten the log")

    def __getitem__(self, item: Any) -> Any:
        return self._wal.entries[item]

    def __len__(self) -> int:
        return len(self._wal.entries)

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:  # noqa: N802, N803
        self._wal.commit = raftCommitIndex

    def getRaftCommitIndex(self) -> int:  # noqa: N802
        return min(self._wal.commit, self._wal.entries[-1][1]) if self._wal.entries else 1

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:  # noqa: N802, N803
        self._wal.save_vote(term, votedForNodeId)

    def getCurrentTerm(self) -> int:  # noqa: N802
        return self._wal.term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802
        return self._wal.vote

    def onOneSecondTimer(self) -> None:  # noqa: N802
        self._wal.save_commit()

    def _destroy(self) -> None:
        self._wal.close()


class _Transport(Transport):  # type: ignore[misc]  # untyped library
    """Passes PySyncObj's outgoing messages to the core, which decides which are sent."""

    def __init__(self, core: "SyncObjMember", self_node: Member, others: list[Member]) -> None:
        super().__init__(core, self_node, others)
        self._core = core

    def send(self, node: Member, message: dict[str, Any]) -> bool:
        self._core.handle_outgoing(node, message)
        return True

    def connected(self, node: Member) -> None:
        self._onNodeConnected(node)

    def disconnected(self, node: Member) -> None:
        self._onNodeDisconnected(node)


class CoreOwner(Protocol[R_co]):
    """The calls that the core makes to the `RaftNode` that drives it."""

    def apply(self, command: bytes) -> R_co:
        """Apply a committed command."""
        ...

    def send_message(self, member: str, message: msg.Message) -> bool:
        """Send a message; return False if it had to be dropped."""
        ...

    def receive_snapshot(self, member: str, chunk: msg.SnapshotChunk) -> None:
        """Handle a piece of a snapshot file that the leader `member` has sent."""
        ...

    def verify_snapshot(self, index: int, term: int) -> None:
        """Verify our snapshot at (`index`, `term`), which a follower reports as damaged."""
        ...

    def schedule_tick(self) -> None:
        """Schedule a call of the core's `tick` for the next turn of the event loop."""
        ...

    def tick_after_sending(self) -> None:
        """Call `tick` after the queued messages have been sent."""
        ...

    def members_changed(self, configuration: MemberConfiguration) -> None:
        """Called when a new membership configuration comes into force."""
        ...

    def on_removed(self) -> None:
        """Called when this member was removed from the cluster, and must stop."""
        ...


class SyncObjMember(SyncObj, ABC):  # type: ignore[misc]  # untyped library
    """PySyncObj's `SyncObj` on Wherry's log.

    Each message that it sends passes `handle_outgoing`.
    """

    # PySyncObj's own fields, as far as they are used here.
    _SyncObj__raftState: int
    _SyncObj__raftCurrentTerm: int
    _SyncObj__raftLeader: Member | None
    _SyncObj__raftElectionDeadline: float
    _SyncObj__raftLastApplied: int
    _SyncObj__raftCommitIndex: int
    _SyncObj__raftNextIndex: dict[Member, int]
    _SyncObj__raftMatchIndex: dict[Member, int]
    _SyncObj__lastResponseTime: dict[Member, float]
    _SyncObj__connectedNodes: set[Member]
    _SyncObj__otherNodes: set[Member]
    # It needs a default, because `SyncObj.__init__` reads every property before it sets this one.
    _SyncObj__newAppendEntriesTime: float = 0.0
    _SyncObj__noopIDx: int
    _SyncObj__transferInProgress: bool
    _SyncObj__transport: "_Transport"

    def __init__(
        self, config: RaftConfig, wal: Wal, owner: CoreOwner[Any], rng: Random, latencies: Latencies
    ) -> None:
        # SyncObj.__init__ already calls what is overridden below.
        self._config = config
        self._wal = wal
        self._owner = owner
        self._rng = rng
        self._latencies = latencies
        self._conf = conf = SyncObjConf(
            autoTick=False,
            appendEntriesUseBatch=True,
            appendEntriesPeriod=config.heartbeat_s,
            raftMinTimeout=config.election_min_s,
            raftMaxTimeout=config.election_max_s,
            leaderFallbackTimeout=config.election_max_s,
            connectionTimeout=max(3.5, config.election_max_s),
            dynamicMembershipChange=False,
            journalFile=_Journal(wal),
        )
        # PySyncObj starts with an empty list of other members; the configuration fills it later.
        # `_peers` are all other members, and `_other_voters` those that count for a quorum.
        self._peers: dict[str, Member] = {}
        self._voter = False  # whether this member itself counts for a quorum
        super().__init__(Member(config.name), [], conf=conf, transportClass=_Transport)

    @property
    def leader(self) -> str | None:
        """Return the leader's name, as far as this member knows."""
        node = self._SyncObj__raftLeader
        return node.id if node is not None else None

    @property
    def is_leader(self) -> bool:
        """Whether this member believes that it leads; only ReadIndex proves it."""
        return self._SyncObj__raftState == _LEADER

    @property
    def term(self) -> int:
        """Return the current term."""
        return self._SyncObj__raftCurrentTerm

    @property
    def applied(self) -> int:
        """Return the index of the last applied entry."""
        return self._SyncObj__raftLastApplied

    @applied.setter
    def applied(self, index: int) -> None:
        self._SyncObj__raftLastApplied = index

    @property
    def commit_index(self) -> int:
        """Return the index of the last entry known to be committed."""
        return self._SyncObj__raftCommitIndex

    @commit_index.setter
    def commit_index(self, index: int) -> None:
        self._SyncObj__raftCommitIndex = index

    @property
    def last_index(self) -> int:
        """Return the index of the last entry in this member's log."""
        return self._wal.entries[-1][1]

    @property
    @abstractmethod
    def member_id(self) -> int:
        """Return this member's id."""

    @property
    @abstractmethod
    def known_member_ids(self) -> tuple[int, ...]:
        """Return the ids of the current voters, and the ids of removed members."""

    @abstractmethod
    def handle_outgoing(self, node: Member, message: dict[str, Any]) -> None:
        """Handle a message that PySyncObj wants to send."""

    def _deliver_to_syncobj(self, node: Member, message: dict[str, Any]) -> None:
        """Pass a message to PySyncObj. The core has already checked it."""
        self._SyncObj__onMessageReceived(node, message)

    def _send(self, node: Member, message: msg.Message) -> None:
        self._owner.send_message(str(node.id), message)

    def _set_term(self, term: int, vote: str | None) -> None:
        self._SyncObj__setCurrentTerm(term, vote)

    def _become_leaderless_follower(self, term: int) -> None:
        """Become a follower in a newer term whose leader is not known."""
        self._set_term(term, None)
        self._SyncObj__setState(_FOLLOWER)
        self._SyncObj__raftLeader = None

    @property
    def _election_min_s(self) -> float:
        return self._latencies.election_s

    @property
    def _election_max_s(self) -> float:
        return self._election_min_s * self._config.election_max_s / self._config.election_min_s

    def _election_timeout(self) -> float:
        return self._rng.uniform(self._election_min_s, self._election_max_s)

    def _update_check_quorum_timeout(self) -> None:
        self._conf.leaderFallbackTimeout = self._election_max_s

    @property
    def _other_voters(self) -> set[Member]:
        """The voters other than this member."""
        return self._SyncObj__otherNodes

    @_other_voters.setter
    def _other_voters(self, value: set[Member]) -> None:
        self._SyncObj__otherNodes = value

    @property
    def _connected_members(self) -> set[Member]:
        """The members that this member is connected to."""
        return self._SyncObj__connectedNodes

    @property
    def _next_index(self) -> dict[Member, int]:
        """Raft's nextIndex on the leader: the next entry to send to each member."""
        return self._SyncObj__raftNextIndex

    @property
    def _match_index(self) -> dict[Member, int]:
        """Raft's matchIndex on the leader: how far each member's log is known to match."""
        return self._SyncObj__raftMatchIndex

    @property
    def _last_response(self) -> dict[Member, float]:
        """When the leader last heard from each member, in loop time."""
        return self._SyncObj__lastResponseTime

    @property
    def _election_deadline(self) -> float:
        """When a follower campaigns, in loop time; -inf: now."""
        return self._SyncObj__raftElectionDeadline

    @_election_deadline.setter
    def _election_deadline(self, value: float) -> None:
        self._SyncObj__raftElectionDeadline = value

    @property
    def _heartbeat_at(self) -> float:
        """The loop time of the leader's next heartbeat."""
        return self._SyncObj__newAppendEntriesTime

    @_heartbeat_at.setter
    def _heartbeat_at(self, value: float) -> None:
        self._SyncObj__newAppendEntriesTime = value

    @property
    def _noop_index(self) -> int:
        """The index of the first entry of this leader's term."""
        return self._SyncObj__noopIDx

    @property
    def _is_transfer_target(self) -> bool:
        """Whether the leader told this member to take over."""
        return self._SyncObj__transferInProgress

    @property
    def _transport(self) -> "_Transport":
        """The transport through which PySyncObj learns of connections and sends messages."""
        return self._SyncObj__transport

    # What PySyncObj calls.

    @abstractmethod
    def _reset_leader_state(self) -> None:
        """Called when this member has won an election, before it acts as the leader."""

    @abstractmethod
    def _sync_log(self) -> None:
        """Make the log durable, now or soon."""

    @abstractmethod
    def _send_appends(self) -> None:
        """Send each member its missing entries, or a heartbeat."""

    @abstractmethod
    def _apply_committed(self) -> None:
        """Apply the committed entries."""

    def _SyncObj__generateRaftTimeout(self) -> float:  # noqa: N802
        return self._election_timeout()

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802
        self._reset_leader_state()
        super()._SyncObj__onBecomeLeader()
        self._sync_log()  # so that a sole voter commits its no-op in this same tick

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802
        self._send_appends()

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802
        self._apply_committed()
        return False  # nothing is left that must be done at once

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802
        """Do nothing: `RaftNode` takes the snapshots."""

    def _SyncObj__loadDumpFile(self, clearJournal: bool) -> None:  # noqa: ARG002, N802, N803, FBT001
        raise AssertionError("snapshots are installed by RaftNode")
