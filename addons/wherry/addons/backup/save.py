"""Backs up a claim and its set: dumps, then files, and last the records that make it complete."""

import asyncio
import re
import shlex
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal

import msgspec
import orjson

from wherry.addons.backup import replica_turns
from wherry.addons.backup.copy_pods import UNREADABLE, CopyStep, ScriptReport
from wherry.addons.backup.one_moment import HoldRequest
from wherry.addons.backup.restic import LIST_S
from wherry.addons.backup.restore_target import STATIC_VOLUME
from wherry.addons.backup.task_attempt import TaskAttempt
from wherry.addons.backup.views import COMMAND, TaskError, is_node_usable, why_not_backed_up
from wherry.api.errors import WherryError
from wherry.api.kinds import PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM
from wherry.api.objects import ObjectMeta, Pod
from wherry.api.objects.storage import (
    BOUND_BY_CONTROLLER,
    PROVISIONED_BY,
    PersistentVolume,
    PersistentVolumeClaim,
)
from wherry.api.quantity import format_size, parse_whole_units
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.client.interactive.pod_streams import terminal
from wherry.client.interactive.volume_stream import HeldVolume
from wherry.client.rest import RestApi
from wherry.control.guarded import warning

RECORD: Final = "claim.json"
_DUMP_S: Final = 6 * 3600.0
_DUMP_FACTOR: Final = 10
"""A dump may be so many times larger than its claim's request, or than the volume's files."""
_STOPPED_S: Final = 1800.0
"""The longest time for which a claim's pods are stopped, plus twice the time of the preceding
copy."""
_TURN_S: Final = 600.0
"""How long a stop waits for other replicas to be Ready."""
_MOMENT_TRIES: Final = 3
"""A directory that was read in place may have changed; the node then copies it at the next try."""
_RETRY_S: Final = 3.0
"""Time for an agent or an API server to start again."""
_OF_THE_BINDING: Final = re.compile(r"(pv|volume(\.beta)?)\.kubernetes\.io/|volume\.wherry\.io/")


class _LiveCopyError(TaskError):
    """The files were saved as a last resort, because they could not be had at one moment."""


def claim_manifest(claim: dict[str, Any]) -> dict[str, Any]:
    """Return a manifest that recreates a claim, without its binding and backup annotations.

    A `volumeName` stays unless the binder wrote it.
    """
    meta = claim["metadata"]
    spec = claim["spec"]
    annotations = {
        key: value
        for key, value in meta.get("annotations", {}).items()
        if key not in (backup.UID, *backup.NOTES) and not _OF_THE_BINDING.match(key)
    }
    fields = ["accessModes", "resources", "selector", "storageClassName", "volumeMode"]
    if BOUND_BY_CONTROLLER not in meta.get("annotations", {}):
        fields.append("volumeName")
    return {
        "apiVersion": "v1",
        "kind": PERSISTENT_VOLUME_CLAIM.kind,
        "metadata": {
            "name": meta["name"],
            "labels": meta.get("labels", {}),
            "annotations": annotations,
        },
        "spec": {name: spec[name] for name in fields if name in spec},
    }


@dataclass(kw_only=True)
class _ClaimBackup:
    """One claim of a backup. `volume` is None if it is no directory of a node.

    `copy` is "dump" if its files are left out.
    """

    claim: PersistentVolumeClaim
    volume: PersistentVolume | None
    dumping: list[Pod]
    record: bytes
    tags: list[str]
    copy: backup.CopyKind | Literal["dump"]
    report: ScriptReport = ScriptReport()  # noqa: RUF009 - it is frozen
    dump_bytes: int = 0
    paused_s: float = 0.0

    @property
    def meta(self) -> ObjectMeta:
        return self.claim.metadata

    @property
    def has_shrunk(self) -> bool:
        """Whether a claim that has only dumps now has less than half of its last backup's size."""
        notes = backup.own_annotations(self.meta)
        before = backup.number_of(notes.get(backup.BYTES)) or 0
        return self.copy == notes.get(backup.COPY) == "dump" and self.dump_bytes < before / 2

    @property
    def must_have_files(self) -> bool:
        saved = self.volume and self.volume.metadata.annotations.get(backup.SAVED) == self.meta.uid
        return bool(saved) and not backup.is_true(self.meta.annotations, backup.ALLOW_EMPTY)


async def back_up_claim(work: TaskAttempt) -> str:
    """Back up the claim of a BackupTask and its set, and return the task's final status message.

    The outcome is also noted in the claims' annotations.
    """
    first = await _read_claim(work, work.task.spec.claim)
    parts = [
        first,
        *[await _read_claim(work, name) for name in work.world().companion_claims(first.claim)],
    ]
    for part in parts:
        part.tags += [f"with={other.meta.name}" for other in parts if other is not part]
    try:
        await _back_up_parts(work, parts)
    except WherryError as error:
        for part in parts:
            await work.annotate(PERSISTENT_VOLUME_CLAIM, part.meta, {backup.PROBLEM: str(error)})
        raise
    saved = []
    for part in parts:
        await _annotate_after_backup(work, part)
        saved += [f"a dump of pod {pod.metadata.name}" for pod in part.dumping]
        if part.copy != "dump":
            count = f"{part.report.files} file(s), {format_size(part.report.bytes)}"
            saved.append(f"the files of PVC {part.meta.name} ({count})")
    return f"saved {' and '.join(saved)}{_describe_pods(parts)}"


def _describe_pods(parts: Sequence[_ClaimBackup]) -> str:
    """Return the end of the task's message, which says what the copy has done to the pods."""
    kinds = {part.copy for part in parts}
    if "stopped" in kinds:
        return ", whose pods were stopped"
    if "live" in kinds:
        return ", whose pods were not stopped"
    if paused_s := parts[0].paused_s:
        return f" at one moment, with a pause of {paused_s:.2f} s"
    return " at one moment, without a pause" if "crash-consistent" in kinds else ""


async def _read_claim(work: TaskAttempt, name: str) -> _ClaimBackup:
    raw = await work.api.get(PERSISTENT_VOLUME_CLAIM, name, work.namespace)
    claim = msgspec.json.decode(raw, type=PersistentVolumeClaim)
    world = work.world()
    meta = claim.metadata
    volume = world.bound_volume(claim)
    dumping = world.pods_with_dump_command(claim)
    await work.release_earlier_hold(meta)
    if not (world.backs_up_files(claim) or dumping):
        why = why_not_backed_up(volume) if volume else "it has no volume yet"
        raise TaskError(f"nothing to save: {why or f'the PVC has {backup.INCLUDE}=false'}")
    tags = [*await work.namespace_tags(), f"claim={name}", f"uid={meta.uid}", f"run={work.id}"]
    if volume and PROVISIONED_BY not in volume.metadata.annotations:
        tags.append(f"{STATIC_VOLUME}={volume.metadata.name}")
    return _ClaimBackup(
        claim=claim,
        volume=volume if volume and not why_not_backed_up(volume) else None,
        dumping=dumping,
        record=orjson.dumps(claim_manifest(orjson.loads(raw))),
        tags=tags,
        copy=backup.copy_kind(meta.annotations) if world.backs_up_files(claim) else "dump",
    )


async def _back_up_parts(work: TaskAttempt, parts: Sequence[_ClaimBackup]) -> None:
    """Save the dumps, files and records.

    If a dump fails, the files are still saved. If the files are only a last resort, the dumps still
    get their record.
    """
    await work.report_progress("opening the repository")
    await work.restic.run("unlock", deadline_s=LIST_S)
    failures = [why for part in parts if part.dumping and (why := await _save_dumps(work, part))]
    try:
        if any(part.copy == "stopped" for part in parts):
            await _copy_with_pods_stopped(work, parts)
        elif parts[0].copy == "crash-consistent":
            await _copy_at_one_moment(work, parts)
        elif parts[0].copy == "live":
            await _copy_files(work, parts[0], "live")
    except _LiveCopyError:
        for part in parts:
            if part.dumping and not failures:
                await _save_record(work, part, ["copy=dump"])
        raise
    if failures:
        raise TaskError(failures[0])
    for part in parts:
        sizes = [f"files={part.report.files}", f"bytes={part.report.bytes}"]
        await _save_record(work, part, [] if part.copy == "dump" else sizes)


async def _save_record(work: TaskAttempt, part: _ClaimBackup, tags: Sequence[str]) -> None:
    async def chunks() -> AsyncIterator[bytes]:
        yield part.record

    dumped = [f"dump-bytes={part.dump_bytes}"] if part.dumping else []
    await _save_stream(work, part, RECORD, ["kind=record", *dumped, *tags], chunks())


async def _annotate_after_backup(work: TaskAttempt, part: _ClaimBackup) -> None:
    """Annotate a claim and its volume after a complete backup, and warn of what looks wrong."""
    meta = part.meta
    report = part.report
    only_dumps = part.copy == "dump"
    notes = {
        backup.UID: meta.uid,
        backup.LAST: format_time(work.clock.now()),
        backup.COPY: part.copy,
        backup.FILES: str(len(part.dumping) if only_dumps else report.files),
        backup.BYTES: str(part.dump_bytes if only_dumps else report.bytes),
        backup.DATABASE: None,
        backup.PROBLEM: None,
    }
    if part.volume is not None:
        of_volume: dict[str, str | None] = {backup.RESTORED: None}
        if only_dumps and report.state != "empty":
            of_volume |= {backup.SAVED: meta.uid, backup.SEEN: str(report.now)}
        await work.annotate(PERSISTENT_VOLUME, part.volume.metadata, of_volume)
    await work.annotate(PERSISTENT_VOLUME_CLAIM, meta, notes)
    if part.has_shrunk:
        work.warnings.append(
            f"the dump of PVC {meta.key} is less than half as large as the last one: if its "
            "command has a pipe, give the shell -o pipefail"
        )
    if not only_dumps and report.state == "empty":
        work.warnings.append(
            f"PVC {meta.key} holds no file, so its backup is empty: if its pod has data, check "
            "the mountPath"
        )


async def _save_stream(
    work: TaskAttempt,
    part: _ClaimBackup,
    name: str,
    tags: Sequence[str],
    content: AsyncIterator[bytes],
) -> None:
    tag = ",".join([*part.tags, *tags])
    flags = (f"--host={part.meta.key}", f"--tag={tag}", f"--stdin-filename={name}")
    await work.restic.run("backup", "--quiet", "--stdin", *flags, stdin=content, deadline_s=_DUMP_S)


async def _save_dumps(work: TaskAttempt, part: _ClaimBackup) -> str:
    """Save the dumps of a claim's pods; return why they make no complete backup, or ""."""
    if part.volume is not None:
        part.report = await _run_script_step(work, part, STEP="look")
    failures = []
    for pod in part.dumping:
        await work.report_progress(f"saving a dump of pod {pod.metadata.name}")
        try:
            await _save_pod_dump(work, part, pod)
        except (WherryError, ValueError) as error:
            failures.append(f"the dump of pod {pod.metadata.name} has failed: {error}")
    emptied = backup.EMPTIED in backup.own_annotations(part.meta)
    if part.copy == "dump" and (emptied or (not failures and _has_lost_data(part))):
        if not emptied:
            notes = {backup.UID: part.meta.uid, backup.EMPTIED: format_time(work.clock.now())}
            await work.annotate(PERSISTENT_VOLUME_CLAIM, part.meta, notes)
        failures.append(
            "the volume has lost its earlier files, so this dump is kept as incomplete; see "
            f"'wherry why pvc/{part.meta.name} -n {part.meta.namespace}'"
        )
    return next(iter(failures), "")


def _has_lost_data(part: _ClaimBackup) -> bool:
    """Tell whether the volume of a claim that has only dumps has lost the data of the last one.

    The agent notices that when a pod starts, but not when a container restarts. A database server
    never rewrites some of its files, so if all are newer than the last dump, it has initialised
    itself. Other programs rewrite their only file, so a file must also have been created or
    removed, and the dump have shrunk by half.
    """
    report = part.report
    notes = part.volume.metadata.annotations if part.volume else {}
    if report.state == "empty":
        return part.must_have_files
    seen = backup.number_of(notes.get(backup.SEEN))
    if seen is None or report.oldest <= seen:
        return False
    return report.database not in ("", "SQLite") or (report.changed > seen and part.has_shrunk)


async def _save_pod_dump(work: TaskAttempt, part: _ClaimBackup, pod: Pod) -> None:
    meta = pod.metadata
    container = meta.annotations.get(f"{COMMAND}-container") or pod.spec.containers[0].name
    extension = re.sub(r"[^-.\w]", "", meta.annotations.get("k8up.io/file-extension", ""))[:32]
    command = shlex.split(meta.annotations[COMMAND])
    limit = _DUMP_FACTOR * max(part.claim.requested_bytes, part.report.bytes)
    if given := (await work.read_namespace()).annotations.get(backup.MAX_DUMP):
        try:
            limit = parse_whole_units(given.strip())
        except (ValueError, WherryError):
            raise TaskError(
                f"the namespace's {backup.MAX_DUMP} is not a size such as 20Gi"
            ) from None

    async def size_checked_chunks(pieces: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        before = part.dump_bytes
        async for piece in pieces:
            part.dump_bytes += len(piece)
            if part.dump_bytes > limit:
                raise TaskError(
                    f"it is larger than {format_size(limit)}; an administrator sets the limit by: "
                    f"kubectl annotate namespace {meta.namespace} {backup.MAX_DUMP}=SIZE "
                    "--overwrite"
                )
            yield piece
        if running.exit_code != 0:
            said = " ".join(running.errors.decode(errors="replace").split())[-400:]
            raise TaskError(running.failure or f"exit code {running.exit_code}: {said}")
        if part.dump_bytes == before:
            raise TaskError("the command produced no output")

    async with (
        RestApi(work.rest) as rest,
        terminal(rest, meta.namespace, meta.name, container, command, tty=False) as running,
    ):
        name = meta.name + extension
        await _save_stream(work, part, name, ["kind=dump"], size_checked_chunks(running.output()))


async def _copy_at_one_moment(work: TaskAttempt, parts: Sequence[_ClaimBackup]) -> None:
    """Copy claims as they are at one moment; their node pauses the pods if it has to.

    Raises:
        _LiveCopyError: that could not be had.
    """
    nodes = sorted({_locate(work, part)[0] for part in parts})
    names = [part.meta.name for part in parts]
    is_saved = False

    async def read(volumes: Sequence[HeldVolume]) -> None:
        nonlocal is_saved
        is_saved = False
        for part, held in zip(parts, volumes, strict=True):
            await _copy_files(work, part, "crash-consistent", held=held)
        is_saved = True

    why = f"the PVCs {', '.join(names)} of one pod are on several nodes"
    for number in range(_MOMENT_TRIES if len(nodes) == 1 else 0):
        await asyncio.sleep(number * _RETRY_S)
        if not is_node_usable(work.world().nodes.get(nodes[0])):
            raise TaskError(f"node {nodes[0]} is not Ready")
        await work.report_progress(f"taking the files at one moment on node {nodes[0]}")
        verdict = await work.holder.hold(
            HoldRequest(work.namespace, names, nodes[0], read, work.renew_holds)
        )
        for part in parts:
            part.paused_s = max(part.paused_s, verdict.paused_s)
        why = verdict.why_live
        if not why:
            return
        if not verdict.may_pass:
            break
    for part in () if is_saved else parts:
        await _copy_files(work, part, "live", UNREADABLE)
    raise _LiveCopyError(
        f"the files could not be copied at one moment: {why}. A live copy is kept as an incomplete "
        f"backup. If that cannot be mended, annotate the PVC with {backup.STOP}=true to stop its "
        "pods for the copy, or with =false to accept live copies"
    )


async def _copy_with_pods_stopped(work: TaskAttempt, parts: Sequence[_ClaimBackup]) -> None:
    """Copy the claims of a set during one stop of the pods of those that ask for it.

    Those do not change during the stop, so any moment of the other claims within it fits them.
    """
    stopped = [part for part in parts if part.copy == "stopped"]
    others = [part for part in parts if part.copy != "stopped"]
    # The first copy shows that image and repository work, and leaves little for the second.
    begun = work.clock.monotonic()
    for part in parts:
        await _copy_files(work, part, "live", UNREADABLE)
    limit_s = _STOPPED_S + 2 * (work.clock.monotonic() - begun)
    await _wait_for_other_replicas(work, stopped[0].claim)
    try:
        async with (
            work.hold_claims([p.meta.name for p in stopped], "a backup"),
            asyncio.timeout(limit_s),
        ):
            await _announce_stop(work, stopped[0].claim)
            await work.stop_pods()
            for part in stopped:
                await _copy_files(work, part, "stopped")
            if others:
                await _copy_at_one_moment(work, others)
            await work.renew_holds()  # fails if a pod may have started meanwhile
    except TimeoutError:
        raise TaskError(
            f"the copy did not finish within {limit_s:.0f} s of stopping the pods"
        ) from None


async def _wait_for_other_replicas(work: TaskAttempt, claim: PersistentVolumeClaim) -> None:
    until = work.clock.monotonic() + _TURN_S
    reported = ""
    while why := replica_turns.why_stop_must_wait(work.world(), claim):
        if work.clock.monotonic() > until:
            raise TaskError(f"its pods were not stopped, because {why}")
        if why != reported:
            await work.report_progress(f"waiting, because {(reported := why)}")
        await asyncio.sleep(1)


async def _announce_stop(work: TaskAttempt, claim: PersistentVolumeClaim) -> None:
    """Announce that the backup stops the pods of `claim`.

    The PVC gets a warning for each PodDisruptionBudget that the stop overrules. If a ready pod is
    stopped, an annotation on the PVC tells the backups of its replicas.
    """
    world = work.world()
    meta = claim.metadata
    for budget in replica_turns.overruled_budgets(world, claim):
        message = (
            f"the backup of PVC {meta.key} stops its pod although PodDisruptionBudget {budget} "
            f"never allows that; to keep it running, replace {backup.STOP}=true by a dump"
        )
        work.warnings.append(message)
        work.final_actions.append(
            warning(PERSISTENT_VOLUME_CLAIM, meta, "DisruptionBudgetOverruled", message)
        )
    if any(pod.ready for pod in replica_turns.pods_to_stop(world, claim)):
        groups = " ".join(sorted(replica_turns.replica_groups(world, claim)))
        await work.annotate(PERSISTENT_VOLUME_CLAIM, meta, {backup.STOPPED: groups})


async def _copy_files(
    work: TaskAttempt,
    part: _ClaimBackup,
    kind: backup.CopyKind,
    *tolerated: int,
    held: HeldVolume | None = None,
) -> None:
    meta = part.meta
    part.report = await _run_script_step(
        work,
        part,
        *tolerated,
        held=held,
        STEP="save",
        HOST=meta.key,
        TAGS=",".join([*part.tags, "kind=files", f"copy={kind}"]),
        ALLOW_EMPTY="" if part.must_have_files else "yes",
    )
    if part.volume is not None and part.report.state != "empty":
        await work.annotate(PERSISTENT_VOLUME, part.volume.metadata, {backup.SAVED: meta.uid})
    elif part.must_have_files:
        raise TaskError(
            f"the volume of PVC {meta.name} is empty now, and was not saved over the earlier "
            f"backups: run 'wherry volume restore {meta.name} -n {meta.namespace}', or "
            f"annotate the PVC with {backup.ALLOW_EMPTY}=true"
        )


def _locate(work: TaskAttempt, part: _ClaimBackup) -> tuple[str, str]:
    """Return the node and the directory of a claim's volume, or raise `TaskError`."""
    volume = part.volume or PersistentVolume()
    source = volume.spec.local or volume.spec.host_path
    node = work.world().node_with_files(volume)
    if source is None or not node:
        raise TaskError("no pod has run with its volume, so its node is not known")
    return node, source.path


async def _run_script_step(
    work: TaskAttempt,
    part: _ClaimBackup,
    *tolerated: int,
    held: HeldVolume | None = None,
    **variables: str,
) -> ScriptReport:
    """Run the script on a claim's directory or on `held`; raise `TaskError` unless it ends well."""
    node, path = _locate(work, part)
    source = held or HeldVolume(path)
    verb = "copying" if variables["STEP"] == "save" else "looking at"
    await work.report_progress(f"{verb} the files of PVC {part.meta.name} on node {node}")
    step = CopyStep(
        claim_uid=part.meta.uid,
        node=node,
        path=source.path,
        variables=variables,
        volume=path,
        in_place=source.in_place,
    )
    outcome = await work.run_copy_step(step)
    if outcome.code == UNREADABLE and UNREADABLE not in tolerated:
        raise TaskError(f"the backup is incomplete: {outcome.said}")
    if outcome.code not in (0, *tolerated):
        raise TaskError(f"restic exited with {outcome.code} on node {node}: {outcome.said}")
    return outcome.report
