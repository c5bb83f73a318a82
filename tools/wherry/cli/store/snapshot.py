"""`wherry store snapshot`: saves and inspects snapshots of the store."""

import asyncio
from random import SystemRandom

import click
import orjson

from wherry.cli.store.flags import RunningStoreFlags, WriteOut
from wherry.process.flags import File, Group
from wherry.process.text_table import format_grid
from wherry.store.rpc.framed_connections import SocketNetwork
from wherry.store.tools import snapshot_file


@click.group(cls=Group)
def snapshot() -> None:
    """Save and inspect snapshots of the store; 'wherry restore' restores one."""


@snapshot.command()
def save(*, file: File, store: RunningStoreFlags) -> None:
    """Save a snapshot of a running member to FILE; the member keeps serving requests."""
    # Late: a member of the store has no use for it.
    from wherry.machine.recovery.file import refuse_to_replace_recovery_file

    refuse_to_replace_recovery_file(file)
    endpoint = store.endpoint()

    async def main() -> None:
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
def status(*, file: File, write_out: WriteOut = "text") -> None:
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
    if write_out == "table":
        head = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE"]
        click.echo(format_grid(head, [row], align_head=str.rjust))
    else:
        click.echo(", ".join(row))


def _format_size(count: int) -> str:
    """Format bytes as etcdctl does."""
    size = float(count)
    for unit in ("B", "kB", "MB"):
        if size < 1000:
            return f"{size:.{0 if unit == 'B' else 1}f} {unit}"
        size /= 1000
    return f"{size:.1f} GB"
