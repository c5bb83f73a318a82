"""Restores a claim with its whole set. It deletes nothing, and may be interrupted anywhere.

    volume                            the files go                     what was there
    local-path                        to a new directory, and then     stays in its directory
                                      one patch switches the volume
    local-path, `ifMissing`, at home  to the volume's own directory    -
    `local`, hostPath                 into the volume, by renames      goes to `.wherry-restore/`

The agent starts no pod on a volume that is missing, empty or half restored
(`wherry.api.volumes.backup`), so `ifMissing` stops no pod. Of a set, all files are fetched before
the first volume changes.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import PurePosixPath

from wherry.addons.backup.backup_runs import BackupRun, ResticSnapshot
from wherry.addons.backup.claim_binding import create_or_mark_claim, origin_of, wait_until_bound
from wherry.addons.backup.copy_pods import DAMAGED, ScriptReport
from wherry.addons.backup.restore_target import (
    is_bound_by_chance,
    is_provisioned_for,
)
from wherry.addons.backup.task_attempt import TaskAttempt
from wherry.addons.backup.views import (
    BackupClusterView,
    TaskError,
    is_node_usable,
    why_not_backed_up,
)
from wherry.api import local_path
from wherry.api.errors import NotFoundError
from wherry.api.kinds import NODE, PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM
from wherry.api.objects import Decoder, ObjectMeta
from wherry.api.objects.storage import PersistentVolume, PersistentVolumeClaim
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.api.volumes.kept import BOUND_BY_TASK
from wherry.client.claim_hold import read_claim

_decode = Decoder(PersistentVolume)


def choose_node(
    world: BackupClusterView, volume: PersistentVolume | None, requested_node: str
) -> str:
    """Choose the node to restore a volume on: `requested_node`, else the volume's own, else any.

    The node must be Ready and able to mount the volume, or `TaskError` is raised.
    """
    home = world.node_with_files(volume) if volume else ""
    if volume is None or local_path.owner(volume.metadata.annotations):
        able = [n for n, v in world.nodes.items() if local_path.DIRECTORY in v.metadata.annotations]
    else:
        able = world.nodes_matching_affinity(volume)
    ready = sorted(name for name in able if is_node_usable(world.nodes[name]))
    free = [
        n for n in ready if not (world.nodes[n].spec.taints or world.nodes[n].spec.unschedulable)
    ]
    if (node := requested_node or (home if home in ready else next(iter(free), ""))) in ready:
        return node
    what = f"node {requested_node} is not" if requested_node else "no node without taints is"
    raise TaskError(
        f"{what} Ready and able to mount the volume; those that are: {', '.join(ready) or 'none'}"
    )


def describe_damaged_files(report: ScriptReport) -> str:
    """Name the files that a restore could not get."""
    more = report.damaged_files - len(report.damaged)
    names = ", ".join(report.damaged) + (f" and {more} more" if more else "")
    return f"{report.damaged_files} file(s) cannot be read from the backup: {names}"


async def restore(work: TaskAttempt) -> str:
    """Restore the claim of a BackupTask, and return the task's final status message."""
    spec = work.task.spec
    await work.report_progress("reading the repository")
    claim = await _read_claim_if_exists(work, spec.claim)
    if spec.empty:
        return await _give_empty_directory(work, claim)
    run, snapshot = await _choose_backup(work, claim)
    wanted = [(spec.claim, claim, run, snapshot)]
    for name, (other, files) in (await _companion_runs(work, claim, run, snapshot)).items():
        found = await _read_claim_if_exists(work, name)
        if not spec.if_missing or _are_on_one_node(work.world(), claim, found):
            wanted.append((name, found, other, files))
    async with contextlib.AsyncExitStack() as stack:
        copies: list[_VolumeRestore] = []
        # A claim that has to be made follows the others to their node.
        for name, one, its_run, source in sorted(wanted, key=lambda each: each[1] is None):
            asked = copies[0].node if copies else spec.node
            copies.append(await _prepare_claim(work, stack, name, one, its_run, source, asked))
        await _restore_copies(work, copies)
    for copy in copies:
        await _answer_missing_volume(work, copy.volume)
    if run.future:
        work.warnings.append("that backup's date is in the future: check this cluster's clocks")
    return "; ".join(copy.result_message(format_time(run.at)) for copy in copies)


async def _read_claim_if_exists(work: TaskAttempt, name: str) -> PersistentVolumeClaim | None:
    try:
        claim = await read_claim(work.api, work.namespace, name)
    except NotFoundError:
        return None
    await work.release_earlier_hold(claim.metadata)
    if claim.metadata.deleting:
        raise TaskError(f"PVC {name} is being deleted: restore it when it is gone")
    return claim


async def _choose_backup(
    work: TaskAttempt, claim: PersistentVolumeClaim | None
) -> tuple[BackupRun, ResticSnapshot]:
    """Return the backup run and the snapshot to restore, or raise `TaskError`.

    Without `spec.snapshot` it is the newest complete backup with the claim's uid, or with its name
    if the claim has been deleted. A volume that was restored since its last backup, and has to be
    filled, gets the same snapshot again.
    """
    spec = work.task.spec
    volume = work.world().bound_volume(claim) if claim else None
    again = volume.metadata.annotations.get(backup.RESTORED) if volume and spec.if_missing else ""
    if chosen := spec.snapshot or again:
        for run in await work.list_runs():
            for each in run.restorable_snapshots:
                if each.id.startswith(chosen):
                    return run, each
    tag = f"uid={claim.metadata.uid}" if claim else f"claim={spec.claim}"
    for run in () if spec.snapshot else await work.list_runs(tag):
        if run.record and run.files:
            return run, run.files
    what = f"no snapshot {spec.snapshot}" if spec.snapshot else "no complete backup of the PVC"
    raise TaskError(f"there is {what}: see 'wherry volume backups -n {work.namespace}'")


async def _companion_runs(
    work: TaskAttempt, claim: PersistentVolumeClaim | None, run: BackupRun, snapshot: ResticSnapshot
) -> dict[str, tuple[BackupRun, ResticSnapshot]]:
    """Return by claim the runs and files to restore together with `run`.

    Raises:
        TaskError: the backup does not have one moment of the whole set, and no part was asked for.
    """
    spec = work.task.spec
    if spec.only:
        return {}
    is_own = snapshot is run.files and run.tag_value("claim") == spec.claim
    names = run.companion_claims if is_own else []
    present = work.world().companion_claims(claim) if claim else []
    alone = (
        f"To restore this PVC alone: wherry volume restore {spec.claim} -n {work.namespace} "
        f"--snapshot {snapshot.id[:8]} --only"
    )
    if present and not names and not spec.if_missing:
        raise TaskError(
            f"nothing was restored: PVC {spec.claim} forms a set with {', '.join(present)}, and "
            f"that backup was not made together with {'it' if len(present) == 1 else 'them'}, so "
            f"a database may not start on the result. {alone}"
        )
    runs = await work.list_runs(f"run={run.tag_value('run')}") if names else []
    by_claim = {each.tag_value("claim"): each for each in runs if each.files}
    found = {}
    for name in names:
        files = by_claim[name].files if name in by_claim else None
        if files is None or (run.is_of_one_moment and not by_claim[name].is_of_one_moment):
            raise TaskError(
                f"nothing was restored: that backup has no copy of PVC {name} from the same "
                f"moment, so choose another with --at. {alone}"
            )
        found[name] = by_claim[name], files
    if names and (newer := sorted(set(present) - set(names))):
        work.warnings.append(
            f"PVC {', '.join(newer)} was not in the set at that time, and keeps its files"
        )
    return found


def _are_on_one_node(world: BackupClusterView, *claims: PersistentVolumeClaim | None) -> bool:
    """Tell whether all claims exist on one node; one that has moved away has not lost its files."""
    volumes = [world.bound_volume(each) if each else None for each in claims]
    return all(volumes) and len({world.node_with_files(each) for each in volumes if each}) == 1


async def _prepare_claim(
    work: TaskAttempt,
    stack: contextlib.AsyncExitStack,
    name: str,
    claim: PersistentVolumeClaim | None,
    run: BackupRun,
    source: ResticSnapshot,
    requested_node: str,
) -> "_VolumeRestore":
    """See that a claim exists and has a volume; a new one stays held until `stack` ends."""
    is_new = claim is None or not claim.bound
    if claim is None or is_new:
        node = choose_node(work.world(), None, requested_node)
        await create_or_mark_claim(work, name, claim, run)
        await stack.enter_async_context(work.hold_claims([name], "a restore"))
        claim = await wait_until_bound(work, name, node)
    volume = _decode(await work.api.get(PERSISTENT_VOLUME, claim.spec.volume_name))
    if not volume.names(claim.metadata) or why_not_backed_up(volume):
        raise TaskError(f"volume {volume.metadata.name} is not a directory of PVC {name}")
    was_awaited = _check_awaited_volume(work, claim.metadata, volume, run)
    if was_awaited:  # only its own node can tell whether it has files
        requested_node = local_path.owner(volume.metadata.annotations) or requested_node
    node = choose_node(work.world(), volume, requested_node)
    if volume.metadata.annotations.get(backup.SAVED) != claim.metadata.uid:
        notes = {backup.SAVED: claim.metadata.uid, backup.RESTORED: source.id}
        await work.annotate(PERSISTENT_VOLUME, volume.metadata, notes)
    return _VolumeRestore(work, claim.metadata, volume, node, source, is_new, was_awaited)


def _check_awaited_volume(
    work: TaskAttempt, claim: ObjectMeta, volume: PersistentVolume, run: BackupRun
) -> bool:
    """Tell whether the PVC got an existing volume only after the task was created.

    The task is then no consent to replace that volume's files.

    Raises:
        TaskError: it is an Available volume that the binder has picked meanwhile.
    """
    mark = claim.annotations.get(BOUND_BY_TASK, "")
    is_younger = (claim.creation_timestamp or "") > (work.task.metadata.creation_timestamp or "")
    if (mark or is_younger) and is_bound_by_chance(volume, claim, origin_of(run, claim.name)):
        raise TaskError(
            f"PVC {claim.name} was bound to volume {volume.metadata.name}, which may hold other "
            "data, so nothing was written. To replace that volume's files, restore again"
            + (f" after removing the PVC's annotation {BOUND_BY_TASK}" if mark else "")
        )
    return (is_younger or work.is_of_this_task(mark)) and not is_provisioned_for(volume, claim)


async def _restore_copies(work: TaskAttempt, copies: Sequence["_VolumeRestore"]) -> None:
    moving = [each for each in copies if each.new_path]
    in_place = [] if work.task.spec.if_missing else [each for each in copies if not each.home]
    async with work.hold_claims([each.claim.name for each in (*moving, *in_place)], "a restore"):
        for each in moving:  # if this process dies, the others follow the first
            hold = work.holds[each.claim.name]
            first = moving[0].volume.metadata.name
            await work.retry_while_hold_busy(partial(hold.prepare, each.node, each.new_path, first))
        if in_place:
            left = all(work.world().node_with_files(each.volume) != each.node for each in in_place)
            await work.stop_pods(written_off=left)
        for each in copies:
            await each.fetch_files()
        if moving:
            await work.stop_pods(written_off=True)
        for each in copies:
            await each.move_into_place()


async def _answer_missing_volume(work: TaskAttempt, volume: PersistentVolume) -> None:
    asked = backup.MISSING + volume.metadata.name
    for node in list(work.world().nodes.values()):
        if asked in node.metadata.annotations:
            await work.annotate(NODE, node.metadata, {asked: None})


async def _give_empty_directory(work: TaskAttempt, claim: PersistentVolumeClaim | None) -> str:
    """Give a claim that has only dumps a new directory, in which its database can start again."""
    volume = work.world().bound_volume(claim) if claim else None
    if not (
        claim
        and volume
        and backup.has_only_dumps(claim.metadata)
        and local_path.owner(volume.metadata.annotations)
    ):
        raise TaskError(
            "--empty is for a local-path PVC that has only dumps; to start any other without "
            f"its files, set the annotation {backup.ALLOW_EMPTY}=true"
        )
    meta = claim.metadata
    node = choose_node(work.world(), volume, work.task.spec.node)
    copy = _VolumeRestore(work, meta, volume, node, None)
    await work.annotate(
        PERSISTENT_VOLUME_CLAIM, meta, {backup.EMPTIED: format_time(work.clock.now())}
    )
    async with work.hold_claims([meta.name], "a restore"):
        await _restore_copies(work, [copy])
        unmarked = {backup.SAVED: None, local_path.USED: None}
        await work.annotate(PERSISTENT_VOLUME, volume.metadata, unmarked)
    named = f"{meta.name} -n {meta.namespace}"
    return (
        f"PVC {meta.name} has an empty directory on node {node}. Load the dump that 'wherry "
        f"volume dump {named} FOLDER' fetches, and then run: kubectl annotate pvc {named} "
        f"{backup.EMPTIED}-"
    )


@dataclass
class _VolumeRestore:
    """Copies a snapshot's files into a claim's volume: first `fetch_files`, then `move_into_place`.

    Attributes:
        source: None for an empty directory.
        is_new: The claim had no volume before.
        was_awaited: The claim got an existing volume during the task; files that it has stay.
        kept: Where the replaced files stay; "" if there were none, None if nothing has changed.
    """

    work: TaskAttempt
    claim: ObjectMeta
    volume: PersistentVolume
    node: str
    source: ResticSnapshot | None
    is_new: bool = False
    was_awaited: bool = False
    kept: str | None = ""

    def __post_init__(self) -> None:
        work = self.work
        meta = self.volume.metadata
        spec = self.volume.spec
        self.path = source.path if (source := spec.local or spec.host_path) else ""
        self.home = local_path.owner(meta.annotations)
        """The node of a local-path volume; "" for any other."""
        self._switched = bool(self.home) and work.is_of_this_task(self.path.rpartition(".")[2])
        self.new_path = ""
        """The directory that a local-path volume is switched to, if any."""
        self._only_if_empty = work.task.spec.if_missing or self.was_awaited
        stays = self._only_if_empty and self.home == self.node
        if self.home and not (self._switched or stays):
            notes = work.world().nodes[self.node].metadata.annotations
            self.new_path = local_path.directory(notes, meta.name, work.id)

    async def fetch_files(self) -> None:
        if self.source is None or self._switched:  # by an earlier try
            return
        if self.home:
            path = PurePosixPath(self.new_path or self.path)
            hidden = f"{path.parent}/.{self.volume.metadata.name}"
            report = await self._run_script_step(
                str(path.parent), "fill", path.name, f"{hidden}.restoring"
            )
            listing = f"{hidden}.damaged"
        else:
            inside = f"{self.path}/{backup.WORK}"
            report = await self._run_script_step(self.path, "fetch", "", f"{inside}/fetched")
            listing = f"{inside}/damaged"
        self.kept = None if report.state == "present" else ""
        if self.kept is None and self.was_awaited and not self.work.task.spec.if_missing:
            self.work.warnings.append(
                f"volume {self.volume.metadata.name} already has files, which may be newer than "
                f"the backup, so PVC {self.claim.name} keeps them. To replace them: wherry volume "
                f"restore {self.claim.name} -n {self.claim.namespace} --snapshot "
                f"{self.source.id[:8]}"
            )
        self.work.warn_of_attributes(self.claim.name, report)
        if report.damaged:
            self.work.warnings.append(
                f"PVC {self.claim.name}: {describe_damaged_files(report)}. They are missing or "
                f"have zeros in them; {listing} on node {self.node} lists all"
            )

    async def move_into_place(self) -> None:
        work = self.work
        notes = {}
        if self.new_path:
            await work.holds[self.claim.name].switch()
            self.kept = "" if self.is_new else f"{self.path} on node {self.home}"
        elif not self.home:
            notes[backup.USED_ON] = self.node
            if self.kept is not None:
                await work.renew_holds()  # a pod of its own, so that it cannot outlive the hold
                name = f"before-{work.id}"
                report = await self._run_script_step(self.path, "swap", name)
                self.kept = "" if report.state == "empty" else f"{self.path}/{backup.WORK}/{name}"
        if self.source is not None and self.kept is not None:
            notes[backup.RESTORED] = self.source.id
        await work.annotate(PERSISTENT_VOLUME, self.volume.metadata, notes)

    def result_message(self, time: str) -> str:
        if self.kept is None:
            return f"PVC {self.claim.name} has its files on node {self.node}"
        done = f"restored the backup of {time} into PVC {self.claim.name} on node {self.node}"
        return f"{done}; what it replaced stays in {self.kept}" if self.kept else done

    async def _run_script_step(
        self, path: str, step: str, name: str, staged: str = ""
    ) -> ScriptReport:
        work = self.work
        claim = self.claim
        source = self.source or ResticSnapshot("", "")
        await work.report_progress(f"fetching the files of PVC {claim.name} to node {self.node}")
        outcome = await work.run_copy_pod(
            claim.uid,
            self.node,
            path,
            STEP=step,
            NAME=name,
            VOLUME=self.volume.metadata.name,
            SNAPSHOT=source.id,
            BELOW=source.restore_subdirectory,
            IF_MISSING="yes" if self._only_if_empty else "",
            ACCEPT="yes" if work.task.spec.accept_damage else "",
        )
        if outcome.code == DAMAGED:
            only = " --only" if work.task.spec.only else ""
            raise TaskError(
                f"PVC {claim.name} is unchanged, because {describe_damaged_files(outcome.report)} "
                f"({outcome.said}). The other files stay in {staged} on node {self.node}, and "
                f"are not fetched again. To use them: wherry volume restore {claim.name} -n "
                f"{claim.namespace} --snapshot {source.id[:8]}{only} --accept-damage"
            )
        if outcome.code:
            raise TaskError(f"the restore has failed on node {self.node}: {outcome.said}")
        return outcome.report
