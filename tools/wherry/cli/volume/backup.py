"""`wherry volume backup`, `backups`, `restore`, `verify` and `dump`; each runs a BackupTask."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from typing import Annotated, Final

import click
import orjson

from wherry.api.errors import (
    ConfigError,
    NotFoundError,
    ServiceUnavailableError,
    TimeoutStatusError,
    UnavailableError,
    WherryError,
)
from wherry.api.history import parse_moment
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM
from wherry.api.objects import Decoder, ObjectMeta
from wherry.api.quantity import format_size
from wherry.api.volumes import backup
from wherry.api.volumes.backup import BACKUP_TASK, Action, BackupTask, Listed
from wherry.api.volumes.kept import BOUND_BY_TASK, KEEP, RESTORED_FROM
from wherry.cli.shared_flags import MOMENT, MOMENTS, Cell, print_table
from wherry.cli.volume.import_export import check_empty, export_to_folder
from wherry.cli.volume.kept import restore_claims
from wherry.cli.volume.options import with_cluster
from wherry.client.claim_hold import read_claim
from wherry.client.clock import SystemClock
from wherry.client.rest import RestApi
from wherry.control.framework import controller_reference
from wherry.explain.answer import printable_line
from wherry.process.flags import Argument, Command, Directory, Flag, Output, Word
from wherry.undo.user_written_fields import UNDONE_BACKUP

_POLL_S: Final = 0.3
_PATIENCE_S: Final = 20.0
_WAITING: Final = "waiting for the add-on, which does not answer: see 'wherry status' on a master"
_decode = Decoder(BackupTask)
_At = Annotated[str, MOMENT, f"The last one before TIME: {MOMENTS}.  [default: now]"]


async def run_task(
    api: RestApi, namespace: str, action: Action, claim: str = "", **spec: str | bool
) -> BackupTask:
    """Create a BackupTask, print its progress, and return it when it has succeeded."""
    body = orjson.dumps(backup.task_body(action, claim, **spec))
    clock = SystemClock()
    try:
        task = _decode(await api.create(BACKUP_TASK, body, namespace))
    except NotFoundError as error:
        if error.name:
            raise
        raise ConfigError(
            "the add-on is off: start the masters with --enable backup. "
            "'wherry volume list --kept' shows what the nodes have of deleted PVCs"
        ) from error
    name = task.metadata.name
    said = ""
    begun = clock.monotonic()
    try:
        while not task.ended:
            late = clock.monotonic() - begun > _PATIENCE_S
            if (now := task.status.message or (_WAITING if late else "")) != said:
                click.echo(printable_line(said := now), err=True)
            await asyncio.sleep(_POLL_S)
            with contextlib.suppress(UnavailableError, ServiceUnavailableError, TimeoutStatusError):
                task = _decode(await api.get(BACKUP_TASK, name, namespace))
    except asyncio.CancelledError:
        if action == "List":
            with contextlib.suppress(WherryError, TimeoutError):
                await asyncio.wait_for(api.delete(BACKUP_TASK, name, namespace), _POLL_S * 10)
            click.echo("nothing was changed", err=True)
        else:
            cancel = f"kubectl delete backuptask {name} -n {namespace}"
            click.echo(f"the task keeps running; to cancel it: {cancel}", err=True)
        raise
    for warning in task.status.warnings:
        click.echo(f"warning: {printable_line(warning)}", err=True)
    if task.status.phase == "Failed":
        raise ConfigError(printable_line(task.status.message))
    return task


def newest_run_snapshots(found: Sequence[Listed], moment: float, *, dump: bool) -> list[Listed]:
    """Return the snapshots of the last complete backup run at or before `moment` (Unix time).

    With `dump`, consider only snapshots of dumps; otherwise only those of the volume's files.
    `found` is in the order of a List task, which puts dates from the future first.
    """
    fit = [s for s in found if s.complete and s.dump == dump and backup.time_of(s.time) <= moment]
    return [each for each in fit if each.time == fit[-1].time]


def rival_backup(found: Sequence[Listed], chosen: Listed, present: ObjectMeta) -> Listed | None:
    """Return the last backup of an earlier PVC of the same name, if the user may mean that one.

    A PVC that was deleted and applied again starts empty, and the next night saves that. One that a
    restore has filled goes on with the earlier files, so its own backups are the right ones.
    """
    is_heir = {BOUND_BY_TASK, RESTORED_FROM, UNDONE_BACKUP} & present.annotations.keys()
    if is_heir and present.uid == chosen.uid:
        return None
    others = [s for s in found if s.complete and s.dump == chosen.dump and s.uid != chosen.uid]
    return others[-1] if others else None


async def _refuse_two_claims(api: RestApi, listing: BackupTask, chosen: Listed) -> None:
    claim = listing.spec.claim
    namespace = listing.metadata.namespace
    present = ObjectMeta()
    with contextlib.suppress(NotFoundError):
        present = (await read_claim(api, namespace, claim)).metadata
    if (rival := rival_backup(listing.status.snapshots, chosen, present)) is None:
        return

    def describe(each: Listed) -> str:
        size = "" if each.bytes is None else f" ({format_size(each.bytes)})"
        words = f"dump {claim} FOLDER" if each.dump else f"restore {claim}"
        choice = f"--at {each.time}" if each.dump else f"--snapshot {each.id}"
        return f"of {each.time}{size}: wherry volume {words} -n {namespace} {choice}"

    raise ConfigError(
        f"nothing was restored: more than one PVC has had the name {claim}, and the later one may "
        f"have started empty. For the earlier PVC's last backup, {describe(rival)}. For the later "
        f"PVC's, {describe(chosen)}"
    )


async def _choose_snapshots(
    api: RestApi, listing: BackupTask, at: str, *, dump: bool
) -> list[Listed]:
    namespace = listing.metadata.namespace
    claim = listing.spec.claim
    moment = parse_moment(at, SystemClock().now()) if at else float("inf")
    if chosen := newest_run_snapshots(listing.status.snapshots, moment, dump=dump):
        if not at:
            await _refuse_two_claims(api, listing, chosen[-1])
        for each in listing.status.snapshots:
            if each.future and each.complete and each.dump == dump and each not in chosen:
                click.echo(
                    f"warning: snapshot {each.id} is skipped, because its date {each.time} is "
                    "in the future",
                    err=True,
                )
        return chosen
    what = "dump" if dump else "backup of its files"
    if not (dump or at) and newest_run_snapshots(listing.status.snapshots, moment, dump=True):
        raise ConfigError(
            f"PVC {claim} has no complete {what}, only dumps: 'wherry volume dump {claim} -n "
            f"{namespace} FOLDER' fetches one, and --empty gives its pod a new directory"
        )
    raise ConfigError(
        f"PVC {claim} has no complete {what}{(' from before that time' if at else '')}: see "
        f"'wherry volume backups -n {namespace}', also if the namespace was recreated"
    )


@click.command("backup", cls=Command)
@with_cluster
async def save(
    api: RestApi,
    namespace: str,
    *,
    claim: Word = "",
    everything: Annotated[bool, "Every PVC, and the masters' archive.", Flag("--all")] = False,
) -> None:
    """Back up the PersistentVolumeClaim CLAIM now, with the other claims of its set."""
    if bool(claim) == everything:
        raise click.UsageError("name a PVC, or give --all")
    task = await run_task(api, backup.NAMESPACE if everything else namespace, "Backup", claim)
    click.echo(printable_line(task.status.message))


@click.command("backups", cls=Command)
@with_cluster
async def show(api: RestApi, namespace: str, claim: Word = "", output: Output = "text") -> None:
    """List the backups and dumps of CLAIM, or of the namespace; also those of deleted claims."""
    found = (await run_task(api, namespace, "List", claim)).status.snapshots
    if not found and output == "text":
        click.echo(f"No backups of {claim or 'any PVC'} in namespace {namespace}.", err=True)
        click.echo(
            "If the namespace was deleted and recreated, it sees its earlier backups after: "
            f"kubectl annotate namespace {namespace} {backup.INHERIT}=true",
            err=True,
        )
        return
    rows: list[tuple[str | Cell, ...]] = [
        ("SNAPSHOT", "TIME", "CLAIM", "UID", "SIZE", "FILES", "CONTENT", "STATE")
    ]
    for each in found:
        content = f"dump {each.content}" if each.dump else f"files, {each.content}"
        state = "complete" if each.complete else "incomplete"
        state += ", dated in the future" if each.future else ""
        size = "-" if each.bytes is None else format_size(each.bytes)
        files = "-" if each.files is None else str(each.files)
        rows.append(
            (
                each.id,
                each.time,
                printable_line(each.claim),
                Cell(each.uid[:8], each.uid),
                Cell(size, each.bytes),
                Cell(files, each.files),
                printable_line(content),
                state,
            )
        )
    print_table(rows, output)


@click.command("restore", cls=Command)
@with_cluster
async def restore(
    api: RestApi,
    namespace: str,
    *,
    claims: Annotated[tuple[str, ...], Argument(metavar="CLAIM...")],
    kept: Annotated[bool, "Take the files that a node has kept of the deleted PVC."] = False,
    ids: Annotated[
        tuple[str, ...],
        "With --kept: an ID of 'list --kept', also of another PVC; one for each PVC.",
        Flag("--id", metavar="ID"),
    ] = (),
    replace: Annotated[bool, "With --kept: set the files of a PVC that exists aside."] = False,
    other_namespace: Annotated[
        bool, "With --kept, for administrators: allow files of another or an earlier namespace."
    ] = False,
    at: _At = "",
    snapshot: Annotated[
        str, "A snapshot that 'backups' lists, of any PVC.", Flag(metavar="ID")
    ] = "",
    node: Annotated[
        str, "The node for the volume.  [default: the PVC's; another if that is not Ready]"
    ] = "",
    only: Annotated[
        bool, "Leave the other PVCs of its set as they are; a database may not start on that."
    ] = False,
    accept_damage: Annotated[
        bool, "Continue without the files that cannot be read from the backup."
    ] = False,
    empty: Annotated[
        bool, "For a PVC that has only dumps: a new, empty directory, to load a dump into."
    ] = False,
) -> None:
    """Restore the files of CLAIM from a backup, even if it was deleted or its node is gone.

    The PVCs that were saved together with it, such as a database's log, go back to the same
    moment. Their pods are stopped and started again. The present files are kept on their node.
    --kept needs no backup, and restores several claims in one stop.
    """
    if not all(claims):
        raise click.UsageError("name a PVC")
    if kept:
        if at or snapshot or node or accept_damage or empty:
            raise click.UsageError("--kept takes --id, --replace, --only and --other-namespace")
        await restore_claims(
            api, namespace, claims, ids, replace=replace, only=only, other_namespace=other_namespace
        )
        return
    claim, *more = claims
    if more or ids or replace or other_namespace:
        raise click.UsageError("several PVCs, --id, --replace and --other-namespace need --kept")
    if at and snapshot:
        raise click.UsageError("give --at or --snapshot, not both")
    if empty and (at or snapshot or only or accept_damage):
        raise click.UsageError("--empty restores no backup, and takes only --node")
    if not (snapshot or empty):
        listing = await run_task(api, namespace, "List", claim)
        snapshot = (await _choose_snapshots(api, listing, at, dump=False))[-1].id
    flags = {"only": only, "acceptDamage": accept_damage, "empty": empty}
    task = await run_task(api, namespace, "Restore", claim, snapshot=snapshot, node=node, **flags)
    click.echo(printable_line(task.status.message))


@click.command("verify", cls=Command)
@with_cluster
async def verify(api: RestApi, namespace: str, claim: Word) -> None:
    """Restore the newest backup of CLAIM beside it, check it, and remove the copy.

    This downloads the whole backup. The claim and its pods are not touched.
    """
    if not claim:
        raise click.UsageError("name a PVC")
    click.echo(printable_line((await run_task(api, namespace, "Verify", claim)).status.message))


@click.command("dump", cls=Command)
@with_cluster
async def fetch(
    api: RestApi, namespace: str, *, claim: Word, folder: Directory, at: _At = ""
) -> None:
    """Download the last dump saved for CLAIM's pod into FOLDER, which must be missing or empty."""
    check_empty(folder)
    listing = await run_task(api, namespace, "List", claim)
    dumps = await _choose_snapshots(api, listing, at, dump=True)
    for each in dumps:
        target = folder if len(dumps) == 1 else folder / each.id
        async with _scratch_claim(api, listing.metadata) as scratch:
            await run_task(api, namespace, "Restore", scratch, snapshot=each.id)
            await export_to_folder(api, namespace, scratch, target)
        click.echo(f"fetched the dump of {each.time} as {target / printable_line(each.content)}")


@contextlib.asynccontextmanager
async def _scratch_claim(api: RestApi, owner: ObjectMeta) -> AsyncIterator[str]:
    """Create a temporary PersistentVolumeClaim, yield its name, and delete it afterwards.

    The BackupTask `owner` owns the claim, so it is garbage-collected within a day if this process
    is killed.
    """
    namespace = owner.namespace
    reference = controller_reference(BACKUP_TASK, owner) | {"blockOwnerDeletion": False}
    body = {
        "metadata": {
            "generateName": "wherry-dump-",
            "annotations": {backup.INCLUDE: "false", KEEP: "false"},
            "ownerReferences": [reference],
        },
        "spec": {
            "storageClassName": "local-path",
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Mi"}},
        },
    }
    made = orjson.loads(await api.create(PERSISTENT_VOLUME_CLAIM, orjson.dumps(body), namespace))
    try:
        yield made["metadata"]["name"]
    finally:
        await api.delete(PERSISTENT_VOLUME_CLAIM, made["metadata"]["name"], namespace)


COMMANDS: Final = (save, show, restore, verify, fetch)
