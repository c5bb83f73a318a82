"""Restores one PersistentVolumeClaim. It deletes nothing, and may be interrupted anywhere.

    volume                            the files go                     what was there
    local-path                        to a new directory, and then     stays in its directory
                                      one patch switches the volume
    local-path, `ifMissing`, at home  to the volume's own directory    -
    `local`, hostPath                 into the volume, by renames      goes to `.wherry-restore/`

The agent starts no pod on a volume that is missing, empty or half restored (`wherry.api.volumes.backup`), so
`ifMissing` stops no pod.
"""

import asyncio
import contextlib
from functools import partial
from pathlib import PurePosixPath
from typing import Final

import orjson

from wherry.addons.backup.catalogue import Run, Snapshot, runs
from wherry.addons.backup.save import RECORD, manifest
from wherry.addons.backup.views import TaskError, World, is_ready, uncovered
from wherry.addons.backup.work import Work
from wherry.api import local_path
from wherry.api.errors import NotFoundError
from wherry.api.kinds import NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM
from wherry.api.objects import Decoder, ObjectMeta
from wherry.api.objects.storage import PersistentVolume, PersistentVolumeClaim
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.client.claim_hold import provision, read_claim

_BIND_S: Final = 90.0
_decode = Decoder(PersistentVolume)


def choose_node(world: World, volume: PersistentVolume | None, asked: str) -> str:
    """Choose the node to restore a volume on: `asked`, else the volume's own, else any.

    The node must be Ready and able to mount the volume, or `TaskError` is raised.
    """
    home = world.node(volume) if volume else ""
    if volume is None or local_path.owner(volume.metadata.annotations):
        able = [n for n, v in world.nodes.items() if local_path.DIRECTORY in v.metadata.annotations]
    else:
        able = world.reaching(volume)
    ready = sorted(name for name in able if is_ready(world.nodes[name]))
    free = [
        n for n in ready if not (world.nodes[n].spec.taints or world.nodes[n].spec.unschedulable)
    ]
    if (node := asked or (home if home in ready else next(iter(free), ""))) in ready:
        return node
    what = f"node {asked} is not" if asked else "no node without taints is"
    raise TaskError(
        f"{what} Ready and able to mount the volume; those that are: {', '.join(ready) or 'none'}"
    )


async def restore(work: Work) -> str:
    """Restore the PVC of a BackupTask, and return the task's final status message."""
    spec = work.task.spec
    await work.tell("reading the repository")
    claim = None
    with contextlib.suppress(NotFoundError):
        claim = await read_claim(work.api, work.namespace, spec.claim)
        await work.release_earlier(claim.metadata)
    if claim is not None and claim.metadata.deleting:
        raise TaskError(f"claim {spec.claim} is being deleted: restore it when it is gone")
    run, snapshot = await _choose(work, claim)
    async with contextlib.AsyncExitStack() as stack:
        if claim is None or not claim.bound:
            node = choose_node(work.world(), None, spec.node)
            if claim is None:
                await _create(work, run)
            await stack.enter_async_context(work.holding("a restore"))
            claim = await _bind(work, node)
        volume = _decode(await work.api.get(PERSISTENT_VOLUME, claim.spec.volume_name))
        if not volume.names(claim.metadata) or uncovered(volume):
            raise TaskError(f"volume {volume.metadata.name} is no directory of this claim")
        node = choose_node(work.world(), volume, spec.node)
        await work.annotate(PERSISTENT_VOLUME, volume.metadata, {backup.SAVED: claim.metadata.uid})
        copy = _Copy(work, claim.metadata, volume, node, snapshot)
        movable = local_path.owner(volume.metadata.annotations)
        kept = await (copy.switching() if movable else copy.in_place())
    asked = backup.MISSING + volume.metadata.name
    if (found := work.world().nodes.get(node)) and asked in found.metadata.annotations:
        await work.annotate(NODE, found.metadata, {asked: None})
    if kept is None:
        return f"claim {spec.claim} has its files on node {node}"
    done = f"restored the backup of {format_time(run.at)} into claim {spec.claim} on node {node}"
    return f"{done}; what it replaced stays in {kept}" if kept else done


async def _choose(work: Work, claim: PersistentVolumeClaim | None) -> tuple[Run, Snapshot]:
    """Return the backup run and the snapshot to restore, or raise `TaskError`.

    Without `spec.snapshot` it is the newest complete backup with the claim's uid, or with its name
    if the claim has been deleted.
    """
    spec = work.task.spec
    tag = f"uid={claim.metadata.uid}" if claim else f"claim={spec.claim}"
    for run in reversed(runs(await (work.snapshots() if spec.snapshot else work.snapshots(tag)))):
        if not spec.snapshot and run.record and run.files:
            return run, run.files
        for each in run.data if spec.snapshot else ():
            if each.id.startswith(spec.snapshot):
                return run, each
    what = f"no snapshot {spec.snapshot}" if spec.snapshot else "no complete backup of the claim"
    raise TaskError(f"there is {what}: see 'wherry volume backups -n {work.namespace}'")


async def _create(work: Work, run: Run) -> None:
    name = work.task.spec.claim
    if run.record is None:
        raise TaskError(f"that backup is incomplete and has no manifest: create claim {name} first")
    body = manifest(orjson.loads(await work.restic.run("dump", "--no-lock", run.record.id, RECORD)))
    body["metadata"]["name"] = name
    # A pod that waits for the claim must not start on its empty volume.
    body["metadata"]["annotations"] |= work.hold_annotation("a restore")
    await work.api.create(PERSISTENT_VOLUME_CLAIM, orjson.dumps(body), work.namespace)


async def _bind(work: Work, node: str) -> PersistentVolumeClaim:
    name, until = work.task.spec.claim, work.clock.monotonic() + _BIND_S
    await provision(work.api, work.namespace, name, node)
    while not (claim := await read_claim(work.api, work.namespace, name)).bound:
        if work.clock.monotonic() > until:
            raise TaskError(f"claim {name} gets no volume: see 'wherry why pvc/{name}'")
        await work.renew()
        await asyncio.sleep(1)
    return claim


class _Copy:
    """Copies a snapshot's files into a claim's volume.

    `switching` and `in_place` return where the replaced files are kept: "" if there were none, None
    if nothing changed.
    """

    def __init__(
        self, work: Work, claim: ObjectMeta, volume: PersistentVolume, node: str, source: Snapshot
    ) -> None:
        self._work = work
        self._claim = claim
        self._volume = volume
        self._node = node
        self._source = source

    async def switching(self) -> str | None:
        work, meta, old = self._work, self._volume.metadata, local_path.path_of(self._volume)
        home = local_path.owner(meta.annotations)
        if work.is_of_this_task(old.rpartition(".")[2]):
            return ""  # an earlier try has switched it
        if work.task.spec.if_missing and home == self._node:
            return None if await self._fill(old) == "present" else ""
        notes = work.world().nodes[self._node].metadata.annotations
        path = local_path.directory(notes, meta.name, work.id)
        was_new = work.holds
        async with work.holding("a restore") as hold:
            await work.patiently(partial(hold.prepare, self._node, path))
            await self._fill(path)
            await work.stop_pods(hold, written_off=True)
            await hold.switch()
        return "" if was_new else f"{old} on node {home}"

    async def _fill(self, path: str) -> str:
        directory = PurePosixPath(path)
        return await self._step(str(directory.parent), "fill", directory.name)

    async def in_place(self) -> str | None:
        work, source = self._work, self._volume.spec.local or self._volume.spec.host_path
        path, name = source.path if source else "", f"before-{work.id}"
        if work.task.spec.if_missing:
            said = await self._replace(path, name)
        else:
            async with work.holding("a restore") as hold:
                await work.stop_pods(
                    hold, written_off=work.world().node(self._volume) != self._node
                )
                said = await self._replace(path, name)
        await work.annotate(PERSISTENT_VOLUME, self._volume.metadata, {backup.USED_ON: self._node})
        return {"present": None, "empty": ""}.get(said, f"{path}/{backup.WORK}/{name}")

    async def _replace(self, path: str, name: str) -> str:
        """Restore into the directory `path` with two pods: one fetches, the other swaps.

        The hold on the claim is renewed in between, so a pod that outlives it cannot swap the
        files. Return the last pod's result, such as "present" or "empty".
        """
        if await self._step(path, "fetch", name) == "present":
            return "present"
        await self._work.renew()
        return await self._step(path, "swap", name)

    async def _step(self, path: str, step: str, name: str) -> str:
        await self._work.tell(f"fetching the files to node {self._node}")
        outcome = await self._work.copy(
            self._claim,
            self._node,
            path,
            STEP=step,
            NAME=name,
            VOLUME=self._volume.metadata.name,
            SNAPSHOT=self._source.id,
            # A snapshot of files holds the directory `data`, with its owner and mode.
            BELOW="data" if self._source.tag("kind") == "dump" else "",
            IF_MISSING="yes" if self._work.task.spec.if_missing else "",
        )
        if outcome.code:
            raise TaskError(f"the restore has failed on node {self._node}: {outcome.said}")
        return outcome.said
