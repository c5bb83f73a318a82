"""The node's part in the service mesh: a pod's redirect rules, and its sidecar's configuration.

The relay (`wherry.xds.relay`) gets the configuration from Pilot, keeps it on disk, and serves it
on a socket for each pod. It is imported when the node has its first pod with a sidecar.
"""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Final

import grpc

from wherry.agent.plugins import sidecar_iptables
from wherry.agent.plugins.interface import ContainerEdits, PodPlugin, StartError
from wherry.agent.runtime.config import Mount, PodRef
from wherry.agent.runtime.interface import Runtime, Sandbox
from wherry.agent.spec.environment import ContainerConfigError
from wherry.agent.spec.views import Container, Pod
from wherry.api import mesh
from wherry.api.errors import WherryError
from wherry.client.credentials import read_pem
from wherry.client.endpoints import expand
from wherry.host.subprocess_runner import output_of

if TYPE_CHECKING:
    from wherry.xds.relay import Relay

_TIMEOUT_S: Final = 60.0
_HAS_IPV6: Final = Path("/proc/net/if_inet6")


@dataclass(frozen=True, slots=True)
class PilotEndpoints:
    """The addresses and TLS files with which the agent reaches Pilot on the masters.

    `endpoints` have the format of `--apiserver`.
    """

    endpoints: tuple[str, ...] = ()
    files: tuple[Path, ...] = ()
    """The cluster's authority, the agent's key and its certificate."""

    def hosts(self) -> list[str]:
        """Return the host of each API server."""
        return [address.rpartition(":")[0].strip("[]") for address in expand(self.endpoints)]

    def credentials(self) -> grpc.ChannelCredentials:
        """Return gRPC credentials, read anew from disk because the certificate gets renewed."""
        return grpc.ssl_channel_credentials(*(read_pem(path) for path in self.files))


class SidecarPlugin(PodPlugin):
    """Sets up traffic redirection and the xDS socket for pods that have a mesh sidecar.

    `directory` holds the xDS relay's files and sockets.
    """

    def __init__(
        self, directory: Path, runtime: Runtime, masters: PilotEndpoints, rng: Random
    ) -> None:
        self._directory = directory
        self._runtime = runtime
        self._masters = masters
        self._rng = rng
        self._relay: Relay | None = None
        self._needed = asyncio.Event()
        if any(directory.glob(f"*/{mesh.BOOTSTRAP_FILE}")):  # sidecars wait for their sockets
            self._ensure_relay()

    async def run(self) -> None:
        """Run the xDS relay, starting when the node gets its first pod with a sidecar."""
        await self._needed.wait()
        await self._ensure_relay().run()

    def _ensure_relay(self) -> "Relay":
        if self._relay is None:
            from wherry.xds.relay import PilotConnector, Relay

            masters = self._masters
            pilots = PilotConnector(
                hosts=masters.hosts, credentials=masters.credentials, rng=self._rng
            )
            self._relay = Relay(self._directory, pilots)
            self._needed.set()
        return self._relay

    async def sandbox_ready(self, pod: Pod, sandbox: Sandbox) -> None:
        """Install the iptables rules that redirect a mesh pod's traffic to its sidecar.

        No container starts without them. A pod without an IPv6 address gets rules for IPv6 too: its
        neighbours could reach its link-local address.
        """
        if not pod.in_mesh:
            return
        try:
            enter = ("nsenter", f"--net={await self._runtime.network_namespace(sandbox.id)}", "--")
            if any(":" in ip for ip in sandbox.ips):
                source = ("ip", "address", "replace", sidecar_iptables.SOURCES[6], "dev", "lo")
                await output_of((*enter, *source), _TIMEOUT_S)
            programs = {4: "iptables-restore"}
            if await asyncio.to_thread(_HAS_IPV6.exists):
                programs[6] = "ip6tables-restore"
            for version, program in programs.items():
                rules = sidecar_iptables.render(pod.metadata.annotations, version).encode()
                await output_of((*enter, program, "-w", "10"), _TIMEOUT_S, rules)
        except (WherryError, ValueError) as error:
            message = f"cannot redirect the pod's traffic to its sidecar: {error}"
            raise StartError("ContainerCreating", message, 0.0) from error

    async def container_edits(self, pod: Pod, container: Container) -> ContainerEdits | None:
        """Mount the pod's xDS socket into the sidecar; return None for other containers."""
        if container.name != mesh.SIDECAR or not pod.in_mesh:
            return None
        service = mesh.service_name(pod.metadata)
        try:
            path = await self._ensure_relay().serve_sidecar(pod.metadata.uid, service)
        except (WherryError, OSError) as error:
            raise ContainerConfigError(f"cannot open the sidecar's socket: {error}") from error
        return ContainerEdits(
            env={"OTEL_RESOURCE_ATTRIBUTES": f"service.name={service}"},
            mounts=(Mount(mesh.CONFIG_DIR, str(path), readonly=True, selinux_relabel=True),),
        )

    async def release(self, pod: PodRef) -> None:
        """Close the pod's xDS socket, if it has one."""
        if self._relay is not None:
            await self._relay.stop_sidecar(pod.uid)
