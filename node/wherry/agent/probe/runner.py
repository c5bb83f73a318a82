# ruff: noqa: ARG002, FBT003 - arguments are the protocol's; ProbeResult(False, why) reads well
"""Runs single probes: exec, HTTP, TCP and gRPC, with the kubelet's messages."""

import asyncio
from typing import Final, Protocol

import grpc
import grpc.aio
import msgspec
from grpc_health.v1 import health_pb2, health_pb2_grpc

from wherry.agent.probe.http import host_port, http_get
from wherry.agent.probe.results import ProbeResult, port_number
from wherry.agent.runtime.hollow.life import READY_AFTER, seconds
from wherry.agent.runtime.interface import ContainerRecord, Runtime, RuntimeRefusedError
from wherry.agent.spec.environment import expand
from wherry.agent.spec.lifecycle_views import HttpGetAction, Probe
from wherry.agent.spec.views import Container, Pod
from wherry.api.clock import Clock
from wherry.api.dialing import dial_failure
from wherry.api.errors import UnavailableError

MOST_OUTPUT: Final = 10 * 1024


class ProbeRunner(Protocol):
    """Runs one probe once."""

    async def run(
        self, pod: Pod, container: Container, record: ContainerRecord, probe: Probe, pod_ip: str
    ) -> ProbeResult:
        """Return the answer; never raises for an unhealthy container."""
        ...

    def adapt(self, pod: Pod) -> Pod:
        """Return the pod with the probes that are to be run."""
        ...


class HollowProbeRunner:
    """Every probe passes, a readiness probe only some time after the start, where annotated."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    async def run(
        self, pod: Pod, container: Container, record: ContainerRecord, probe: Probe, pod_ip: str
    ) -> ProbeResult:
        """Compare the container's age with its pod's annotation."""
        try:
            after_s = seconds(pod.metadata.annotations, READY_AFTER)
        except RuntimeRefusedError as error:
            return ProbeResult(False, str(error))
        if probe is not container.readiness_probe:
            return ProbeResult(success=True)
        ready = (
            abs(self._clock.now() - record.started_at) >= after_s
        )  # also if the clock was set back
        return ProbeResult(ready, "" if ready else "hollow container is not ready yet")

    def adapt(self, pod: Pod) -> Pod:
        """Give a pod that is to be ready late a readiness probe, and quicken the one it has."""
        if READY_AFTER not in pod.metadata.annotations:
            return pod
        probe = Probe(period_seconds=1)
        containers = [
            msgspec.structs.replace(c, readiness_probe=probe) for c in pod.spec.containers
        ]
        spec = msgspec.structs.replace(pod.spec, containers=containers)
        return msgspec.structs.replace(pod, spec=spec)


class LinuxProbeRunner:
    """Real probes; the node can reach its pods' addresses."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime

    async def run(
        self, pod: Pod, container: Container, record: ContainerRecord, probe: Probe, pod_ip: str
    ) -> ProbeResult:
        """Run the probe's action within its timeout."""
        timeout_s = float(probe.timeout_seconds)
        if probe.exec is not None:
            # As under the kubelet, values count as written: one from `valueFrom` is empty.
            written = {variable.name: variable.value for variable in container.env}
            command = [expand(word, written) for word in probe.exec.command]
            return await self._exec(record, command, timeout_s)
        if not pod_ip:  # an empty host would be the node itself
            return ProbeResult(None, "the pod has no address")
        if probe.grpc is not None:
            return await _grpc_check(
                host_port(pod_ip, probe.grpc.port), probe.grpc.service, timeout_s
            )
        action = probe.http_get or probe.tcp_socket
        named = action.port if action is not None else ""
        port = port_number(named, container)
        if action is None or port is None:
            return ProbeResult(None, f"couldn't find port: {named}")
        host = action.host or pod_ip
        if isinstance(action, HttpGetAction):
            return await _http_check(action, host, port, timeout_s)
        return await _tcp_check(host, port, timeout_s)

    def adapt(self, pod: Pod) -> Pod:
        """Return the pod as it is."""
        return pod

    async def _exec(
        self, record: ContainerRecord, command: list[str], timeout_s: float
    ) -> ProbeResult:
        try:
            result = await self._runtime.exec_sync(record.id, command, timeout_s)
        except RuntimeRefusedError as error:
            if error.code == "DeadlineExceeded":
                text = " ".join(command)
                return ProbeResult(
                    False, f'command timed out: "{text}" timed out after {timeout_s:g}s'
                )
            return ProbeResult(None, str(error))
        except UnavailableError as error:
            return ProbeResult(None, str(error))
        if result.exit_code == 0:
            return ProbeResult(success=True)
        output = (result.stdout + result.stderr)[:MOST_OUTPUT]
        return ProbeResult(False, output.decode(errors="replace"))


async def _tcp_check(host: str, port: int, timeout_s: float) -> ProbeResult:
    try:
        async with asyncio.timeout(timeout_s):
            _, writer = await asyncio.open_connection(host, port)
    except OSError as error:
        return ProbeResult(False, f"dial tcp {host_port(host, port)}: {dial_failure(error)}")
    except ValueError:  # a name that DNS cannot carry
        return ProbeResult(False, f"dial tcp: lookup {host}: no such host")
    writer.close()
    return ProbeResult(success=True)


async def _http_check(action: HttpGetAction, host: str, port: int, timeout_s: float) -> ProbeResult:
    try:
        status = await http_get(action, host, port, timeout_s, "probe")
    except UnavailableError as error:
        return ProbeResult(False, str(error))
    if 200 <= status < 400:
        return ProbeResult(True, "Probe terminated redirects" if status >= 300 else "")
    return ProbeResult(False, f"HTTP probe failed with statuscode: {status}")


async def _grpc_check(address: str, service: str, timeout_s: float) -> ProbeResult:
    # The node's HTTP proxy, which is there for image pulls, does not reach pods.
    options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
    try:
        async with grpc.aio.insecure_channel(address, options) as channel:
            stub = health_pb2_grpc.HealthStub(channel)
            reply = await stub.Check(
                health_pb2.HealthCheckRequest(service=service), timeout=timeout_s
            )
    except grpc.aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.UNIMPLEMENTED:
            return ProbeResult(False, "this server does not implement the grpc health protocol")
        return ProbeResult(False, f'failed to connect service "{address}": {error.details()}')
    if reply.status == health_pb2.HealthCheckResponse.SERVING:
        return ProbeResult(success=True)
    names = {number: name for name, number in reply.ServingStatus.items()}
    return ProbeResult(
        False, f'service unhealthy (responded with "{names.get(reply.status, reply.status)}")'
    )
