"""Reads sandboxes and containers from the CRI, with as few calls as their states allow."""

from collections.abc import Sequence

import orjson

from wherry.agent.runtime.config import PodRef
from wherry.agent.runtime.cri import values as values
from wherry.agent.runtime.cri.grpc_errors import (
    QUICK_TIMEOUT_S,
    await_reply,
    raise_unless_not_found,
)
from wherry.agent.runtime.interface import (
    ContainerRecord,
    RuntimePod,
    RuntimeRefusedError,
    Sandbox,
    runtime_pod,
)
from wherry.wire.cri import runtime_pb2 as pb
from wherry.wire.cri import runtime_pb2_grpc as rpc


class PodReader:
    """Lists pods, and caches the statuses of ready sandboxes and running containers."""

    def __init__(self, runtime: "rpc.RuntimeServiceAsyncStub") -> None:
        self._runtime = runtime
        # A cached status stays valid until a list shows another state.
        self._networks: dict[str, pb.PodSandboxNetworkStatus] = {}
        self._running: dict[str, ContainerRecord] = {}
        self._namespaces: dict[str, str] = {}

    async def read(self, labels: dict[str, str]) -> list[RuntimePod]:
        """Return the runtime's pods whose sandboxes and containers have these CRI `labels`."""
        sandboxes = await await_reply(
            self._runtime.ListPodSandbox(
                pb.ListPodSandboxRequest(filter=pb.PodSandboxFilter(label_selector=labels)),
                timeout=QUICK_TIMEOUT_S,
            )
        )
        containers = await await_reply(
            self._runtime.ListContainers(
                pb.ListContainersRequest(filter=pb.ContainerFilter(label_selector=labels)),
                timeout=QUICK_TIMEOUT_S,
            )
        )
        if not labels:
            ids = {s.id for s in sandboxes.items} | {c.id for c in containers.containers}
            self._networks = {i: known for i, known in self._networks.items() if i in ids}
            self._namespaces = {i: known for i, known in self._namespaces.items() if i in ids}
            self._running = {i: known for i, known in self._running.items() if i in ids}
        homes: dict[str, PodRef] = {}
        found: dict[str, tuple[PodRef, list[Sandbox], list[ContainerRecord]]] = {}
        for item in sandboxes.items:
            sandbox = await self._read_sandbox(item)
            entry = found.setdefault(sandbox.pod.uid, (sandbox.pod, [], []))
            entry[1].append(sandbox)
            homes[sandbox.id] = sandbox.pod
        for listed in containers.containers:
            pod = homes.get(listed.pod_sandbox_id) or values.pod_of_labels(listed.labels)
            record = await self._read_container(listed)
            if record is not None:
                found.setdefault(pod.uid, (pod, [], []))[2].append(record)
        return [runtime_pod(*entry) for entry in found.values()]

    async def read_created(self, known: RuntimePod, made: Sequence[str]) -> RuntimePod:
        """Return `known` with the new sandbox or containers in `made`, reading only those."""
        sandboxes = list(known.sandboxes)
        containers = list(known.containers)
        for new in made:
            if known.sandbox is None:
                if (status := (await self._sandbox_status(new)).status).id:
                    sandboxes.append(values.to_sandbox(status, status.network))
            elif found := await self._read_container(
                pb.Container(id=new, pod_sandbox_id=known.sandbox.id)
            ):
                containers.append(found)
        return runtime_pod(known.pod, sandboxes, containers)

    async def sandbox_ids(self) -> set[str]:
        """Return the ids of all sandboxes, also of those that belong to no pod."""
        call = self._runtime.ListPodSandbox(pb.ListPodSandboxRequest(), timeout=QUICK_TIMEOUT_S)
        return {item.id for item in (await await_reply(call)).items}

    async def sandbox_infos(self) -> list[str]:
        """Return the JSON `info` of each sandbox's verbose CRI status."""
        call = self._runtime.ListPodSandbox(pb.ListPodSandboxRequest(), timeout=QUICK_TIMEOUT_S)
        return [
            text
            for item in (await await_reply(call)).items
            for text in (await self._sandbox_status(item.id, verbose=True)).info.values()
        ]

    async def network_namespace(self, sandbox_id: str) -> str:
        """Return the path of a sandbox's network namespace, from containerd's OCI spec.

        The CRI has no field for it.
        """
        if sandbox_id not in self._namespaces:
            info = (await self._sandbox_status(sandbox_id, verbose=True)).info.get("info", "{}")
            spec = orjson.loads(info).get("runtimeSpec") or {}
            found = spec.get("linux", {}).get("namespaces", ())
            path = next((each.get("path") for each in found if each["type"] == "network"), "")
            if not path:
                raise RuntimeRefusedError("NotFound", "the sandbox has no network namespace")
            self._namespaces[sandbox_id] = path
        return self._namespaces[sandbox_id]

    async def _read_sandbox(self, item: pb.PodSandbox) -> Sandbox:
        if item.state != pb.SANDBOX_READY:
            return values.to_sandbox(item, pb.PodSandboxNetworkStatus())
        if item.id in self._networks:
            return values.to_sandbox(item, self._networks[item.id])
        return values.to_sandbox(item, (await self._sandbox_status(item.id)).status.network)

    async def _sandbox_status(
        self, sandbox_id: str, *, verbose: bool = False
    ) -> pb.PodSandboxStatusResponse:
        """Return a sandbox's CRI status; an empty response if the sandbox was removed."""
        request = pb.PodSandboxStatusRequest(pod_sandbox_id=sandbox_id, verbose=verbose)
        try:
            reply = await await_reply(
                self._runtime.PodSandboxStatus(request, timeout=QUICK_TIMEOUT_S)
            )
        except RuntimeRefusedError as error:
            raise_unless_not_found(error)
            return pb.PodSandboxStatusResponse()
        if reply.status.network.ip:
            self._networks.setdefault(sandbox_id, reply.status.network)
        return reply

    async def _read_container(self, listed: pb.Container) -> ContainerRecord | None:
        if listed.state == pb.CONTAINER_RUNNING and listed.id in self._running:
            return self._running[listed.id]
        try:
            reply = await await_reply(
                self._runtime.ContainerStatus(
                    pb.ContainerStatusRequest(container_id=listed.id), timeout=QUICK_TIMEOUT_S
                )
            )
        except RuntimeRefusedError as error:
            raise_unless_not_found(error)
            return None
        record = values.to_container_record(reply.status, listed.pod_sandbox_id)
        if reply.status.state == pb.CONTAINER_RUNNING:
            self._running[listed.id] = record
        return record
