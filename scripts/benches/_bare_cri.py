"""The least that starts a pod: three CRI calls, with no agent and no API server."""

import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

from wherry.agent.runtime.cri.requests import MASKED_PATHS, READONLY_PATHS
from wherry.wire.cri import runtime_pb2 as cri
from wherry.wire.cri.runtime_pb2_grpc import ImageServiceStub, RuntimeServiceStub

IMAGE = "docker.io/library/busybox:1"
COMMAND = ("sleep", "3600")


def _mounts(directory: Path) -> list[cri.Mount]:
    """Return the mounts that every container of a pod has; all share their empty sources."""
    token = directory / "token"
    file = directory / "empty"
    token.mkdir()
    file.touch()
    account = "/var/run/secrets/kubernetes.io/serviceaccount"
    return [
        cri.Mount(container_path=account, host_path=str(token), readonly=True),
        cri.Mount(container_path="/etc/hosts", host_path=str(file)),
        cri.Mount(container_path="/dev/termination-log", host_path=str(file)),
    ]


class BareCri:
    """A containerd that no agent looks after."""

    def __init__(self, channel: grpc.Channel, cgroup: str, logs: Path) -> None:
        self._runtime = RuntimeServiceStub(channel)
        self._cgroup = cgroup
        self._logs = logs
        self._mounts = _mounts(logs)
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
            mounts=self._mounts,
        )
        container.linux.resources.cpu_shares = 2
        container.linux.security_context.masked_paths.extend(MASKED_PATHS)
        container.linux.security_context.readonly_paths.extend(READONLY_PATHS)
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
