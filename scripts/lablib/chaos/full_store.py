"""The stores run out of quota or of disk space: essential requests go on, and the others resume."""

import base64
import re
import secrets
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any, Final

from lablib.chaos import stores
from lablib.chaos.contract import Clause
from lablib.chaos.experiment import PATIENCE_S, Experiment, aside
from lablib.chaos.rest import Connection, NoAnswerError, Response
from lablib.chaos.timeline import Kind
from lablib.chaos.verdict import Fault
from lablib.chaos.writers import MERGE_PATCH, tls
from lablib.errors import LabError
from lablib.etcdctl import endpoint_status
from lablib.layout import APISERVER_PORT
from lablib.names import Role
from lablib.shell import run
from lablib.waiting import CLOCK

MIB: Final = 1 << 20
DISK_BYTES: Final = 2048 * MIB
"""The bound of each tmpfs; only what the store uses takes memory."""
MakeRoom = Callable[[], Awaitable[object]]


async def fill_store(experiment: Experiment, *, disk: bool) -> None:
    """Leave the stores no room, try what must go on, and make room again."""
    master = experiment.layout.of(Role.MASTER)[0]
    node = experiment.layout.of(Role.NODE)[0].name
    maps = f"/api/v1/namespaces/{experiment.namespace}/configmaps"
    await _expect_success(experiment, "POST", maps, {"metadata": {"name": "spare"}})
    before = (await _expect_success(experiment, "GET", f"/api/v1/nodes/{node}")).json()
    # A full store accepts any update that shrinks an object, so this one grows it.
    status = {"status": {"nodeInfo": {"osImage": before["status"]["nodeInfo"]["osImage"] + "+"}}}
    requests: dict[Clause, tuple[str, str, Any]] = {
        Clause.READS: ("GET", f"{maps}/spare", None),
        Clause.DELETIONS: ("DELETE", f"{maps}/spare", None),
        Clause.NODE_STATUS: ("PATCH", f"/api/v1/nodes/{node}/status", status),
    }
    async with (_full_disks if disk else _exceeded_quota)(experiment) as make_room:
        refused = partial(_refuses_writes, experiment)
        await experiment.wait(refused, "the refusal of writes", timeout_s=PATIENCE_S)
        experiment.mark(Kind.FAULT, "the API server refuses a new ConfigMap")
        async with experiment.checking(Clause.LEASES, master):
            await _check_lease(experiment, node)
        for clause, (method, path, body) in requests.items():
            async with experiment.checking(clause, master):
                answer = await _expect_success(experiment, method, path, body)
                experiment.verdict.record(clause, f"{method} {path}: {answer.status}")
        await stores.settled_leader(experiment)
        if not await aside(refused):
            raise LabError("the store did not stay full: nothing was tested")
        async with experiment.checking(Clause.ROOM, master):
            began_s = CLOCK.monotonic()
            experiment.mark(Kind.RECOVERY, "making room")
            await make_room()
            await experiment.wait(
                lambda: not _create_config_map(experiment),
                "a write",
                timeout_s=experiment.timeout_s,
            )
            took_s = await experiment.resumption(Fault(began_s, began_s))
            experiment.verdict.record(Clause.ROOM, f"writes resumed after {took_s:.1f} s")
    original = {"status": {"nodeInfo": before["status"]["nodeInfo"]}}
    await _expect_success(experiment, "PATCH", f"/api/v1/nodes/{node}/status", original)


async def _check_lease(experiment: Experiment, node: str) -> None:
    ask = ("get", "lease", node, "-n", "kube-node-lease", "-o=jsonpath={.spec.renewTime}")
    before = await aside(experiment.kubectl, *ask)
    began_s = CLOCK.monotonic()
    await experiment.wait(
        lambda: experiment.kubectl(*ask) != before,
        f"a renewal by {node}",
        timeout_s=experiment.timeout_s,
        interval_s=1,
    )
    took_s = CLOCK.monotonic() - began_s
    experiment.verdict.record(Clause.LEASES, f"{node} renewed its Lease after {took_s:.0f} s")


def _create_config_map(experiment: Experiment) -> str:
    """Try an ordinary write; return its error, or ""."""
    done = experiment.namespaced().attempt("create", "configmap", f"p-{secrets.token_hex(4)}")
    return done.stderr if done.returncode else ""


def _refuses_writes(experiment: Experiment) -> bool:
    return bool(re.search("space exceeded|quota|disk", _create_config_map(experiment)))


async def _expect_success(
    experiment: Experiment, method: str, path: str, body: Any = None
) -> Response:
    """Send one request to the first master.

    Raises:
        LabError: it was refused, or got no answer.
    """
    layout = experiment.layout
    address = str(layout.address(layout.of(Role.MASTER)[0]))
    content_type = MERGE_PATCH if method == "PATCH" else "application/json"
    with closing(Connection(address, APISERVER_PORT, tls(layout), experiment.timeout_s)) as server:
        try:
            answer = await server.request(method, path, body, content_type)
        except NoAnswerError as error:
            raise LabError(f"{method} {path}: no answer from {error}") from error
    if answer.status >= 300:
        raise LabError(f"{method} {path}: {answer.status} {answer.json().get('message')}")
    return answer


@asynccontextmanager
async def _exceeded_quota(experiment: Experiment) -> AsyncIterator[MakeRoom]:
    """Write Secrets that alone exceed the new quota, so that no compaction ends the shortage."""
    size = partial(endpoint_status, experiment.layout, await stores.settled_leader(experiment))
    status = await experiment.wait(size, "the store's status", timeout_s=PATIENCE_S)
    quota_mib = status["dbSize"] // MIB + 6
    path = f"/api/v1/namespaces/{experiment.namespace}/secrets"
    for number in range(quota_mib + 1):
        data = base64.b64encode(secrets.token_bytes(MIB * 3 // 4)).decode()
        secret = {"metadata": {"name": f"ballast-{number}"}, "data": {"ballast": data}}
        await _expect_success(experiment, "POST", path, secret)
    try:
        experiment.mark(Kind.FAULT, f"the stores restart with a quota of {quota_mib} MiB")
        await stores.set_quota(experiment, quota_mib * MIB)
        yield partial(_expect_success, experiment, "DELETE", path)
    finally:
        experiment.mark(Kind.RECOVERY, "the stores restart with their usual quota")
        await stores.set_quota(experiment, 0)


@asynccontextmanager
async def _full_disks(experiment: Experiment) -> AsyncIterator[MakeRoom]:
    """Move each store to a tmpfs, and shrink that; the machine's own disk is never filled."""
    masters = experiment.layout.of(Role.MASTER)
    directories = [stores.directory(experiment.layout, host) for host in masters]

    def leave_free(free_bytes: int) -> None:
        for each in filter(Path.is_mount, directories):
            size = shutil.disk_usage(each).used + free_bytes
            run(["mount", "-o", f"remount,size={size}", str(each)])

    try:
        experiment.mark(Kind.FAULT, "the stores restart on small disks")
        for host in masters:
            async with stores.stopped(experiment, host) as directory:
                mount = ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs"]
                await aside(_change_disk, directory, mount)
        await aside(leave_free, MIB)
        experiment.mark(Kind.FAULT, "every master's disk has 1 MiB left")
        yield partial(aside, leave_free, DISK_BYTES)
    finally:
        experiment.mark(Kind.RECOVERY, "the stores restart on their usual disks")
        await aside(leave_free, DISK_BYTES)
        for host in masters:
            async with stores.stopped(experiment, host) as directory:
                if directory.is_mount():
                    await aside(_change_disk, directory, ["umount"])


def _change_disk(directory: Path, command: list[str]) -> None:
    """Mount or unmount at `directory`, and keep its files."""
    parked = directory.with_suffix(".moving")
    parked.mkdir()
    for file in directory.iterdir():
        shutil.move(file, parked)
    try:
        run([*command, str(directory)])
    finally:
        for file in parked.iterdir():
            shutil.move(file, directory)
        parked.rmdir()
