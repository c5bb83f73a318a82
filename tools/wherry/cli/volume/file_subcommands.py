"""`wherry volume list`, `import`, `export` and `move`: their flags and results."""

import sys
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final, TypeVar

import click
import orjson

from wherry.api.errors import AlreadyExistsError, ConfigError
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM
from wherry.api.objects import Pod
from wherry.api.volumes import backup
from wherry.api.volumes.kept import ALL_NAMESPACES
from wherry.cli.shared_flags import Yes, print_table
from wherry.cli.volume import import_export
from wherry.cli.volume.import_export import create_holds, format_tally, print_status, run_with_holds
from wherry.cli.volume.kept import print_kept
from wherry.cli.volume.listing import claim_rows
from wherry.cli.volume.move import VolumeMove
from wherry.cli.volume.options import with_cluster
from wherry.client.claim_hold import pods_of, read_claim
from wherry.client.interactive.volume_stream import CopyError
from wherry.client.rest import RestApi
from wherry.process.flags import Argument, Command, Directory, Duration, Flag, Output, Word

T = TypeVar("T")
_Timeout = Annotated[float, Duration(), "How long to wait for pods.", Flag("--timeout")]
_Stop = Annotated[bool, "Stop the PVC's pods for the copy."]


@click.command("list", cls=Command)
@with_cluster
async def list_(
    api: RestApi,
    namespace: str,
    *,
    everywhere: Annotated[bool, "List all namespaces.", Flag("-A", "--all-namespaces")] = False,
    kept: Annotated[bool, "List instead the files that were deleted or set aside."] = False,
    output: Output = "text",
) -> None:
    """Show each claim's node, used space, pods and last backup."""
    if kept:
        await print_kept(api, ALL_NAMESPACES if everywhere else namespace, output)
        return
    rows = await claim_rows(api, "" if everywhere else namespace)
    if len(rows) > 1 or output == "json":
        print_table(rows, output)
    else:
        print_status(
            "No PVCs." if everywhere else f"No PVCs in namespace {namespace}; -A shows all."
        )


@click.command("import", cls=Command)
@with_cluster
async def import_(
    api: RestApi,
    namespace: str,
    *,
    claim: Word,
    folder: Annotated[Path, click.Path(exists=True, file_okay=False, path_type=Path), Argument()],
    create: Annotated[bool, "Create the PVC if it is missing."] = False,
    node: Annotated[str, "The node for a PVC that no pod has used yet."] = "",
    overwrite: Annotated[bool, "Overwrite files that exist, and keep the others."] = False,
    replace: Annotated[bool, "Stop the pods, and set all present files aside."] = False,
    stop: _Stop = False,
    timeout_s: _Timeout = 300,
) -> None:
    """Copy the content of a folder into a claim."""
    if overwrite and replace:
        raise ConfigError("--overwrite and --replace are mutually exclusive")
    if create:
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        body = orjson.dumps({"metadata": {"name": claim}, "spec": spec})
        with suppress(AlreadyExistsError):
            await api.create(PERSISTENT_VOLUME_CLAIM, body, namespace)
    if not (await read_claim(api, namespace, claim)).bound:
        await import_export.provision_and_bind(api, namespace, claim, node)
    existing = "replace" if replace else "overwrite" if overwrite else ""
    copy = partial(import_export.import_folder, api, namespace, claim, folder, existing)
    if stop or replace:
        copy = partial(
            _copy_with_pods_stopped, api, namespace, [claim], "an import", timeout_s, copy
        )
    done = await copy()
    click.echo(f"imported {format_tally(done.tally)} into PVC {claim} on {done.node}")
    if node not in ("", done.node):
        print_status(f"warning: --node had no effect, because the PVC is on {done.node} already")
    for path in done.directories:
        click.echo(f"its previous files are kept: {path} on {done.node}")


@click.command(cls=Command)
@with_cluster
async def export(
    api: RestApi,
    namespace: str,
    *,
    claims: Annotated[tuple[str, ...], Argument(metavar="CLAIM...")],
    folder: Directory,
    stop: _Stop = False,
    timeout_s: _Timeout = 300,
) -> None:
    """Copy the files of claims, as they are at one moment, into a new or empty folder.

    If the files keep changing, their pods are paused for up to 10 seconds. Of several claims, each
    gets a subfolder of its name.
    """
    if not (claims and all(claims)):
        raise click.UsageError("name a PVC and a folder")
    import_export.check_empty(folder)
    metas = [(await read_claim(api, namespace, name)).metadata for name in dict.fromkeys(claims)]
    names = [meta.name for meta in metas]
    folders = {name: folder / name for name in names} if len(names) > 1 else {names[0]: folder}
    users = [pod for name in names for pod in await pods_of(api, namespace, name)]
    is_in_use = any(pod.spec.node_name and not pod.finished for pod in users)
    accepts_live = all(backup.copy_kind(meta.annotations) == "live" for meta in metas)
    if accepts_live and is_in_use and not stop:
        print_status(f"warning: pods may write during the copy, as {backup.STOP}=false allows")
    copy = partial(import_export.export_to_folders, api, namespace, folders, live=accepts_live)
    if stop:
        copy = partial(_copy_with_pods_stopped, api, namespace, names, "an export", timeout_s, copy)
    tallies, done = await copy()
    is_unproven = is_in_use and not (done.is_one_moment or stop or accepts_live)
    if done.why_live or is_unproven:
        why = done.why_live or f"node {done.node} runs an earlier release, which cannot pause pods"
        raise CopyError(
            f"the files could not be copied at one moment: {why}. {folder} has a live copy, in "
            "which a database may not open. Export again, if need be with --stop"
        )
    for tally, target in zip(tallies, folders.values(), strict=True):
        click.echo(f"exported {format_tally(tally)} to {target}")
    if done.paused_s:
        print_status(f"the pods were paused for {done.paused_s:.2f} s")
    _warn_of_other_claims(users, names)


def _warn_of_other_claims(users: Sequence[Pod], names: Sequence[str]) -> None:
    keys = {key for pod in users if not pod.finished for key in pod.claim_keys}
    if others := sorted({key.partition("/")[2] for key in keys} - set(names)):
        print_status(
            f"warning: the same pods also use {', '.join(others)}. Files that must fit together "
            f"need one export: wherry volume export {' '.join([*names, *others])} FOLDER"
        )


async def _copy_with_pods_stopped(
    api: RestApi,
    namespace: str,
    claims: Sequence[str],
    reason: str,
    timeout_s: float,
    copy: Callable[[], Coroutine[Any, Any, T]],
) -> T:
    # No pod is stopped for a copy that the user's rights or the node would refuse.
    path = import_export.claims_path(namespace)
    holds = create_holds(api, namespace, claims, reason)
    for claim in claims:
        async with import_export.open_agent_channel(
            api, path, action="measure", claim=claim
        ) as channel:
            await channel.done()

    async def stop_pods_and_copy() -> T:
        await import_export.stop_pods(holds, timeout_s)
        result = await copy()
        for hold in holds:  # it has lasted through the copy
            await import_export.retry_while_unavailable(hold.renew)
        return result

    return await run_with_holds(holds, stop_pods_and_copy)


@click.command(cls=Command)
@with_cluster
async def move(
    api: RestApi,
    namespace: str,
    *,
    claims: Annotated[tuple[str, ...], Argument(metavar="CLAIM...")],
    to: Annotated[str, "The node that gets the files.", Flag(metavar="NODE")],
    yes: Yes = False,
    timeout_s: _Timeout = 300,
) -> None:
    """Move claims to another node; their pods are stopped for the copy."""

    def confirm() -> None:
        if not (yes or sys.stdin.isatty()):
            raise ConfigError("nothing was moved: add --yes")
        if not yes:
            click.confirm("Move?", abort=True, err=True)

    await VolumeMove(api, namespace, to, timeout_s).run(claims, confirm)


COMMANDS: Final = (list_, import_, export, move)
