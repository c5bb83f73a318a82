"""Backs up one PVC: dumps, then files, and last its manifest, which marks the run complete."""

import asyncio
import re
import shlex
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final

import msgspec
import orjson

from wherry.addons.backup.pods import UNREADABLE
from wherry.addons.backup.restic import LIST_S
from wherry.addons.backup.views import COMMAND, TaskError, uncovered
from wherry.addons.backup.work import Work
from wherry.api.errors import WherryError
from wherry.api.kinds import PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM
from wherry.api.objects import ObjectMeta, Pod
from wherry.api.objects.storage import PersistentVolume, PersistentVolumeClaim
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.client.interactive.pod_streams import terminal
from wherry.client.rest import RestApi

RECORD: Final = "claim.json"
_DUMP_S: Final = 6 * 3600.0
_STOPPED_S: Final = 1800.0
"""The longest time for which a claim's pods are stopped, plus twice the time of the preceding
copy."""
_OF_THE_BINDING: Final = re.compile(r"(pv|volume(\.beta)?)\.kubernetes\.io/|volume\.wherry\.io/")


def manifest(claim: dict[str, Any]) -> dict[str, Any]:
    """Return a manifest that recreates a claim, without its binding and backup annotations."""
    meta, spec = claim["metadata"], claim["spec"]
    notes = (backup.UID, backup.LAST, backup.COPY, backup.PROBLEM)
    annotations = {
        key: value
        for key, value in meta.get("annotations", {}).items()
        if key not in notes and not _OF_THE_BINDING.match(key)
    }
    fields = ("accessModes", "resources", "selector", "storageClassName", "volumeMode")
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


async def save(work: Work) -> str:
    """Back up the PVC of a BackupTask, and return the task's final status message.

    The outcome is also noted in the claim's annotations.
    """
    raw = await work.api.get(PERSISTENT_VOLUME_CLAIM, work.task.spec.claim, work.namespace)
    claim = msgspec.json.decode(raw, type=PersistentVolumeClaim)
    meta, world = claim.metadata, work.world()
    await work.release_earlier(meta)
    volume = world.volume(claim)
    files, dumping = volume if world.has_files(claim) else None, world.dumping(claim)
    if files is None and not dumping:
        why = uncovered(volume) if volume else "it has no volume yet"
        raise TaskError(f"nothing to save: {why or f'the claim has {backup.INCLUDE}=false'}")
    try:
        copy = await _run(work, meta, files, dumping, orjson.dumps(manifest(orjson.loads(raw))))
    except WherryError as error:
        await work.annotate(PERSISTENT_VOLUME_CLAIM, meta, {backup.PROBLEM: str(error)})
        raise
    notes = {backup.UID: meta.uid, backup.LAST: format_time(work.clock.now()), backup.COPY: copy}
    await work.annotate(PERSISTENT_VOLUME_CLAIM, meta, {**notes, backup.PROBLEM: None})
    saved = [f"a dump of pod {pod.metadata.name}" for pod in dumping]
    if files is not None:
        state = "were stopped" if copy == "stopped" else "were not stopped"
        saved.append(f"the files of claim {meta.name}, whose pods {state}")
    return f"saved {' and '.join(saved)}"


async def _run(
    work: Work, claim: ObjectMeta, volume: PersistentVolume | None, pods: list[Pod], record: bytes
) -> str:
    """Save a PVC's dumps, files and manifest; return "live", "stopped" or "dump" (no files).

    If a dump fails, the files are still saved before `TaskError` is raised.
    """
    await work.tell("opening the repository")
    await work.restic.run("unlock", deadline_s=LIST_S)
    tags = [*await work.namespace_tags(), f"claim={claim.name}", f"uid={claim.uid}"]
    tags.append(f"run={work.id}")
    failures, copy = [], "dump"
    for pod in pods:
        await work.tell(f"saving a dump of pod {pod.metadata.name}")
        try:
            await _dump(work, claim, pod, tags)
        except (WherryError, ValueError) as error:
            failures.append(f"the dump of pod {pod.metadata.name} has failed: {error}")
    if volume is not None:
        copy = await _files(work, claim, volume, tags)
    if failures:
        raise TaskError(failures[0])

    async def content() -> AsyncIterator[bytes]:
        yield record

    await _from_stdin(work, claim, RECORD, [*tags, "kind=record"], content())
    return copy


async def _from_stdin(
    work: Work, claim: ObjectMeta, name: str, tags: Sequence[str], content: AsyncIterator[bytes]
) -> None:
    flags = (f"--host={claim.key}", f"--tag={','.join(tags)}", f"--stdin-filename={name}")
    await work.restic.run("backup", "--quiet", "--stdin", *flags, stdin=content, deadline_s=_DUMP_S)


async def _dump(work: Work, claim: ObjectMeta, pod: Pod, tags: Sequence[str]) -> None:
    meta = pod.metadata
    container = meta.annotations.get(f"{COMMAND}-container") or pod.spec.containers[0].name
    extension = re.sub(r"[^-.\w]", "", meta.annotations.get("k8up.io/file-extension", ""))[:32]
    command = shlex.split(meta.annotations[COMMAND])

    async def checked(pieces: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        size = 0
        async for piece in pieces:
            size += len(piece)
            yield piece
        if running.exit_code != 0:
            said = " ".join(running.errors.decode(errors="replace").split())[-400:]
            raise TaskError(running.failure or f"exit code {running.exit_code}: {said}")
        if not size:
            raise TaskError("the command has written nothing")

    async with (
        RestApi(work.rest) as rest,
        terminal(rest, meta.namespace, meta.name, container, command, tty=False) as running,
    ):
        name = meta.name + extension
        await _from_stdin(work, claim, name, [*tags, "kind=dump"], checked(running.output()))


async def _files(
    work: Work, claim: ObjectMeta, volume: PersistentVolume, tags: Sequence[str]
) -> str:
    """Back up a volume's directory; return "stopped" if its pods were stopped, else "live"."""
    source, node = volume.spec.local or volume.spec.host_path, work.world().node(volume)
    if source is None or not node:
        raise TaskError("no pod has run with its volume, so its node is not known")
    has_backup = volume.metadata.annotations.get(backup.SAVED) == claim.uid
    may_be_empty = backup.is_true(claim.annotations, backup.ALLOW_EMPTY) or not has_backup

    async def copy(kind: str, *tolerated: int) -> None:
        await work.tell(f"copying the files on node {node}")
        outcome = await work.copy(
            claim,
            node,
            source.path,
            STEP="save",
            HOST=claim.key,
            TAGS=",".join([*tags, "kind=files", f"copy={kind}"]),
            ALLOW_EMPTY="yes" if may_be_empty else "",
        )
        if outcome.code == UNREADABLE and UNREADABLE not in tolerated:
            raise TaskError(f"the backup is incomplete: {outcome.said}")
        if outcome.code not in (0, *tolerated):
            raise TaskError(f"restic has ended with {outcome.code} on node {node}: {outcome.said}")
        if outcome.said != "empty":
            await work.annotate(PERSISTENT_VOLUME, volume.metadata, {backup.SAVED: claim.uid})
        elif not may_be_empty:
            raise TaskError(
                "its volume is empty now, and was not saved over the earlier backups: run 'wherry "
                f"volume restore {claim.name} -n {claim.namespace}', or annotate the claim with "
                f"{backup.ALLOW_EMPTY}=true"
            )

    if not backup.is_true(claim.annotations, backup.STOP):
        await copy("live")
        return "live"
    # The first copy shows that image and repository work, and leaves little for the second.
    begun = work.clock.monotonic()
    await copy("live", UNREADABLE)
    limit_s = _STOPPED_S + 2 * (work.clock.monotonic() - begun)
    try:
        async with work.holding("a backup") as hold, asyncio.timeout(limit_s):
            await work.stop_pods(hold)
            await copy("stopped")
            await hold.renew()  # fails if a pod may have started meanwhile
    except TimeoutError:
        raise TaskError(f"the copy has not ended within {limit_s:.0f} s of the stop") from None
    return "stopped"
