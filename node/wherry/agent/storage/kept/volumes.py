"""Keeps, restores and erases the files of one node's deleted local-path volumes."""

import asyncio
import errno
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final, ParamSpec, TypeVar

from msgspec.structs import replace

from wherry.agent.plugins.events import Event
from wherry.agent.storage.directory_tree import measure_tree, remove_tree
from wherry.agent.storage.kept import retention
from wherry.agent.storage.kept.directory import KeptDirectory
from wherry.agent.storage.kept.marks import DirectoryMarks
from wherry.agent.storage.kept.owners import DirectoryOwners
from wherry.agent.storage.kept.retention import Shortage, Shortages
from wherry.agent.storage.kept.uptime import Uptime
from wherry.agent.storage.volume_io_threads import VolumeThreads
from wherry.api import local_path
from wherry.api.clock import Clock
from wherry.api.errors import BadRequestError, ExpiredError, WherryError
from wherry.api.kinds import PERSISTENT_VOLUME
from wherry.api.objects.meta import ObjectReference
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes.kept import KeptVolume, is_exempt, origin_of, owner_key
from wherry.api.volumes.superseded import MAX_OWNERS, Mark
from wherry.process.failure_log import FailureLogger

log = logging.getLogger(__name__)
P = ParamSpec("P")
R = TypeVar("R")
PERIOD_S: Final = 60.0
_NO_ROOM: Final = "its disk is short of space"


class KeptVolumes:
    """The kept volumes of a node. The methods raise `OSError`, or `MountError` if the disk hangs.

    Each change reads and writes the records in one call of `_exclusively`, which a cancelled caller
    does not interrupt. Walks over the files take long, and run beside that.

    Args:
        node: The node's name.
        root: The directory of its volumes.
        keep_s: How long a deleted volume is kept; 0: not at all.
        event: Records an event.
        clock: The time of deletions.
        rng: The ids.
        threads: Run the file system calls.

    Attributes:
        before_expiry: Gets the volumes whose time is over, and may take them back. If it raises,
            they stay.
    """

    def __init__(
        self,
        node: str,
        root: Path,
        keep_s: float,
        event: Event,
        clock: Clock,
        rng: Random,
        threads: VolumeThreads,
    ) -> None:
        self.node = node
        self.root = root
        self.threads = threads
        self._keep_s = keep_s
        self._event = event
        self._clock = clock
        self._rng = rng
        self._directory = KeptDirectory(root)
        self._changed = asyncio.Event()
        self.trouble = FailureLogger(log, "kept volumes can be erased again")
        self._owners = DirectoryOwners(root, node)
        self._marks = DirectoryMarks(root)
        self.uptime = Uptime(self._directory.path / "uptime", clock)
        self.before_expiry: Callable[[Sequence[KeptVolume]], Awaitable[None]] | None = None

    @property
    def is_on(self) -> bool:
        return self._keep_s > 0

    async def _exclusively(self, work: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
        return await self.threads.call(self._directory.path, work, *args, **kwargs)

    async def _change(self, work: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
        try:
            return await self._exclusively(work, *args, **kwargs)
        finally:
            self._changed.set()

    async def list_volumes(self, *, with_directories: bool = False) -> list[KeptVolume]:
        """Return the kept volumes of all namespaces.

        `with_directories` adds all volumes' directories; the caller finds out which are in use.
        """
        return await self._exclusively(self._read_all, with_directories=with_directories)

    def _read_all(self, *, with_directories: bool = False) -> list[KeptVolume]:
        found = self._directory.scan()[0]
        self.uptime.resume(found)
        times = self._keep_s, self._clock.now(), self.uptime.now()
        kept = [replace(v, node=self.node, expires_at=retention.expiry(v, *times)) for v in found]
        for each in self._owners.scan() if with_directories else ():
            # A directory's own time is that of its last new entry, and a copy keeps it.
            left_at = self._marks.written_at(Path(each.directory))
            kept.append(replace(each, deleted_at=left_at or each.deleted_at))
        return kept

    def _read(self, kept_id: str) -> KeptVolume:
        for each in self._read_all(with_directories=True):
            if each.id == kept_id:
                return each
        raise ExpiredError(f"node {self.node} has erased the kept volume {kept_id}")

    def _unused_id(self) -> str:
        while (self._directory.path / (kept_id := self._rng.randbytes(5).hex())).exists():
            pass
        return kept_id

    def _new_record(self, volume: PersistentVolume) -> KeptVolume:
        self.uptime.resume(self._directory.scan()[0])
        now = self._clock.now()
        return replace(
            self._owner_record(volume),
            id=self._unused_id(),
            deleted_at=now,
            expires_at=now + self._keep_s,
            uptime_s=self.uptime.now(),
        )

    def _owner_record(self, volume: PersistentVolume) -> KeptVolume:
        ref = volume.spec.claim_ref or ObjectReference()
        return KeptVolume(
            id="",
            node=self.node,
            namespace=ref.namespace,
            namespace_uid=origin_of(volume).namespace_uid,
            claim=ref.name,
            claim_uid=ref.uid,
            volume=volume.metadata.name,
            deleted_at=0.0,
            expires_at=None,
            storage_class=volume.class_name,
            capacity=str(volume.spec.capacity.get("storage", "")),
            access_modes=tuple(volume.spec.access_modes),
        )

    # -- keeping and restoring; the caller has checked that the volume's path is in `root` --------

    async def keep(self, volume: PersistentVolume) -> None:
        """Move a deleted volume's directory aside, unless it is exempt or the disk is full.

        Room for the record is made at the cost of the volume's own namespace only.
        """
        path = Path(local_path.path_of(volume))
        if not self._keep_s or is_exempt(volume) or not await self.threads.call(path, path.exists):
            return None
        while True:
            record = await self._exclusively(self._new_record, volume)
            try:
                return await self._change(self._keep, path, record)
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise
            sizes = await self._measure()
            own = [v for v in await self.list_volumes() if v.namespace == record.namespace]
            chosen = retention.to_free(
                [_with_size(each, sizes) for each in own],
                Shortages(near=Shortage(size_bytes=1)),
                record.uptime_s,
                record.uptime_s,
            )
            if not await self.erase_for_room(chosen):
                return self._record_erasure(record, "Warning", _NO_ROOM)

    def _keep(self, path: Path, record: KeptVolume) -> None:
        self._directory.move_in(path, self._with_former_owners(record, path))
        self._owners.forget(path)

    def _with_former_owners(self, record: KeptVolume, path: Path) -> KeptVolume:
        known = self._owners.read(path)
        former = [key for key in known.owners if key not in record.owners] if known else []
        return replace(record, former_owners=tuple(former[-MAX_OWNERS:]))

    async def note_owner(self, volume: PersistentVolume, *, is_new: bool = False) -> None:
        """Record whose files a volume's directory has; a full disk is no error."""
        path = Path(local_path.path_of(volume))

        def write() -> None:
            owner = self._owner_record(volume)
            if not is_new:
                owner = self._with_former_owners(owner, path)
            if owner != self._owners.read(path):
                self._owners.write(path, owner)

        with suppress(OSError):
            await self._exclusively(write)

    async def take_back(self, kept_id: str, volume: PersistentVolume) -> None:
        """Move files that were a volume's own to its path, unless it has a directory by now."""

        def move_back() -> None:
            if not Path(local_path.path_of(volume)).exists():
                self._give(self._adopt(kept_id), volume)
                log.info("volume %s has got its files back", volume.metadata.name)

        await self._change(move_back)

    def _adopt(self, kept_id: str) -> KeptVolume:
        """Return an entry; an old directory is moved to the others first."""
        kept = self._read(kept_id)
        if kept.in_place:
            kept = replace(kept, in_place=False)
            self._directory.move_in(Path(kept.directory), kept)
        return kept

    def _give(self, kept: KeptVolume, volume: PersistentVolume) -> None:
        path = Path(local_path.path_of(volume))
        former = tuple(each for each in kept.owners if each != owner_key(volume))[-MAX_OWNERS:]
        self._owners.write(path, replace(self._owner_record(volume), former_owners=former))
        self._directory.move_out(kept, path)

    async def reserve(self, kept_id: str) -> None:
        """Keep a volume from expiring during its restore."""
        until = self._clock.now() + retention.RESERVE_S

        def write() -> None:
            if not (kept := self._read(kept_id)).in_place:
                self._directory.write_record(replace(kept, reserved_until=until))

        await self._change(write)

    async def displace(self, volume: PersistentVolume, namespace_uid: str) -> list[KeptVolume]:
        """Move a volume's present files aside for good; return their entry, if there were any."""
        return await self._change(self._displace, volume, namespace_uid)

    def _displace(self, volume: PersistentVolume, namespace_uid: str) -> list[KeptVolume]:
        path = Path(local_path.path_of(volume))
        if not path.exists():
            return []
        if not any(path.iterdir()):
            path.rmdir()
            return []
        record = replace(self._new_record(volume), namespace_uid=namespace_uid, expires_at=None)
        count = sum(v.displaced and v.namespace_uid == namespace_uid for v in self._read_all())
        if count >= retention.MAX_DISPLACED:
            raise BadRequestError(
                f"node {self.node} has {count} displaced volumes of namespace {record.namespace}: "
                "erase some with 'wherry volume erase'"
            )
        self._keep(path, record)
        return [record]

    async def restore(
        self, kept_id: str, volume: PersistentVolume, namespace_uid: str
    ) -> list[KeptVolume]:
        """Give a volume the kept files, unless it has them; return what that has displaced."""
        into = f"{volume.claim_key}/{(volume.spec.claim_ref or ObjectReference()).uid}"

        def swap() -> list[KeptVolume]:
            kept = self._read(kept_id)
            if kept.restored_into == into:
                return []
            if kept.restored_into:
                raise ExpiredError(f"the kept volume {kept_id} was restored into another PVC")
            kept = self._adopt(kept_id)
            displaced = self._displace(volume, namespace_uid)
            self._marks.remove(Path(local_path.path_of(volume)))
            self._give(replace(kept, restored_into=into), volume)
            return displaced

        return await self._change(swap)

    # -- superseded directories ------------------------------------------------------------------

    async def mark_superseded(self, mark: Mark) -> None:
        """Write a mark, with the earlier owners that the directory's record names."""

        def write() -> None:
            directory = Path(mark.directory)
            known = self._marks.read(directory) or self._owners.read(directory)
            former = [key for key in known.owners if key not in mark.owners] if known else []
            self._marks.write(replace(mark, owners=(*former, *mark.owners)[-MAX_OWNERS:]))

        await self._exclusively(write)

    async def remove_mark(self, directory: Path) -> None:
        await self._exclusively(self._marks.remove, directory)

    async def is_superseded(self, directory: Path) -> bool:
        return await self.threads.call(directory, self._marks.has, directory)

    async def has_damaged_mark(self, directory: Path) -> bool:
        return await self.is_superseded(directory) and await self.read_mark(directory) is None

    async def read_mark(self, directory: Path) -> Mark | None:
        return await self.threads.call(directory, self._marks.read, directory)

    async def list_marks(self) -> list[Mark]:
        return await self._exclusively(self._marks.scan)

    # -- erasing ---------------------------------------------------------------------------------

    async def discard(self, kept_id: str) -> None:
        """Give up a kept volume at a user's request; `run` or `remove_files` frees its space."""
        await self._discard(lambda _: [self._read(kept_id)], "Normal", "a user asked for that")
        self._changed.set()

    async def remove_files(self, kept_id: str) -> None:
        """Remove what is left of a volume that was discarded."""
        folder = self._directory.path / kept_id
        await self.threads.call(folder, remove_tree, folder)

    async def choose_for_room(self, lacking: Shortages, near_since_s: float) -> list[KeptVolume]:
        """Return the volumes whose erasure would end a shortage of the disk."""
        sizes = await self._measure()
        measured = [_with_size(each, sizes) for each in await self.list_volumes()]
        return retention.to_free(measured, lacking, self.uptime.now(), near_since_s)

    async def erase_for_room(self, chosen: Sequence[KeptVolume]) -> bool:
        """Erase those of `chosen` that are still kept; tell whether there were any."""
        if not chosen:
            return False

        def still_kept(volumes: Sequence[KeptVolume]) -> list[KeptVolume]:
            ids = {each.id for each in volumes if not each.restored_into}
            return [each for each in chosen if each.id in ids]

        erased = await self._discard(still_kept, "Warning", _NO_ROOM)
        await self.remove_garbage()
        return erased

    async def _discard(
        self, choose: Callable[[Sequence[KeptVolume]], list[KeptVolume]], type_: str, why: str
    ) -> bool:
        def discard_chosen() -> list[KeptVolume]:
            chosen = choose(self._read_all())
            for each in chosen:
                if each.in_place:
                    self._directory.move_to_garbage(Path(each.directory), each.id)
                else:
                    self._directory.discard(each.id)
            return chosen

        discarded = await self._exclusively(discard_chosen)
        for each in discarded:
            if not each.restored_into:
                self._record_erasure(each, type_, why)
        return bool(discarded)

    def _record_erasure(self, kept: KeptVolume, type_: str, why: str) -> None:
        what = f"the files of PVC {kept.namespace}/{kept.claim}" if kept.claim else kept.directory
        message = f"Node {self.node} erased {what or kept.id}: {why}"
        log.info("%s", message)
        # About the volume: Events about one Node are limited, and the namespace may be gone.
        ref = {"apiVersion": "v1", "kind": PERSISTENT_VOLUME.kind, "name": kept.volume or kept.id}
        self._event(ref, type_, "KeptVolumeErased", message)

    async def remove_garbage(self) -> None:
        """Remove the files of discarded volumes; one that cannot be removed stops no other."""
        failure = None
        for folder in (await self._exclusively(self._directory.scan))[1]:
            try:
                await self.remove_files(folder.name)
            except OSError as error:
                failure = f"cannot remove {folder}: {error.strerror}"
        if failure:
            self.trouble.record_failure(failure)
        else:
            self.trouble.record_success()

    async def _measure(self) -> dict[str, tuple[int, int]]:
        """Measure the kept volumes whose size is unknown; return their bytes and inodes by id.

        The sizes are also written to the volumes' records, if the disk has room for that.
        """
        sizes: dict[str, tuple[int, int]] = {}
        for each in await self.list_volumes():
            if each.size_bytes is None and not each.restored_into:
                files = self._directory.files_of(each.id)
                sizes[each.id] = await self.threads.call(files.parent, measure_tree, files)

        def write_sizes() -> None:
            for each in self._directory.scan()[0]:
                if each.id in sizes and each.volume:  # an unreadable record stays as it is
                    self._directory.write_record(_with_size(each, sizes))

        if sizes:
            with suppress(OSError):
                await self._exclusively(write_sizes)
        return sizes

    async def tidy(self) -> None:
        """Erase the volumes that are too many or have expired, and measure the new ones."""
        limit = f"it keeps at most {retention.MAX_KEPT} deleted volumes"
        await self._discard(
            lambda volumes: retention.over_limit(volumes, self.uptime.now()), "Warning", limit
        )
        try:
            await self._expire()
        finally:
            await self.remove_garbage()
            await self._measure()
            await self._exclusively(self._update_bookkeeping)

    async def _expire(self) -> None:
        now = self._clock.now()
        if due := retention.expired(await self.list_volumes(), now):
            if self.before_expiry is not None:
                await self.before_expiry(due)
            ids = {each.id for each in due}
            await self._discard(
                lambda volumes: [v for v in retention.expired(volumes, now) if v.id in ids],
                "Normal",
                "the time of --keep-deleted-volumes is over",
            )

    def _update_bookkeeping(self) -> None:
        self.uptime.save(is_needed=any(each.expires_at for each in self._read_all()))
        self._owners.forget_missing()

    async def run(self) -> None:
        """Call `tidy` after each change and every minute, until cancelled."""
        while True:
            self._changed.clear()
            try:
                await self.tidy()
            except (OSError, WherryError) as error:
                self.trouble.record_failure(f"kept volumes: {error}")
            with suppress(TimeoutError):
                async with asyncio.timeout(PERIOD_S):
                    await self._changed.wait()


def _with_size(volume: KeptVolume, sizes: dict[str, tuple[int, int]]) -> KeptVolume:
    size_bytes, inodes = sizes.get(volume.id, (volume.size_bytes, volume.inodes))
    return replace(volume, size_bytes=size_bytes, inodes=inodes)
