"""The client side of `wherry volume import` and `export`, and helpers that `move` also uses."""

import asyncio
import secrets
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import quote, urlencode

import click
import msgspec

from wherry.api import local_path
from wherry.api.errors import (
    ConfigError,
    ForbiddenError,
    TimeoutStatusError,
    UnavailableError,
    WherryError,
)
from wherry.api.kinds import NODE, POD
from wherry.api.log_search import ALL_PODS
from wherry.api.objects import Meta
from wherry.api.quantity import format_size
from wherry.api.volumes.claim_hold import EXPIRES_S
from wherry.cli.volume import export_folder
from wherry.client.claim_hold import Hold, HoldBusyError, provision, read_claim
from wherry.client.clock import SystemClock
from wherry.client.interactive.volume_stream import (
    UPGRADE,
    Channel,
    CopyError,
    Done,
    Progress,
    file_thread,
    run_with_side_task,
)
from wherry.client.rest import RestApi
from wherry.explain.answer import printable_line
from wherry.system.file_tree import TreeReader, TreeTotals, TreeWriter

T = TypeVar("T")
POLL_S: Final = 0.25
_RENEW_S: Final = 5.0
_PROVISION_S: Final = 60.0
_ERASE: Final = "\r\033[K"
monotonic: Final = SystemClock().monotonic


def print_status(text: str) -> None:
    """Print `text` to standard error; on a terminal it replaces the progress line."""
    click.echo((_ERASE if sys.stderr.isatty() else "") + printable_line(text), err=True)


def format_tally(tally: TreeTotals) -> str:
    """Format the file count and size of `tally`, such as `3 files, 1.5 MiB`."""
    files = "1 file" if tally.files == 1 else f"{tally.files:,} files"
    return f"{files}, {format_size(tally.size_bytes)}"


def warn_of_losses(*tallies: TreeTotals) -> None:
    """Print warnings about special files, owners and extended attributes that a copy has lost."""
    if count := sum(tally.skipped for tally in tallies):
        print_status(f"warning: sockets and device files are not copied ({count})")
    if count := sum(tally.lost_owners for tally in tallies):
        print_status(f"warning: owners were not kept ({count}); only root can set them")
    if count := sum(tally.lost_attributes for tally in tallies):
        print_status(f"warning: extended attributes were not kept ({count})")


@asynccontextmanager
async def open_agent_channel(
    api: RestApi, path: str, **query: str | list[str]
) -> AsyncIterator[Channel]:
    """Open a volume stream to a node's agent at the API path `path`, and yield its channel.

    The agent's progress is printed: in place on a terminal, otherwise every 10 s.
    """
    shown_at = monotonic()

    def show_progress(progress: Progress) -> None:
        nonlocal shown_at
        line = f"{progress.step}: {format_tally(progress.tally)}"
        if progress.step and sys.stderr.isatty():
            click.echo(_ERASE + line, nl=False, err=True)
        elif progress.step and monotonic() > shown_at + 10:
            shown_at = monotonic()
            print_status(line)

    async with api.stream(
        "POST", f"{path}?{urlencode(query, doseq=True)}", headers=UPGRADE
    ) as response:
        channel = Channel.over(response.connection)
        channel.on_progress = show_progress
        try:
            yield channel
        finally:
            if sys.stderr.isatty():
                click.echo(_ERASE, nl=False, err=True)


def claims_path(namespace: str) -> str:
    """Return the `pods/exec` API path at which users reach the claims' files in `namespace`."""
    return POD.path(quote(namespace, safe=""), ALL_PODS, "exec")


async def retry_while_unavailable(step: Callable[[], Awaitable[T]], *also: type[WherryError]) -> T:
    """Return the result of `step`, retrying while the API server is unavailable or times out.

    Errors of the types in `also` are retried too. It gives up after `EXPIRES_S` and 30 s more.
    """
    deadline = monotonic() + EXPIRES_S + 30
    told = ""
    passing: tuple[type[WherryError], ...] = (UnavailableError, TimeoutStatusError, *also)
    while True:
        try:
            return await step()
        except passing as error:
            if monotonic() > deadline:
                raise
            if str(error) != told:
                told = str(error)
                print_status(f"waiting: {told}")
        await asyncio.sleep(1)


def create_holds(api: RestApi, namespace: str, claims: Sequence[str], reason: str) -> list[Hold]:
    """Return a `Hold`, which keeps pods off a claim, for each of `claims`; all share a new id."""
    name = secrets.token_hex(4)
    return [Hold(api, namespace, claim, name, reason) for claim in claims]


async def run_with_holds(holds: Sequence[Hold], work: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Take `holds` on their claims, run `work` while renewing them, and release them afterwards.

    `work` is cancelled if a hold is lost.
    """
    taken: list[Hold] = []

    async def take_and_work() -> T:
        for hold in holds:
            await retry_while_unavailable(hold.take, HoldBusyError)
            taken.append(hold)
        return await work()

    async def renew_holds() -> None:
        while True:
            await asyncio.sleep(_RENEW_S)
            for hold in taken:
                await retry_while_unavailable(hold.renew)

    try:
        return await run_with_side_task(take_and_work(), renew_holds())
    finally:
        for hold in holds:
            try:
                await hold.release()
            except WherryError as error:
                if hold in taken:
                    print_status(f"the hold on PVC {hold.claim} stays for up to a minute: {error}")


async def stop_pods(holds: Sequence[Hold], timeout_s: float) -> None:
    """Delete the pods that use the claims of `holds`, and wait until the pods are gone."""
    deadline = monotonic() + timeout_s
    told = set[str]()
    while left := {
        name for hold in holds for name in await retry_while_unavailable(hold.stop_pods)
    }:
        for name in sorted(left - told):
            print_status(f"stopping pod {name}")
        told |= left
        if monotonic() > deadline:
            where = f"pod/{min(left)} -n {holds[0].namespace}"
            raise ConfigError(f"a pod has not stopped in {timeout_s:g} s: see `wherry why {where}`")
        await asyncio.sleep(POLL_S)


async def provision_and_bind(api: RestApi, namespace: str, name: str, node: str) -> None:
    """Provision a local-path volume for the unbound claim `name`, and wait until it is bound.

    The volume is created on `node`, which may be "" if only one node offers such volumes.
    """
    names = []
    with suppress(ForbiddenError):
        for raw in (await api.list(NODE)).items:
            meta = msgspec.json.decode(raw, type=Meta).metadata
            names += [meta.name] if local_path.DIRECTORY in meta.annotations else []
    if not node and len(names) == 1:
        node = names[0]
    if not node or (names and node not in names):
        choice = f" ({', '.join(names)})" if names else ""
        raise ConfigError(f"no pod has used PVC {name}: choose its node with --node{choice}")
    await provision(api, namespace, name, node)
    deadline = monotonic() + _PROVISION_S
    bound = False
    try:
        while not (bound := (await read_claim(api, namespace, name)).bound):
            if monotonic() > deadline:
                why = f"see `wherry why pvc/{name} -n {namespace}`"
                raise ConfigError(f"PVC {name} has no volume on node {node}: {why}")
            await asyncio.sleep(POLL_S)
    finally:
        if not bound:  # a mistyped node would keep every pod from the claim
            await provision(api, namespace, name, None)


async def import_folder(
    api: RestApi, namespace: str, claim: str, folder: Path, existing: str
) -> Done:
    """Copy `folder` into a bound PersistentVolumeClaim, and return the agent's result.

    `existing` says how to treat files in the claim: "" refuses to overwrite, "overwrite" overwrites
    those of the same name, and "replace" sets all aside.
    """
    if warning := export_folder.describe_lost_volume_root(folder):
        print_status(f"warning: {warning}")
    reader = TreeReader(folder, export_folder.read_volume_root(folder))
    query = {"claim": claim, "existing": existing}

    async def send_folder(channel: Channel) -> None:
        with file_thread() as thread:
            await channel.send_tree(reader, thread)
        await channel.send(Done(reader.tally))

    async with open_agent_channel(api, claims_path(namespace), action="import", **query) as channel:
        done = await run_with_side_task(channel.done(), send_folder(channel))
    warn_of_losses(reader.tally, done.tally)
    return done


def check_empty(folder: Path) -> None:
    """Raise `CopyError` unless a folder is missing or empty."""
    with file_thread():
        if folder.exists() and any(folder.iterdir()):
            raise CopyError(f"{folder} is not empty: name a new folder")


async def export_to_folder(api: RestApi, namespace: str, claim: str, folder: Path) -> TreeTotals:
    """Copy the files of a claim that no pod writes into a folder that is missing or empty."""
    tallies, _ = await export_to_folders(api, namespace, {claim: folder}, live=True)
    return tallies[0]


async def export_to_folders(
    api: RestApi, namespace: str, folders: Mapping[str, Path], *, live: bool
) -> tuple[list[TreeTotals], Done]:
    """Copy claims into their `folders`, which are missing or empty; unless `live`, at one moment.

    Return the totals of each, and the agent's last message, which tells whether it had the moment.
    """
    for folder in folders.values():
        check_empty(folder)
    tallies = []
    done = Done(has_more=True)
    async with open_agent_channel(
        api, claims_path(namespace), action="export", claim=[*folders], live="1" if live else ""
    ) as channel:
        for folder in folders.values():
            if not done.has_more:
                raise CopyError(
                    f"the export to {folder} is missing: the PVCs' node or a master runs an "
                    "earlier release, which exports one PVC at a time"
                )
            tally, done = await _receive_folder(channel, folder)
            tallies.append(tally)
    return tallies, done


async def _receive_folder(channel: Channel, folder: Path) -> tuple[TreeTotals, Done]:
    try:
        with file_thread() as thread:
            export_folder.make_private(folder)
            writer = TreeWriter(folder, keep_top=True)
            try:
                sent = await channel.receive_tree(writer.write, thread)
            finally:
                thread.submit(writer.close)
    except WherryError as error:
        raise CopyError(f"the export to {folder} is incomplete: {error}") from error
    if (root := writer.top_metadata) and not export_folder.save_volume_root(folder, root):
        print_status(
            f"warning: {folder} is private. Before you import it, give it the volume's owner "
            f"{root.uid}:{root.gid} and mode {root.mode:o}"
        )
    warn_of_losses(sent.tally, writer.tally)
    return writer.tally, sent
