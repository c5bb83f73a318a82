"""The least that starts a pod: three CRI calls, with no agent and no API server."""

import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

from wherry.wire.cri import runtime_pb2 as cri
from wherry.wire.cri.runtime_pb2_grpc import ImageServiceStub, RuntimeServiceStub

IMAGE = "docker.io/library/busybox:1"
COMMAND = ("sleep", "3600")


class BareCri:
    """A containerd that no agent looks after."""

    def __init__(self, channel: grpc.Channel, cgroup: str, logs: Path) -> None:
        self._runtime = RuntimeServiceStub(channel)
        self._cgroup = cgroup
        self._logs = logs
        ImageServiceStub(channel).PullImage(cri.PullImageRequest(image=cri.ImageSpec(image=IMAGE)))

    def start_s(self, pods: int) -> float:
        """Return how long it takes to start that many pods at once; they are removed again."""
        with ThreadPoolExecutor(pods) as pool:
            began = time.perf_counter()
            sandboxes = list(pool.map(self._start, [uuid.uuid4().hex for _ in range(pods)]))
            took_s = time.perf_counter() - began
            list(pool.map(self._remove, sandboxes))
        return took_s

    def _start(self, name: str) -> str:
        pod = cri.PodSandboxConfig(
            metadata=cri.PodSandboxMetadata(name=name, uid=name, namespace="default"),
            hostname=name,
            log_directory=str(self._logs),
            linux=cri.LinuxPodSandboxConfig(cgroup_parent=f"{self._cgroup}/{name}"),
        )
        container = cri.ContainerConfig(
            metadata=cri.ContainerMetadata(name="main"),
            image=cri.ImageSpec(image=IMAGE),
            command=COMMAND,
            log_path=f"{name}.log",
        )
        for security in (pod.linux.security_context, container.linux.security_context):
            security.namespace_options.pid = cri.CONTAINER
            security.seccomp.profile_type = cri.SecurityProfile.RuntimeDefault  # as the agent's
        sandbox = self._runtime.RunPodSandbox(cri.RunPodSandboxRequest(config=pod)).pod_sandbox_id
        created = self._runtime.CreateContainer(
            cri.CreateContainerRequest(pod_sandbox_id=sandbox, config=container, sandbox_config=pod)
        )
        self._runtime.StartContainer(cri.StartContainerRequest(container_id=created.container_id))
        return sandbox

    def _remove(self, sandbox: str) -> None:
        self._runtime.StopPodSandbox(cri.StopPodSandboxRequest(pod_sandbox_id=sandbox))
        self._runtime.RemovePodSandbox(cri.RemovePodSandboxRequest(pod_sandbox_id=sandbox))
