"""`wherry store SUBCOMMAND`: the operator's commands."""

import asyncio
import sys
from pathlib import Path
from random import SystemRandom
from typing import Annotated, Any

import click
import orjson

from wherry.process.flags import Command, Directory, File, Flag, Group, Output
from wherry.process.text_table import format_grid
from wherry.store.members.command import member
from wherry.store.rpc.framed_connections import SocketNetwork
from wherry.store.tools import snapshot_file
from wherry.store.tools.flags import SOCKET, Socket, WriteOut
from wherry.store.tools.inspection import Inspection, inspect, load_snapshot
from wherry.store.tools.read_only_directory import ReadOnlyDirectory, in_use
from wherry.store.tools.recover_command import recover_command
from wherry.store.tools.rejoin_command import rejoin_command
from wherry.store.tools.wal_dump import describe_members, describe_segment, usage_by_prefix


@click.command(cls=Command)
def verify(directory: Directory) -> None:
    """Check the log and the snapshots in the store's data DIRECTORY, and report any damage.

    Nothing is changed. Exit code 0: a member can start from DIRECTORY; 1: there is damage.
    """
    _warn_if_in_use(directory)
    found = inspect(directory)
    for each in found.files:
        click.echo(
            f"{'DAMAGED' if each.damage else 'good':8} {each.name}: {each.good or 'nothing'}"
        )
    for line in _inspection_summary(found):
        click.echo(line)
    for why in found.damage:
        click.echo(f"damage: {why}", err=True)
    sys.exit(1 if found.damage else 0)


def _inspection_summary(found: Inspection) -> list[str]:
    lines = []
    if found.meta is not None:
        lines.append(f"member {found.meta.member} of cluster {found.meta.cluster}")
    if found.wal is not None:
        wal = found.wal
        held = f"{wal.entries[0][1]} to {wal.entries[-1][1]}" if wal.entries else "none"
        lines.append(
            f"log: entries {held}; term {wal.term}, vote for {wal.vote or 'nobody'}, known to be "
            f"committed to {wal.commit}; {'a new disk' if wal.fresh else 'a voter'}"
        )
    if found.newest is not None:
        lines.append(f"newest good snapshot: {found.newest.name}")
    return lines


def _warn_if_in_use(directory: Path) -> None:
    if in_use(directory):
        click.echo(
            "note: a store is running on this directory; its newest record may be half written",
            err=True,
        )


@click.command(cls=Command)
def dump(
    *,
    directory: Directory,
    entries: Annotated[str, "Only these entries of the log.", Flag(metavar="FROM[:TO]")] = "",
    output: Output = "text",
) -> None:
    """Print every log record and every snapshot in the store's data DIRECTORY in readable form.

    With -o json, print one JSON object per line.
    """
    first, last = _parse_index_range(entries)
    _warn_if_in_use(directory)
    disk = ReadOnlyDirectory(directory)
    for name in disk.file_names():
        if name.endswith(".wal"):
            for line in describe_segment(name, disk.read(name)):
                if not entries or max(first, 1) <= line.index <= last:
                    click.echo(orjson.dumps(line.json()) if output == "json" else str(line))
        elif name.endswith(".snap") and not entries:
            _dump_snapshot(disk, name, output)


def _dump_snapshot(disk: ReadOnlyDirectory, name: str, output: str) -> None:
    header, state = load_snapshot(disk, name)
    found = usage_by_prefix(state)
    if output == "json":
        about = {
            "file": name,
            "kind": "SNAPSHOT",
            "index": header.index,
            "term": header.term,
            "cluster": header.cluster,
            "revision": state.revision,
            "compactRevision": state.compact_revision,
            "leases": len(state.leases),
            "prefixes": {one.prefix: {"keys": one.keys, "bytes": one.bytes} for one in found},
        }
        click.echo(orjson.dumps(about))
        return
    click.echo(
        f"{name}: entry {header.index} of term {header.term}, cluster {header.cluster}, "
        f"revision {state.revision}, compacted to {state.compact_revision}, "
        f"{len(state.leases)} leases"
    )
    if header.members:
        click.echo(f"    members {describe_members(header.members)}")
    for one in found:
        click.echo(f"    {one.keys:8} keys {one.bytes:12} bytes  {one.prefix}")


def _parse_index_range(text: str) -> tuple[int, int]:
    first, separator, last = text.partition(":")
    try:
        return (int(first or 0), int(last or sys.maxsize) if separator else int(first or 0))
    except ValueError as error:
        raise click.BadParameter(f"--entries {text}: expected FROM or FROM:TO") from error


@click.group(cls=Group)
def snapshot() -> None:
    """Save, inspect and restore snapshots of the store."""


@snapshot.command()
def save(*, file: File, socket: Socket = SOCKET) -> None:
    """Save a snapshot of a running member to FILE; the member keeps serving requests."""

    async def main() -> None:
        endpoint = f"unix://{socket}"
        network = SocketNetwork()
        is_current = await snapshot_file.is_current(endpoint, network, SystemRandom())
        await snapshot_file.save(file, snapshot_file.fetch_snapshot(endpoint, network))
        if not is_current:  # only now: a member that cannot be reached has not lost its quorum
            click.echo(
                "warning: there is no quorum: the snapshot holds what this member has applied, "
                "and may lack what others acknowledged",
                err=True,
            )

    asyncio.run(main())
    click.echo(f"Snapshot saved at {file}")


@snapshot.command()
def status(*, file: File, write_out: WriteOut = "simple") -> None:
    """Print a summary of a snapshot file, as `etcdctl snapshot status` does."""
    found = snapshot_file.status(file)
    if write_out == "json":
        about = {
            "hash": int(found.hash, 16),
            "revision": found.revision,
            "totalKey": found.total_key,
            "totalSize": found.total_size,
            "index": found.index,
            "term": found.term,
            "cluster": found.cluster,
        }
        click.echo(orjson.dumps(about))
        return
    row = [found.hash, str(found.revision), str(found.total_key), _format_size(found.total_size)]
    if write_out == "simple":
        click.echo(", ".join(row))
    else:
        head = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE"]
        click.echo(format_grid(head, [row], align_head=str.rjust))


def _format_size(count: int) -> str:
    size = float(count)
    for unit in ("B", "kB", "MB"):
        if size < 1000:
            return f"{size:.{0 if unit == 'B' else 1}f} {unit}"
        size /= 1000
    return f"{size:.1f} GB"


class StoreCommand(click.Group):
    """`wherry store`: a member of the store runs when no subcommand is named."""

    def __init__(self, **kwargs: Any) -> None:
        commands = (verify, dump, snapshot, recover_command, rejoin_command, member)
        super().__init__(**kwargs, commands=commands, invoke_without_command=True)
