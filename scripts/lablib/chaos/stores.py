"""What scenarios do to the stores: find the leader, restart a member, list its keys."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final

from lablib import bringup
from lablib.chaos.experiment import Experiment, aside
from lablib.etcdctl import endpoint_status, etcdctl_command, leader
from lablib.layout import Layout
from lablib.names import Host, Role
from lablib.shell import run

SETTLED_S: Final = 90.0


def directory(layout: Layout, host: Host) -> Path:
    return layout.data_of(host) / "store"


def etcdctl(layout: Layout, host: Host, *arguments: str) -> str:
    """Run etcdctl against one master's store."""
    command = etcdctl_command(layout, arguments, [host])
    return run(command, env={"ETCDCTL_API": "3", "PATH": "/usr/bin:/bin"})


def writers_prefix(experiment: Experiment) -> str:
    return f"/registry/configmaps/{experiment.namespace}/"


async def settled_leader(experiment: Experiment) -> Host:
    """Return the leader once every store answers and follows one, so that a kill leaves a
    quorum.
    """
    layout = experiment.layout

    def settled() -> Host | None:
        stores = [endpoint_status(layout, host) for host in layout.of(Role.MASTER)]
        if any(status is None or not status.get("leader") for status in stores):
            return None
        return leader(layout)

    return await experiment.wait(settled, "all stores answering", timeout_s=SETTLED_S)


async def wait_until_ready(experiment: Experiment, host: Host) -> None:
    ready = partial(bringup.ready, experiment.layout, host, "store")
    await experiment.wait(ready, f"the store on {host.name} being ready", timeout_s=SETTLED_S)


@asynccontextmanager
async def stopped(
    experiment: Experiment, host: Host, *flags: str, wrapper: Sequence[str] = ()
) -> AsyncIterator[Path]:
    """Stop a store and yield its directory; then start it with `flags`, and wait until it is
    ready.
    """
    layout = experiment.layout
    processes = experiment.processes
    if processes.state(host, "store")[0] is not None:
        await aside(processes.stop, host, "store")
    try:
        yield directory(layout, host)
    finally:
        await aside(bringup.launch, layout, processes, [host], "store", flags, wrapper)
    await wait_until_ready(experiment, host)


async def set_quota(experiment: Experiment, quota_bytes: int) -> None:
    """Restart the stores in turn with that quota; 0 is the default."""
    for host in experiment.layout.of(Role.MASTER):
        async with stopped(experiment, host, f"--quota-backend-bytes={quota_bytes}"):
            pass
