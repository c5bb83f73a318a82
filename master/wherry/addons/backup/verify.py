"""Verifies a claim's newest backup: restores it beside the claim, checks it, and removes it."""

import contextlib

from wherry.addons.backup.catalogue import Run
from wherry.addons.backup.pods import DAMAGED
from wherry.addons.backup.restic import LIST_S
from wherry.addons.backup.restore import choose_node, damage_text
from wherry.addons.backup.save import RECORD
from wherry.addons.backup.views import NO_API, TaskError
from wherry.addons.backup.work import Work
from wherry.api import local_path
from wherry.api.errors import WherryError
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM
from wherry.api.objects.storage import PersistentVolumeClaim
from wherry.api.quantity import format_size
from wherry.api.times import format_time
from wherry.api.volumes import backup
from wherry.client.claim_hold import read_claim


async def verify(work: Work) -> str:
    """Verify the claim of a BackupTask, note the outcome on it, and return the task's message."""
    claim = await read_claim(work.api, work.namespace, work.task.spec.claim)
    meta = claim.metadata

    async def note(problem: str | None) -> None:
        notes = {backup.VERIFIED: format_time(work.clock.now()), backup.VERIFY_PROBLEM: problem}
        await work.annotate(PERSISTENT_VOLUME_CLAIM, meta, notes)

    try:
        await work.tell("reading the repository")
        run = next((each for each in await work.runs(f"uid={meta.uid}") if each.record), None)
        if run is None:
            raise TaskError(f"the location has no complete backup of PVC {meta.name}")
        message = await _try(work, claim, run)
    except WherryError as error:
        if backup.LAST in meta.annotations and not isinstance(error, NO_API):
            await note(str(error))
        raise
    await note(None)
    return message


async def _try(work: Work, claim: PersistentVolumeClaim, run: Run) -> str:
    world, meta = work.world(), claim.metadata
    volume, node = world.volume(claim), ""
    with contextlib.suppress(TaskError):
        node = choose_node(world, None, world.node(volume) if volume else "")
    node = node or choose_node(world, None, "")
    root = world.nodes[node].metadata.annotations[local_path.DIRECTORY]
    if run.record is not None:  # a deleted claim is made from it
        await work.restic.run("dump", "--no-lock", run.record.id, RECORD, deadline_s=LIST_S)
    if not run.data or (run.tag("files") and run.files is None):
        raise TaskError("the location has the backup's record, but not the snapshot of its files")
    how = f"restored on node {node}, checked and removed"
    for snapshot in run.data:
        await work.tell(f"restoring snapshot {snapshot.id[:8]} on node {node}")
        variables = {"VOLUME": meta.uid, "SNAPSHOT": snapshot.id, "BELOW": snapshot.below}
        # Under a name of its own, so that the claim's backups and restores do not wait for it.
        outcome = await work.copy(
            f"verify-{meta.uid}", node, root, STEP="verify", ACCEPT="", **variables
        )
        if outcome.code == DAMAGED:
            raise TaskError(f"{damage_text(outcome.report)} ({outcome.said})")
        if outcome.code:
            raise TaskError(
                f"snapshot {snapshot.id[:8]} cannot be restored on node {node}: {outcome.said}"
            )
        work.warn_of_attributes(meta.name, outcome.report)
        if outcome.report.state == "read":
            how = f"read and checked, but not written: node {node} has too little free space"
    files, size = backup.number_of(run.tag("files")), backup.number_of(run.tag("bytes"))
    count = "" if files is None or size is None else f" ({files} file(s), {format_size(size)})"
    return f"the backup of {format_time(run.at)} of PVC {meta.name}{count} is intact: {how}"
