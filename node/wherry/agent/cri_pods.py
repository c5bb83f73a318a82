"""Reads sandboxes and containers from the CRI, with as few calls as their states allow."""

from wherry.agent import cri_values as values
from wherry.agent.cri_calls import QUICK_TIMEOUT_S, pass_not_found, reply_of
from wherry.agent.runtime import (
    ContainerRecord,
    RuntimePod,
    RuntimeRefusedError,
    Sandbox,
    runtime_pod,
)
from wherry.agent.runtime_config import PodRef
from wherry.wire.cri import runtime_pb2 as pb
from wherry.wire.cri import runtime_pb2_grpc as rpc


class PodReader:
    """See the module."""

    def __init__(self, runtime: "rpc.RuntimeServiceAsyncStub") -> None:
        self._runtime = runtime
        # The status of what runs does not change until a list shows another state.
        self._networks: dict[str, pb.PodSandboxNetworkStatus] = {}
        self._running: dict[str, ContainerRecord] = {}

    async def read(self, labels: dict[str, str]) -> list[RuntimePod]:
        """Return the pods with these labels."""
        sandboxes = await reply_of(
            self._runtime.ListPodSandbox(
                pb.ListPodSandboxRequest(filter=pb.PodSandboxFilter(label_selector=labels)),
                timeout=QUICK_TIMEOUT_S,
            )
        )
        containers = await reply_of(
            self._runtime.ListContainers(
                pb.ListContainersRequest(filter=pb.ContainerFilter(label_selector=labels)),
                timeout=QUICK_TIMEOUT_S,
            )
        )
        if not labels:
            ids = {s.id for s in sandboxes.items} | {c.id for c in containers.containers}
            self._networks = {i: known for i, known in self._networks.items() if i in ids}
            self._running = {i: known for i, known in self._running.items() if i in ids}
        homes: dict[str, PodRef] = {}
        found: dict[str, tuple[PodRef, list[Sandbox], list[ContainerRecord]]] = {}
        for item in sandboxes.items:
            sandbox = await self._sandbox(item)
            entry = found.setdefault(sandbox.pod.uid, (sandbox.pod, [], []))
            entry[1].append(sandbox)
            homes[sandbox.id] = sandbox.pod
        for listed in containers.containers:
            pod = homes.get(listed.pod_sandbox_id) or values.pod_of_labels(listed.labels)
            record = await self._record(listed)
            if record is not None:
                found.setdefault(pod.uid, (pod, [], []))[2].append(record)
        return [runtime_pod(*entry) for entry in found.values()]

    async def _sandbox(self, item: pb.PodSandbox) -> Sandbox:
        if item.state == pb.SANDBOX_READY and item.id in self._networks:
            return values.sandbox(item, self._networks[item.id])
        network = pb.PodSandboxNetworkStatus()
        if item.state == pb.SANDBOX_READY:
            try:
                reply = await reply_of(
                    self._runtime.PodSandboxStatus(
                        pb.PodSandboxStatusRequest(pod_sandbox_id=item.id), timeout=QUICK_TIMEOUT_S
                    )
                )
                network = reply.status.network
                if network.ip:
                    self._networks[item.id] = network
            except RuntimeRefusedError as error:
                pass_not_found(error)  # removed since it was listed
        return values.sandbox(item, network)

    async def _record(self, listed: pb.Container) -> ContainerRecord | None:
        if listed.state == pb.CONTAINER_RUNNING and listed.id in self._running:
            return self._running[listed.id]
        try:
            reply = await reply_of(
                self._runtime.ContainerStatus(
                    pb.ContainerStatusRequest(container_id=listed.id), timeout=QUICK_TIMEOUT_S
                )
            )
        except RuntimeRefusedError as error:
            pass_not_found(error)
            return None
        record = values.record(reply.status, listed.pod_sandbox_id)
        if reply.status.state == pb.CONTAINER_RUNNING:
            self._running[listed.id] = record
        return record
