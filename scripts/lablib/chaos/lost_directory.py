"""One master's store returns with an older copy of its directory, a restored one, and none."""

import asyncio
import shutil
import tempfile
from pathlib import Path

from lablib import components
from lablib.chaos import stores
from lablib.chaos.contract import Clause
from lablib.chaos.experiment import Experiment, aside
from lablib.chaos.scenarios import check_changes
from lablib.chaos.timeline import Kind
from lablib.layout import Layout
from lablib.names import Host, Role
from lablib.shell import run
from lablib.waiting import CLOCK
from wherry.machine.masters.cluster_file import ClusterFile


async def reset_master(experiment: Experiment) -> None:
    """Replace the directory of the leading store in each of the three ways."""
    layout = experiment.layout
    host = await stores.settled_leader(experiment)
    with tempfile.TemporaryDirectory(dir=layout.data) as scratch:
        copy = Path(scratch) / "copy"
        experiment.mark(Kind.FAULT, f"the store on {host.name} stops for a copy of its directory")
        async with stores.stopped(experiment, host) as directory:
            await aside(shutil.copytree, directory, copy)
        await experiment.sabotage_workloads()
        await _check_catch_up(experiment, host, "the older copy", copy)
        restored = await aside(_restore_snapshot, layout, host, Path(scratch))
        try:
            await _replace_directory(experiment, host, "a restored snapshot", restored)
            await _check_report(experiment, host)
            await check_changes(experiment, host)
        finally:
            empty = Path(tempfile.mkdtemp(dir=scratch))
            await _check_catch_up(experiment, host, "an empty directory", empty)


async def _replace_directory(experiment: Experiment, host: Host, what: str, new: Path) -> None:
    directory = stores.directory(experiment.layout, host)
    await experiment.kill(host, "store")
    await aside(shutil.rmtree, directory)
    await aside(new.rename, directory)
    experiment.mark(Kind.FAULT, f"{host.name} gets {what}")
    await experiment.start(host, "store")


async def _check_catch_up(experiment: Experiment, host: Host, what: str, new: Path) -> None:
    prefix = stores.writers_prefix(experiment)
    local_read = ("get", prefix, "--prefix", "--keys-only", "--consistency=s")
    async with experiment.checking(Clause.CATCH_UP, host):
        await _replace_directory(experiment, host, what, new)
        began_s = CLOCK.monotonic()
        keys = {prefix + name for name in experiment.ledger.created}
        await experiment.wait(
            lambda: keys <= set(stores.etcdctl(experiment.layout, host, *local_read).split()),
            f"{host.name} catching up from {what}",
            timeout_s=experiment.timeout_s,
        )
        took_s = CLOCK.monotonic() - began_s
        await _wait_for_api_server(experiment, host)
        experiment.mark(Kind.RECOVERY, f"{host.name} has caught up")
        measured = f"from {what}: {host.name} had all {len(keys)} objects after {took_s:.1f} s"
        experiment.verdict.record(Clause.CATCH_UP, measured)
    await stores.wait_until_ready(experiment, host)


async def _wait_for_api_server(experiment: Experiment, host: Host) -> None:
    """The API server has kept running, and must not go on serving what its old store had."""
    kubectl = experiment.kubectl_of(host)
    written = {f"configmap/{name}" for name in experiment.ledger.created}
    await experiment.wait(
        lambda: written <= set(kubectl("get", "configmaps", "-o=name").split()),
        f"the API server of {host.name} listing every object",
        timeout_s=experiment.timeout_s,
        interval_s=1,
    )


async def _check_report(experiment: Experiment, host: Host) -> None:
    layout = experiment.layout
    finding = f"{host.name} ({experiment.layout.address(host)}) runs another cluster"
    others = [each for each in layout.of(Role.MASTER) if each != host]
    async with experiment.checking(Clause.REPORT, host):
        await experiment.wait(
            lambda: all(finding in _status_of_masters(layout, each) for each in others),
            f"a report about {host.name}",
            timeout_s=experiment.timeout_s,
            interval_s=1,
        )
        experiment.verdict.record(Clause.REPORT, f'{len(others)} masters say "{finding}"')


def _status_of_masters(layout: Layout, host: Host) -> str:
    """Return what `wherry status` says about the masters; the command itself needs `wherry up`."""
    from wherry.machine.status import masters, probes  # they would slow every command of the lab

    machine = components.machine(layout, host)
    cluster = ClusterFile(machine.masters)
    found, cluster_id = asyncio.run(probes.probe_masters(machine.directory, host.name, cluster))
    here = masters.LocalMaster(
        directory=str(machine.directory), name=host.name, cluster_id=cluster_id
    )
    return "\n".join(row.text for row in masters.master_rows(found, here))


def _restore_snapshot(layout: Layout, host: Host, scratch: Path) -> Path:
    """Save a snapshot, and restore it as the directory of `host` in a new cluster."""
    file = str(scratch / "now.snap")
    machine = scratch / "restored"
    stores.etcdctl(layout, host, "snapshot", "save", file)
    restore = (components.PYTHON, "-m", "wherry.cli", "restore", file, "--yes")
    run(
        [
            *restore,
            f"--data-dir={machine}",
            f"--name={host.name}",
            f"--address={layout.address(host)}",
        ]
    )
    return machine / "store"
