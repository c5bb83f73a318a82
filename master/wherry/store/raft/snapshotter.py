"""The snapshots of one member: decides when to take one, takes it, installs a received one.

Snapshots are taken, received and installed one at a time, while Raft goes on. Chunks are produced
in the event loop, for the state has one owner; checksums and fsync run in a thread. Two are kept,
and the log back to the older one (`snapshot.py`).
"""

import asyncio
import functools
import logging
from collections.abc import Callable, Sequence
from typing import Final, Generic, TypeVar

from wherry.store.raft import message as msg
from wherry.store.raft import snapshot
from wherry.store.raft.disk import CorruptError, Disk
from wherry.store.raft.link import PeerLink
from wherry.store.raft.protocol.core import RaftCore
from wherry.store.raft.snapshot import SnapshotId
from wherry.store.raft.state_machine import RaftConfig, StateMachine
from wherry.store.raft.wal import Wal
from wherry.store.raft.wal_format import data_lost_error

log = logging.getLogger(__name__)
R = TypeVar("R")
_KEEP_SNAPSHOTS: Final = 2


class Snapshotter(Generic[R]):
    """Takes, installs, verifies and deletes the snapshots of one member.

    Args:
        config: The member's settings, with the snapshot thresholds.
        machine: The state machine that is saved and restored.
        disk: The directory of the snapshot files.
        link: To acknowledge pieces.
        core: Returns the member's core; None when it has stopped.
        installed: Called with the index that is applied, after a snapshot replaced the state.
        may_snapshot: Whether one that is due is taken; else it is put off.
    """

    def __init__(
        self,
        config: RaftConfig,
        machine: StateMachine[R],
        disk: Disk,
        link: PeerLink,
        core: Callable[[], RaftCore[R] | None],
        installed: Callable[[int], None],
        may_snapshot: Callable[[], bool],
    ) -> None:
        self._config = config
        self._machine = machine
        self._disk = disk
        self._link = link
        self._core = core
        self._installed = installed
        self._may_snapshot = may_snapshot
        self._wal: Wal | None = None
        self._receiving: snapshot.SnapshotReceiver | None = None
        self._received: tuple[str, snapshot.SnapshotReceiver] | None = None
        self._index = 1  # what the newest snapshot ends with ...
        self._bytes = 0  # ... how large it is ...
        self.applied_bytes = 0  # ... and what was applied since
        self._doubted: SnapshotId | None = None  # a snapshot that a follower reported as damaged
        self._work = asyncio.Event()  # one is to be taken, installed or looked at
        self._asked: list[asyncio.Event] = []  # callers of `take_now` that wait

    def restore(self, wal: Wal) -> snapshot.SnapshotHeader | None:
        """Restore the state from the newest good snapshot, and cut the log to fit it.

        Raises:
            CorruptError: the snapshots and the log do not give the whole state.
        """
        self._wal = wal
        for name in self._disk.file_names():
            if name in (snapshot.TEMPORARY, snapshot.RECEIVING):  # may be what fills the disk
                self._disk.delete(name)
        known = snapshot.list_snapshots(self._disk)
        usable = snapshot.newest_valid_snapshot(self._disk, known)
        check_log_continuity(wal, usable, known)
        if usable is None:
            return None
        for damaged in known:
            if damaged.index > usable.index:
                self._disk.delete(damaged.name)  # the log has it; nobody must be sent this
        header, chunks = snapshot.read_snapshot(self._disk, usable.name, self._config.cluster)
        restorer = self._machine.restorer()
        for chunk in chunks:
            restorer.feed(chunk)
        restorer.finish()
        if wal.term_at(usable.index) != usable.term:
            wal.reset(usable.index, usable.term)
        self._record_newest(usable)
        return header

    def wake_if_due(self, applied: int) -> None:
        """Wake the snapshot task if a snapshot is due at the log index `applied`."""
        if self._is_due(applied):
            self._work.set()

    def _is_due(self, applied: int) -> bool:
        """Whether a snapshot is due: after enough entries, with a log half as large as the state.

        With few entries: when the log has 64 MiB and a quarter of the state's size. So snapshots
        cost a bounded multiple of what is written; and the log is bounded.
        """
        enough = applied - self._index >= self._config.snapshot_count
        grown = enough and self.applied_bytes >= self._bytes // 2
        large = self.applied_bytes >= max(self._config.snapshot_log_bytes, self._bytes // 4)
        return (grown or large) and self._may_snapshot()

    def receive(self, member: str, chunk: msg.SnapshotChunk) -> None:
        """Store and acknowledge a snapshot piece from the leader; queue the install at the end."""
        core = self._core()
        if core is None:
            return
        identity = SnapshotId(chunk.index, chunk.snapshot_term)
        if identity.index <= core.applied:
            core.acknowledge_snapshot(member, core.applied + 1)
            return
        receiving = self._receiving
        if self._received is not None:  # being installed: one at a time
            return
        if receiving is None or receiving.id != identity or receiving.size != chunk.size:
            if receiving is not None:
                receiving.close()
            receiving = self._receiving = snapshot.SnapshotReceiver(
                self._disk, identity, chunk.size
            )
        if receiving.add(chunk.offset, chunk.data):
            self._receiving = None
            self._received = (member, receiving)
            self._work.set()
        fresh = self._wal is None or self._wal.fresh
        self._link.send(member, _snapshot_ack(chunk, receiving.offset, fresh=fresh))

    async def run(self) -> None:
        """Take, install and verify snapshots as they become due, one at a time, until cancelled."""
        while True:
            await self._work.wait()
            self._work.clear()
            if self._received is not None:
                await self._install_received(*self._received)
                self._received = None
            elif self._doubted is not None:
                await self._recheck_snapshot(self._doubted)
                self._doubted = None
            else:
                asked = self._asked
                self._asked = []
                await self._take_snapshot(force=bool(asked))
                for taken in asked:
                    taken.set()
            if self._asked:
                self._work.set()

    async def take_now(self) -> None:
        """Take a snapshot now, even if none is due, and wait until it is written."""
        taken = asyncio.Event()
        self._asked.append(taken)
        self._work.set()
        await taken.wait()

    def current_header(self) -> snapshot.SnapshotHeader | None:
        """Return the snapshot header for the current state; None if there is no state yet."""
        core = self._core()
        wal = self._wal
        term = wal.term_at(core.applied) if core is not None and wal is not None else None
        if core is None or term is None:
            return None
        index, members = core.membership.configuration_at(core.applied)
        return snapshot.SnapshotHeader(core.applied, term, self._config.cluster, members, index)

    def schedule_recheck(self, identity: SnapshotId) -> None:
        """Schedule a check of our snapshot file `identity`, which a follower found damaged."""
        self._doubted = identity
        self._work.set()

    async def _recheck_snapshot(self, doubted: SnapshotId) -> None:
        """Check a snapshot's file; if it is damaged, take a new one of the state in memory."""
        try:
            await self._disk.run_blocking(
                functools.partial(snapshot.verify_snapshot, self._disk, doubted.name)
            )
        except FileNotFoundError:
            return
        except CorruptError as error:
            log.error("damaged snapshot", extra={"why": str(error)})  # noqa: TRY400  # no traceback: it is the disk
        else:
            return  # damaged on its way; it is sent again
        await self._take_snapshot(force=True)
        if doubted != snapshot.list_snapshots(self._disk)[-1]:
            self._disk.delete(doubted.name)

    async def _take_snapshot(self, *, force: bool = False) -> None:
        """Take a snapshot if one is due. With `force`, take it anyway, and cut the log at once."""
        header = self.current_header()
        if header is None or not (force or self._is_due(header.index)):
            return
        self.applied_bytes = 0
        with self._machine.snapshot() as view:
            writer = await self._disk.run_blocking(
                functools.partial(snapshot.SnapshotWriter, self._disk, header)
            )
            try:
                for chunk in view.chunks():
                    await self._disk.run_blocking(functools.partial(writer.add, chunk))
                taken = await self._disk.run_blocking(writer.finish)
            except BaseException:
                writer.abandon()
                raise
        log.info("took snapshot", extra={"file": taken.name})
        self._record_newest(taken)
        await self._delete_old_snapshots(wait=force)

    def _report_damaged(self, member: str, damaged: SnapshotId) -> None:
        """Tell the leader that its snapshot arrived damaged; the reply confirms no reads."""
        core = self._core()
        if core is not None:
            ack = msg.SnapshotAck(
                core.terms.term, 0, damaged.index, damaged.term, msg.DAMAGED, fresh=True
            )
            self._link.send(member, ack)

    def _record_newest(self, newest: SnapshotId) -> None:
        self._index = max(self._index, newest.index)
        self._bytes = self._disk.size(newest.name)

    async def _delete_old_snapshots(self, *, wait: bool) -> None:
        """Delete all but the two newest snapshots, and the log before the older of these.

        Without `wait`, the log's files change in the member's next tick.
        """
        kept = snapshot.list_snapshots(self._disk)
        for old in kept[:-_KEEP_SNAPSHOTS]:
            await self._disk.run_blocking(functools.partial(self._disk.delete, old.name))
        if len(kept) >= _KEEP_SNAPSHOTS and self._wal is not None:
            self._wal.drop_before(kept[-_KEEP_SNAPSHOTS].index, wait=wait)
        core = self._core()
        if kept and core is not None:
            core.drop_entries_before(kept[-1].index)

    async def _install_received(self, member: str, received: snapshot.SnapshotReceiver) -> None:
        try:
            await self._disk.run_blocking(received.finish)
        except CorruptError as error:
            log.warning("received a damaged snapshot", extra={"why": str(error)})
            self._report_damaged(member, received.id)
            return
        header, chunks = snapshot.read_snapshot(self._disk, received.id.name, self._config.cluster)
        restorer = self._machine.restorer()
        for chunk in chunks:
            restorer.feed(chunk)
            await asyncio.sleep(0)
        core = self._core()
        if core is None:
            return
        if core.install_snapshot(header, restorer.finish):
            log.info("installed snapshot", extra={"file": received.id.name})
            self._record_newest(received.id)
            self.applied_bytes = 0
            for old in snapshot.list_snapshots(self._disk):
                if old.index < received.id.index:
                    self._disk.delete(old.name)
            self._installed(core.applied)
        core.acknowledge_snapshot(member, received.id.index + 1)


def check_log_continuity(wal: Wal, usable: SnapshotId | None, known: Sequence[SnapshotId]) -> None:
    """Check that the log continues where the usable snapshot ends.

    Raises:
        CorruptError: entries are missing between the snapshot and the log.
    """
    first = wal.entries[0][1] if wal.entries else 1
    reached = usable.index if usable is not None else 1
    if first > reached:
        raise data_lost_error(
            f"the log begins at entry {first}, and the newest good snapshot ends at {reached}"
        )
    if usable is not None and usable != known[-1]:
        last = wal.entries[-1][1] if wal.entries else 1
        if wal.term_at(usable.index) != usable.term or last < known[-1].index:
            raise data_lost_error(
                f"{known[-1].name} is damaged, and the log does not continue from {usable.name}"
            )


def _snapshot_ack(chunk: msg.SnapshotChunk, offset: int, *, fresh: bool) -> msg.SnapshotAck:
    return msg.SnapshotAck(chunk.term, chunk.read, chunk.index, chunk.snapshot_term, offset, fresh)
