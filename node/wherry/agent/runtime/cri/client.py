"""The runtime behind the CRI: containerd, over its Unix socket.

One gRPC channel carries the CRI and containerd's own event stream; the channel re-connects by
itself when containerd returns. Exits and OOM kills come from the event stream (containerd 1.6
does not serve CRI's own); the stream loses events while it is cut off, so it begins with RESYNC.
gRPC's errors are mapped in `grpc_errors.py`; `values.py` and `requests.py` convert the messages.
"""

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import grpc
import grpc.aio

from wherry.agent.runtime.config import (
    POD_UID,
    CgroupDriver,
    ContainerConfig,
    PodRef,
    Resources,
    SandboxConfig,
)
from wherry.agent.runtime.cri import values as values
from wherry.agent.runtime.cri.cni_files import remove_damaged_results
from wherry.agent.runtime.cri.grpc_errors import (
    QUICK_TIMEOUT_S,
    await_ignoring_not_found,
    await_reply,
    await_uncancellable,
    wait_for_exit,
)
from wherry.agent.runtime.cri.interrupted_starts import InterruptedStarts
from wherry.agent.runtime.cri.metrics import instrument_stub
from wherry.agent.runtime.cri.pods import PodReader
from wherry.agent.runtime.cri.requests import (
    MASKED_PATHS,
    auth_message,
    container_message,
    sandbox_message,
    write_resources,
)
from wherry.agent.runtime.interface import (
    ContainerStats,
    ExecResult,
    Image,
    ImageAuth,
    RuntimeEvent,
    RuntimeEventKind,
    RuntimeFeatures,
    RuntimeHealth,
    RuntimePod,
    RuntimeRefusedError,
    RuntimeVersion,
    Sandbox,
)
from wherry.api.errors import UnavailableError
from wherry.api.objects.images import full_image_name
from wherry.client.grpc_failure import NO_RETRIES
from wherry.host.subprocess_runner import run_program
from wherry.system.replaced_program import find_listener, find_replaced_program
from wherry.wire.containerd import events_pb2, events_pb2_grpc
from wherry.wire.cri import runtime_pb2 as pb
from wherry.wire.cri import runtime_pb2_grpc as rpc

NAMESPACE: Final = "k8s.io"
"""The containerd namespace in which its CRI plugin keeps everything."""
CALL_TIMEOUT_S: Final = 120.0
TASK_FILTER: Final = 'topic~="/tasks/(start|exit|oom)"'
_PORTMAP_CANNOT_READ: Final = re.compile(
    r"portmap.*iptables.*(incompatible|Parsing nftables rule)", re.DOTALL
)
"""portmap lists the whole nat table, which fails if a program has added a native nftables rule."""
_NO_PAUSE_IMAGE: Final = re.compile(r'failed to get sandbox image "([^"]+)"')


class CriRuntime:
    """The `Runtime` that talks to containerd over the CRI.

    Use it as an async context manager, which owns the gRPC channel.

    Args:
        endpoint: `unix:///run/containerd/containerd.sock`.
        cgroup_driver: The driver to use; None reads it from the runtime.
    """

    def __init__(self, endpoint: str, cgroup_driver: CgroupDriver | None = None) -> None:
        self._endpoint = endpoint
        self.sandboxes_starting = 0
        self.interrupted_starts = InterruptedStarts()
        self._given_driver = self._driver = cgroup_driver
        self._shown: values.ContainerdConfig | None = None
        self._missed_pause_image = ""
        self._features: RuntimeFeatures | None = None
        # These counters tell a container about the load of other pods.
        throttle_counters = Path("/sys/devices/system/cpu").glob("cpu*/thermal_throttle")
        self._masked_paths = (*MASKED_PATHS, *sorted(map(str, throttle_counters)))
        self._channel: grpc.aio.Channel | None = None
        self._runtime: rpc.RuntimeServiceAsyncStub
        self._pods: PodReader
        self._images: rpc.ImageServiceAsyncStub
        self._events: events_pb2_grpc.EventsAsyncStub

    async def __aenter__(self) -> "CriRuntime":
        options = [
            ("grpc.max_receive_message_length", 16 << 20),
            # Leave min_reconnect_backoff_ms at its 20 s: it is the time that a handshake may take.
            ("grpc.initial_reconnect_backoff_ms", 100),
            ("grpc.max_reconnect_backoff_ms", 1000),
            ("grpc.use_local_subchannel_pool", 1),
            NO_RETRIES,
            # Both cost CPU in every call, and neither helps on a Unix socket.
            ("grpc.enable_channelz", 0),
            ("grpc.http2.bdp_probe", 0),
        ]
        self._channel = grpc.aio.insecure_channel(self._endpoint, options=options)
        self._runtime = instrument_stub(rpc.RuntimeServiceStub(self._channel))
        self._pods = PodReader(self._runtime)
        self._images = instrument_stub(rpc.ImageServiceStub(self._channel))
        self._events = events_pb2_grpc.EventsStub(self._channel)
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._channel is not None:
            await self._channel.close(None)

    async def version(self) -> RuntimeVersion:
        """Return name and version of the runtime."""
        reply = await await_reply(
            self._runtime.Version(pb.VersionRequest(), timeout=QUICK_TIMEOUT_S)
        )
        return RuntimeVersion(reply.runtime_name, reply.runtime_version)

    async def health(self) -> RuntimeHealth:
        """Return the messages of the CRI conditions RuntimeReady and NetworkReady, if false."""
        reply = await await_reply(self._runtime.Status(pb.StatusRequest(), timeout=QUICK_TIMEOUT_S))
        bad = {
            c.type: f"{c.type}=false reason:{c.reason} message:{c.message}"
            for c in reply.status.conditions
            if not c.status
        }
        return RuntimeHealth(bad.get("RuntimeReady", ""), bad.get("NetworkReady", ""))

    async def features(self) -> RuntimeFeatures:
        """Return the features that the runtime reports, or that its config and version imply."""
        if self._features is None:
            reply = await await_reply(
                self._runtime.Status(pb.StatusRequest(), timeout=QUICK_TIMEOUT_S)
            )
            self._features = values.features(
                reply, await self.configuration(), await self.version(), self._endpoint
            )
        return self._features

    async def cgroup_driver(self) -> CgroupDriver:
        """Return the cgroup driver given to the constructor, or else the runtime's own.

        containerd 2 has the call RuntimeConfig; 1.6 and 1.7 show the driver in their configuration.
        """
        if self._driver is None:
            try:
                reply = await await_reply(
                    self._runtime.RuntimeConfig(pb.Empty(), timeout=QUICK_TIMEOUT_S)
                )
                self._driver = values.cgroup_driver(reply)
            except RuntimeRefusedError as error:
                if error.code != "Unimplemented":
                    raise
                self._driver = (await self.configuration()).cgroup_driver
        return self._driver

    async def configuration(self) -> values.ContainerdConfig:
        """Return the runtime's configuration, read once after each of its starts."""
        if self._shown is None:
            request = pb.StatusRequest(verbose=True)
            reply = await await_reply(self._runtime.Status(request, timeout=QUICK_TIMEOUT_S))
            self._shown = values.configuration(reply.info.get("config", ""))
        return self._shown

    async def list_pods(self) -> list[RuntimePod]:
        """Return all pods with the full status of each container."""
        return await self._pods.read({})

    async def pod_status(self, pod: PodRef) -> RuntimePod:
        """Return the sandboxes and containers of one pod."""
        found = await self._pods.read({POD_UID: pod.uid})
        return next((p for p in found if p.pod.uid == pod.uid), RuntimePod(pod))

    async def pod_status_with_created(self, known: RuntimePod, made: Sequence[str]) -> RuntimePod:
        """Add the sandbox or containers in `made` to `known`, without reading the rest again."""
        return await self._pods.read_created(known, made)

    async def sandbox_ids(self) -> set[str]:
        """Return the ids of all sandboxes."""
        return await self._pods.sandbox_ids()

    async def sandbox_details(self) -> list[str]:
        """Return the JSON in which containerd describes each sandbox, with its OCI spec."""
        return await self._pods.sandbox_infos()

    async def run_sandbox(self, config: SandboxConfig) -> str:
        """Create and start a pod sandbox, and return its id."""
        request = pb.RunPodSandboxRequest(
            config=sandbox_message(config), runtime_handler=config.runtime_handler
        )
        self.sandboxes_starting += 1
        try:
            with self.interrupted_starts.watch():
                call = self._runtime.RunPodSandbox(request, timeout=CALL_TIMEOUT_S)
                return (await await_uncancellable(call)).pod_sandbox_id
        except RuntimeRefusedError as error:
            if missed := _NO_PAUSE_IMAGE.search(error.message):
                self._missed_pause_image = missed[1]
            if config.ports and _PORTMAP_CANNOT_READ.search(error.message):
                # The agent writes the rules of host ports wherever they are missing.
                return await self.run_sandbox(replace(config, ports=()))
            if advice := self._restart_hint():
                raise RuntimeRefusedError(error.code, f"{error.message}. {advice}") from error
            raise
        finally:
            self.sandboxes_starting -= 1

    def _restart_hint(self) -> str:
        """Name an upgraded containerd: a daemon of version 1 cannot start the shim of version 2."""
        socket = Path(self._endpoint.removeprefix("unix://"))
        pid = find_listener(socket)
        if (program := find_replaced_program(pid) if pid else None) is None:
            return ""
        is_own = socket.parent.name == "wherry-containerd"
        remedy = "see 'sudo wherry status' on this node" if is_own else "restart its service"
        return f"{program} was replaced, and the old daemon still runs: {remedy}"

    async def stop_sandbox(self, sandbox_id: str) -> None:
        """Stop the sandbox; succeed if it is gone."""
        request = pb.StopPodSandboxRequest(pod_sandbox_id=sandbox_id)
        await _tear_down(
            sandbox_id,
            lambda: await_ignoring_not_found(
                self._runtime.StopPodSandbox(request, timeout=CALL_TIMEOUT_S)
            ),
        )

    async def remove_sandbox(self, sandbox_id: str) -> None:
        """Remove the sandbox; succeed if it is gone."""
        request = pb.RemovePodSandboxRequest(pod_sandbox_id=sandbox_id)
        await _tear_down(
            sandbox_id,
            lambda: await_ignoring_not_found(
                self._runtime.RemovePodSandbox(request, timeout=CALL_TIMEOUT_S)
            ),
        )

    async def create_container(
        self, sandbox_id: str, config: ContainerConfig, sandbox: SandboxConfig
    ) -> str:
        """Create a container in the sandbox, and return its id."""
        request = pb.CreateContainerRequest(
            pod_sandbox_id=sandbox_id,
            config=container_message(config, sandbox, self._masked_paths),
            sandbox_config=sandbox_message(sandbox),
        )
        reply = await await_uncancellable(
            self._runtime.CreateContainer(request, timeout=CALL_TIMEOUT_S)
        )
        return reply.container_id

    async def start_container(self, container_id: str) -> None:
        """Start the container."""
        request = pb.StartContainerRequest(container_id=container_id)
        await await_uncancellable(self._runtime.StartContainer(request, timeout=CALL_TIMEOUT_S))

    async def stop_container(self, container_id: str, grace_s: float) -> None:
        """Stop the container, killing it after `grace_s`; succeed if it is gone."""
        request = pb.StopContainerRequest(container_id=container_id, timeout=int(grace_s))
        await await_ignoring_not_found(
            self._runtime.StopContainer(request, timeout=CALL_TIMEOUT_S + grace_s)
        )

    async def remove_container(self, container_id: str) -> None:
        """Remove the container; succeed if it is gone."""
        request = pb.RemoveContainerRequest(container_id=container_id)
        await await_ignoring_not_found(
            self._runtime.RemoveContainer(request, timeout=CALL_TIMEOUT_S)
        )

    async def update_resources(self, container_id: str, resources: Resources) -> None:
        """Change the limits of the container's cgroup."""
        request = pb.UpdateContainerResourcesRequest(container_id=container_id)
        write_resources(resources, request.linux)
        await await_reply(self._runtime.UpdateContainerResources(request, timeout=QUICK_TIMEOUT_S))

    async def reopen_log(self, container_id: str) -> None:
        """Make containerd reopen the container's log file, after a rotation."""
        request = pb.ReopenContainerLogRequest(container_id=container_id)
        await await_reply(self._runtime.ReopenContainerLog(request, timeout=QUICK_TIMEOUT_S))

    async def exec_sync(
        self, container_id: str, command: Sequence[str], timeout_s: float
    ) -> ExecResult:
        """Run `command` in the container and return its result; it is killed after `timeout_s`."""
        request = pb.ExecSyncRequest(
            container_id=container_id, cmd=command, timeout=max(int(timeout_s), 1)
        )
        # containerd's timeout begins once the command runs, which takes long on a busy node.
        reply = await await_reply(
            self._runtime.ExecSync(request, timeout=timeout_s + CALL_TIMEOUT_S)
        )
        return ExecResult(reply.exit_code, reply.stdout, reply.stderr)

    async def exec_url(
        self,
        container_id: str,
        command: Sequence[str],
        *,
        stdin: bool,
        stdout: bool,
        stderr: bool,
        tty: bool,
    ) -> str:
        """Return a one-time URL of containerd's stream server that runs `command`."""
        request = pb.ExecRequest(
            container_id=container_id,
            cmd=command,
            tty=tty,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
        )
        return (await await_reply(self._runtime.Exec(request, timeout=QUICK_TIMEOUT_S))).url

    async def attach_url(
        self, container_id: str, *, stdin: bool, stdout: bool, stderr: bool, tty: bool
    ) -> str:
        """Return a one-time URL of containerd's stream server that attaches to the container."""
        request = pb.AttachRequest(
            container_id=container_id, stdin=stdin, tty=tty, stdout=stdout, stderr=stderr
        )
        return (await await_reply(self._runtime.Attach(request, timeout=QUICK_TIMEOUT_S))).url

    async def port_forward_url(self, sandbox_id: str, ports: Sequence[int]) -> str:
        """Return a one-time URL of containerd's stream server that forwards to the pod's ports."""
        request = pb.PortForwardRequest(pod_sandbox_id=sandbox_id, port=ports)
        return (await await_reply(self._runtime.PortForward(request, timeout=QUICK_TIMEOUT_S))).url

    async def pod_address(self, sandbox: Sandbox) -> str:
        """Return the sandbox's address, to which the node has a route."""
        return sandbox.ip

    async def network_namespace(self, sandbox_id: str) -> str:
        """Return the path of the sandbox's network namespace, from its verbose CRI status."""
        return await self._pods.network_namespace(sandbox_id)

    async def pull_image(self, image: str, auth: ImageAuth | None = None) -> str:
        """Pull an image and return its id.

        There is no deadline: a large image may take hours on a slow link.
        """
        login = auth_message(auth) if auth else None
        request = pb.PullImageRequest(image=pb.ImageSpec(image=image), auth=login)
        return (await await_reply(self._images.PullImage(request))).image_ref

    async def import_images(self, archive: AsyncIterator[bytes]) -> None:
        """Pass the archive to containerd's `ctr`: the CRI cannot import images."""
        async with run_program(*self._ctr(), "images", "import", "-") as program:
            async for piece in archive:
                await program.write_stdin(piece)
            await program.finish()

    async def export_image(self, image_id: str) -> AsyncGenerator[bytes, None]:
        """Yield the archive of `ctr images export`; the CRI makes each id an image name too."""
        async with run_program(*self._ctr(), "images", "export", "-", image_id) as program:
            async for piece in program.output():
                yield piece

    def _ctr(self) -> tuple[str, ...]:
        address = self._endpoint.removeprefix("unix://")
        return "ctr", "--address", address, "--namespace", NAMESPACE

    async def pause_image(self) -> str:
        """Return containerd's `sandbox_image`.

        containerd 2 leaves it out of its status, and names it only when it cannot pull it.
        """
        return (await self.configuration()).sandbox_image or self._missed_pause_image

    async def image(self, image: str) -> Image | None:
        """Return the image with this name or id if it is on the node; otherwise None."""
        request = pb.ImageStatusRequest(image=pb.ImageSpec(image=image))
        reply = await await_reply(self._images.ImageStatus(request, timeout=QUICK_TIMEOUT_S))
        return values.to_image(reply.image) if reply.image.id else None

    async def image_details(self, image: str) -> str:
        """Return containerd's JSON about an image, which has the image's configuration."""
        request = pb.ImageStatusRequest(image=pb.ImageSpec(image=image), verbose=True)
        reply = await await_reply(self._images.ImageStatus(request, timeout=QUICK_TIMEOUT_S))
        return reply.info.get("info", "")

    @property
    def socket_path(self) -> str:
        """Return the path of containerd's socket."""
        return self._endpoint.removeprefix("unix://")

    async def list_images(self) -> list[Image]:
        """Return the node's images, with the pause image pinned even if containerd omits that."""
        pause = full_image_name((await self.configuration()).sandbox_image)
        reply = await await_reply(
            self._images.ListImages(pb.ListImagesRequest(), timeout=QUICK_TIMEOUT_S)
        )
        images = [values.to_image(i) for i in reply.images]
        return [replace(i, pinned=i.pinned or pause in i.tags + i.digests) for i in images]

    async def remove_image(self, image_id: str) -> None:
        """Delete an image."""
        request = pb.RemoveImageRequest(image=pb.ImageSpec(image=image_id))
        await await_ignoring_not_found(self._images.RemoveImage(request, timeout=CALL_TIMEOUT_S))

    async def image_directory(self) -> str:
        """Return the mount point of containerd's image file system; "" if it reports none."""
        reply = await await_reply(self._images.ImageFsInfo(pb.Empty(), timeout=QUICK_TIMEOUT_S))
        return next((fs.fs_id.mountpoint for fs in reply.image_filesystems), "")

    async def stats(self) -> list[ContainerStats]:
        """Return the resource usage of every running container."""
        request = pb.ListContainerStatsRequest()
        reply = await await_reply(self._runtime.ListContainerStats(request, timeout=CALL_TIMEOUT_S))
        # The rest has ended.
        return [values.to_container_stats(s) for s in reply.stats if s.HasField("cpu")]

    async def events(self) -> AsyncIterator[RuntimeEvent]:
        """Yield starts, exits and OOM kills of tasks, which are containers and sandboxes."""
        # containerd may have restarted with another configuration.
        self._driver = self._given_driver
        self._shown = None
        self._features = None
        request = events_pb2.SubscribeRequest(filters=[TASK_FILTER])
        call = self._events.Subscribe(
            request, metadata=(("containerd-namespace", NAMESPACE),), wait_for_ready=True
        )
        try:
            yield RuntimeEvent(RuntimeEventKind.RESYNC)
            async for envelope in call:
                event = values.to_runtime_event(envelope)
                if event is None:
                    continue
                if event.kind is RuntimeEventKind.EXITED and not await wait_for_exit(
                    self._runtime, event.id
                ):
                    event = RuntimeEvent(RuntimeEventKind.RESYNC)
                yield event
        except grpc.aio.AioRpcError as error:
            raise UnavailableError(f"containerd's event stream ended: {error.details()}") from error
        finally:
            call.cancel()
        raise UnavailableError("containerd's event stream ended")


async def _tear_down(sandbox_id: str, call: Callable[[], Awaitable[None]]) -> None:
    """Make a call that ends a sandbox's network, and again if a damaged file of CNI stopped it."""
    try:
        await call()
    except RuntimeRefusedError:
        if not await asyncio.to_thread(remove_damaged_results, sandbox_id):
            raise
        await call()
