"""Keeps, restores and erases the files of one node's deleted local-path volumes."""

import asyncio
import errno
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final, ParamSpec, TypeVar

from msgspec.structs import replace

from wherry.agent.plugins.events import Event
from wherry.agent.storage.directory_tree import measure_tree, remove_tree
from wherry.agent.storage.kept import retention
from wherry.agent.storage.kept.directory import KeptDirectory
from wherry.agent.storage.projection import MountError
from wherry.agent.storage.volume_io_threads import VolumeThreads
from wherry.api import local_path
from wherry.api.clock import Clock
from wherry.api.errors import BadRequestError, ExpiredError
from wherry.api.kinds import PERSISTENT_VOLUME
from wherry.api.objects.meta import ObjectReference
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes.kept import KeptVolume, is_exempt, origin_of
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
        self.node, self.root, self.threads = node, root, threads
        self._keep_s, self._event, self._clock, self._rng = keep_s, event, clock, rng
        self._directory = KeptDirectory(root)
        self._changed = asyncio.Event()
        self._trouble = FailureLogger(log, "kept volumes can be erased again")
        self.has_erasable = asyncio.Event()
        """Set while erasing may free some space."""
        self.has_erasable.set()

    async def _exclusively(self, work: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
        return await self.threads.call(self._directory.path, work, *args, **kwargs)

    async def _change(self, work: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
        try:
            return await self._exclusively(work, *args, **kwargs)
        finally:
            self.has_erasable.set()
            self._changed.set()

    async def list_volumes(self) -> list[KeptVolume]:
        """Return the kept volumes of all namespaces."""
        return await self._exclusively(self._read_all)

    def _read_all(self) -> list[KeptVolume]:
        return [
            replace(each, node=self.node, expires_at=retention.expiry(each, self._keep_s))
            for each in self._directory.scan()[0]
        ]

    def _read(self, kept_id: str) -> KeptVolume:
        for each in self._read_all():
            if each.id == kept_id:
                return each
        raise ExpiredError(f"node {self.node} has erased the kept volume {kept_id}")

    def _unused_id(self) -> str:
        while (self._directory.path / (kept_id := self._rng.randbytes(5).hex())).exists():
            pass
        return kept_id

    def _new_record(self, volume: PersistentVolume) -> KeptVolume:
        ref, now = volume.spec.claim_ref or ObjectReference(), self._clock.now()
        return KeptVolume(
            id=self._unused_id(),
            node=self.node,
            namespace=ref.namespace,
            namespace_uid=origin_of(volume).namespace_uid,
            claim=ref.name,
            claim_uid=ref.uid,
            volume=volume.metadata.name,
            deleted_at=now,
            expires_at=now + self._keep_s,
            storage_class=volume.class_name,
            capacity=str(volume.spec.capacity.get("storage", "")),
            access_modes=tuple(volume.spec.access_modes),
        )

    # -- keeping and restoring; the caller has checked that the volume's path is in `root` --------

    async def keep(self, volume: PersistentVolume) -> None:
        """Move a deleted volume's directory aside, unless it is exempt or the disk is full."""
        path = Path(local_path.path_of(volume))
        if not self._keep_s or is_exempt(volume) or not await self.threads.call(path, path.exists):
            return None
        while True:
            record = await self._exclusively(self._new_record, volume)
            try:
                return await self._change(self._directory.move_in, path, record)
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise
            if not await self.free(1, 0):
                return self._record_erasure(record, "Warning", _NO_ROOM)

    async def take_back(self, volume: PersistentVolume) -> None:
        """Give a volume its own kept files again, if its directory is missing.

        A restore of the store brings deleted PVCs and volumes back, with their uids.
        """
        path, ref = Path(local_path.path_of(volume)), volume.spec.claim_ref or ObjectReference()

        def move_back() -> None:
            for each in sorted(self._read_all(), key=lambda each: -each.deleted_at):
                own = (each.volume, each.claim_uid) == (volume.metadata.name, ref.uid)
                if own and not (each.displaced or each.restored_into or path.exists()):
                    self._directory.move_out(each, path)

        if not await self.threads.call(path, path.exists):
            await self._change(move_back)

    async def reserve(self, kept_id: str) -> None:
        """Keep a volume from expiring during its restore."""
        until = self._clock.now() + retention.RESERVE_S
        await self._change(
            lambda: self._directory.write_record(replace(self._read(kept_id), reserved_until=until))
        )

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
        self._directory.move_in(path, record)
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
            displaced = self._displace(volume, namespace_uid)
            path = Path(local_path.path_of(volume))
            self._directory.move_out(replace(kept, restored_into=into), path)
            return displaced

        return await self._change(swap)

    # -- erasing ---------------------------------------------------------------------------------

    async def discard(self, kept_id: str) -> None:
        """Give up a kept volume at a user's request; `run` or `remove_files` frees its space."""
        await self._discard(lambda _: [self._read(kept_id)], "Normal", "a user asked for that")
        self._changed.set()

    async def remove_files(self, kept_id: str) -> None:
        """Remove what is left of a volume that was discarded."""
        folder = self._directory.path / kept_id
        await self.threads.call(folder, remove_tree, folder)

    async def free(self, size_bytes: int, inodes: int) -> bool:
        """Erase kept volumes for so much space, or else inodes; tell whether any was erased."""
        sizes = await self._measure()

        def choose(volumes: Sequence[KeptVolume]) -> list[KeptVolume]:
            measured = [_with_size(each, sizes) for each in volumes]
            known = [each for each in measured if each.size_bytes is not None]
            return retention.to_free(known, size_bytes, inodes)

        erased = await self._discard(choose, "Warning", _NO_ROOM)
        await self.remove_garbage()
        if erased:
            self._changed.set()
        return erased

    async def _discard(
        self, choose: Callable[[Sequence[KeptVolume]], list[KeptVolume]], type_: str, why: str
    ) -> bool:
        def discard_chosen() -> list[KeptVolume]:
            chosen = choose(self._read_all())
            for each in chosen:
                self._directory.discard(each.id)
            return chosen

        discarded = await self._exclusively(discard_chosen)
        for each in discarded:
            if not each.restored_into:
                self._record_erasure(each, type_, why)
        return bool(discarded)

    def _record_erasure(self, kept: KeptVolume, type_: str, why: str) -> None:
        message = f"Node {self.node} erased the files of PVC {kept.namespace}/{kept.claim}: {why}"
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
            self._trouble.record_failure(failure)
        else:
            self._trouble.record_success()

    async def _measure(self) -> dict[str, tuple[int, int]]:
        """Return bytes and inodes of the volumes that had no size, and note them if there is room."""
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
        """Erase the volumes that have expired or are too many, and measure the new ones."""
        now, limit = self._clock.now(), f"it keeps at most {retention.MAX_KEPT} deleted volumes"
        await self._discard(
            lambda volumes: retention.expired(volumes, now),
            "Normal",
            "the time of --keep-deleted-volumes is over",
        )
        await self._discard(retention.over_limit, "Warning", limit)
        await self.remove_garbage()
        await self._measure()

    async def run(self) -> None:
        """Call `tidy` after each change and every minute, until cancelled."""
        while True:
            self._changed.clear()
            try:
                await self.tidy()
                left = await self.list_volumes()
                if any(not (each.displaced or each.restored_into) for each in left):
                    self.has_erasable.set()
                elif not self._changed.is_set():
                    self.has_erasable.clear()
            except (OSError, MountError) as error:
                self._trouble.record_failure(f"kept volumes: {error}")
            with suppress(TimeoutError):
                async with asyncio.timeout(PERIOD_S):
                    await self._changed.wait()


def _with_size(volume: KeptVolume, sizes: dict[str, tuple[int, int]]) -> KeptVolume:
    size_bytes, inodes = sizes.get(volume.id, (volume.size_bytes, volume.inodes))
    return replace(volume, size_bytes=size_bytes, inodes=inodes)
