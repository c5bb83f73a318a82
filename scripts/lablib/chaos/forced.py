"""Pods are deleted by force and replaced at once, while their CSI driver fails.

The containers are the witnesses. They ignore SIGTERM, and five times a second each appends its
pod's uid to a file in its ReadWriteOncePod claim, and sends it to this process, which its
NetworkPolicy forbids. One more pod has no policy, and must be heard.
"""

import asyncio
import contextlib
import json
import shutil
import socket
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

from lablib.chaos import faulty_driver
from lablib.chaos.experiment import Experiment, aside
from lablib.chaos.faulty_driver import FaultyDriver
from lablib.chaos.verdict import judge_witnesses
from lablib.errors import LabError
from lablib.names import Role
from lablib.waiting import until

START_S: Final = 300.0
"""A successor may wait for a killed agent, a grace period, and the repetition of several calls."""
CLAIMS: Final = ("csi", "local")
"""The pods of these names have a claim; the successor of `plain` starts beside it."""
PODS: Final = (*CLAIMS, "plain")
_WITNESS: Final = """\
trap '' TERM; mkdir -p /data
while :; do echo $POD >>/data/log; echo $POD >/dev/udp/{0}/{1}; sleep 0.2; done"""


class ForcedDeletions(asyncio.DatagramProtocol):
    """The pods, and what they have left."""

    def __init__(self, experiment: Experiment, rng: Random) -> None:
        self._experiment = experiment
        self._rng = rng
        self._nodes = [host.name for host in experiment.layout.of(Role.NODE)]
        self._home = rng.choice(self._nodes)
        self._data = experiment.layout.data / experiment.namespace
        self._driver = FaultyDriver(experiment.layout, self._data, Random(rng.random()))  # noqa: S311
        self._script = ""
        self._started: dict[str, list[str]] = {name: [] for name in (*PODS, "free")}
        self._heard: set[str] = set()

    def datagram_received(self, data: bytes, addr: Any) -> None:  # noqa: ARG002
        """Note the sender's uid."""
        self._heard.add(data.decode(errors="replace").strip())

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Delete and replace pods while the block runs; then add to the verdict."""
        experiment = self._experiment
        here = (str(self._experiment.layout.root_address), 0)
        transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(
            lambda: self, here, family=socket.AF_INET
        )
        self._script = _WITNESS.format(*transport.get_extra_info("sockname"))
        logs = {"csi": self._driver.add_volume(experiment.namespace) / "log"}
        ended = asyncio.Event()
        with contextlib.closing(transport), self._driver.serving():
            try:
                await aside(self._create, *_objects(experiment.namespace, self._home))
                async with asyncio.TaskGroup() as tasks:
                    attacher = tasks.create_task(self._attach())
                    await self._start("free")
                    await aside(self._kubectl, "delete", "pod", "free", "--grace-period=1")
                    replacing = [tasks.create_task(self._replace(name, ended)) for name in PODS]
                    yield
                    ended.set()
                    await asyncio.wait(replacing)
                    attacher.cancel()
                logs["local"] = await aside(self._local_log)
                written = {name: path.read_text().split() for name, path in logs.items()}
                judge_witnesses(experiment.verdict, self._started, written, self._heard)
                failed = ", ".join(f"{n} {name}" for name, n in self._driver.failed.most_common())
                experiment.verdict.say(f"CSI calls that failed: {failed}")
            finally:
                await aside(self._remove)

    async def _attach(self) -> None:
        while True:
            await aside(self._driver.attach, self._experiment.kubectl)
            await asyncio.sleep(2)

    async def _replace(self, name: str, ended: asyncio.Event) -> None:
        await self._start(name)
        while len(self._started[name]) < 2 or not ended.is_set():
            await asyncio.sleep(self._rng.uniform(1, 10))
            await aside(self._kubectl, "delete", "pod", name, "--force", "--grace-period=0")
            await self._start(name)

    async def _start(self, name: str) -> None:
        """Make the pod, on a node of our choice so that no scheduler holds it back; wait until it
        runs.
        """
        node = self._home if name == "local" else self._rng.choice(self._nodes)
        self._started[name].append(await aside(self._create, _pod(name, node, self._script)))
        runs = partial(self._runs, name)
        await self._experiment.wait(runs, f"the start of {name}", timeout_s=START_S, interval_s=2)

    def _runs(self, name: str) -> bool:
        status = json.loads(self._kubectl("get", "pod", name, "-o", "json"))["status"]
        if status["phase"] != "Running":
            events = self._kubectl("get", "events", f"--field-selector=involvedObject.name={name}")
            raise LabError("\n".join(events.splitlines()[-5:]))
        return True

    def _local_log(self) -> Path:
        volume = self._kubectl("get", "pvc", "local", "-o", "jsonpath={.spec.volumeName}")
        return Path(self._kubectl("get", "pv", volume, "-o", "jsonpath={.spec.local.path}"), "log")

    def _remove(self) -> None:
        """Delete the objects; the driver must outlive the attachment."""
        self._driver.chance = 0
        volume = self._experiment.namespace
        self._kubectl("delete", "pod", "--ignore-not-found", *self._started, timeout_s=START_S)
        self._kubectl("delete", "pvc", "--ignore-not-found", *CLAIMS)

        def detached() -> bool:
            return volume not in self._kubectl("get", "volumeattachments")

        until(detached, "the detachment of the volume", timeout_s=START_S, interval_s=2)
        self._kubectl("delete", "--ignore-not-found", f"pv/{volume}")
        shutil.rmtree(self._data)

    def _create(self, *objects: Any) -> str:
        """Return the uids."""
        body = "\n".join(map(json.dumps, objects))
        return self._kubectl("create", "-f", "-", "-o", "jsonpath={.metadata.uid}", stdin=body)

    def _kubectl(self, *arguments: str, **options: Any) -> str:
        return self._experiment.kubectl("-n", self._experiment.namespace, *arguments, **options)


def _object(version: str, kind: str, name: str, **spec: Any) -> dict[str, Any]:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def _objects(volume: str, node: str) -> list[Any]:
    """Return the policy, the CSI volume, and the claims; the local-path volume lies on `node`."""
    size = {"storage": "1Mi"}
    modes = ["ReadWriteOncePod"]
    claim = partial(
        _object, "v1", "PersistentVolumeClaim", accessModes=modes, resources={"requests": size}
    )
    local = claim("local", storageClassName="local-path")
    local["metadata"]["annotations"] = {"volume.kubernetes.io/selected-node": node}
    source = {"driver": faulty_driver.NAME, "volumeHandle": volume}
    return [
        _object(
            "networking.k8s.io/v1",
            "NetworkPolicy",
            "no-egress",
            podSelector={"matchLabels": {"app": "isolated"}},
            policyTypes=["Egress"],
        ),
        _object("v1", "PersistentVolume", volume, accessModes=modes, capacity=size, csi=source),
        claim("csi", storageClassName="", volumeName=volume),
        local,
    ]


def _pod(name: str, node: str, script: str) -> Any:
    uid = {"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.uid"}}}
    container = {"name": "c", "image": "busybox:1", "command": ["bash", "-c", script], "env": [uid]}
    pod = _object(
        "v1", "Pod", name, nodeName=node, terminationGracePeriodSeconds=10, containers=[container]
    )
    pod["metadata"]["labels"] = {"app": "isolated" if name in PODS else name}
    if name in CLAIMS:
        container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
        pod["spec"]["volumes"] = [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]
    return pod
