"""Converts CRI messages to the agent's values; no I/O."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import msgspec

from wherry.agent.runtime.config import (
    POD_NAME,
    POD_NAMESPACE,
    POD_UID,
    ROOT_ID_ANNOTATION,
    CgroupDriver,
    PodRef,
)
from wherry.agent.runtime.interface import (
    ContainerRecord,
    ContainerState,
    ContainerStats,
    HandlerFeatures,
    Image,
    RuntimeEvent,
    RuntimeEventKind,
    RuntimeFeatures,
    RuntimeVersion,
    Sandbox,
)
from wherry.wire.containerd import events_pb2
from wherry.wire.cri import runtime_pb2 as pb

_NS: Final = 1e9
_STATES: Final[dict[int, ContainerState]] = {
    pb.CONTAINER_CREATED: ContainerState.CREATED,
    pb.CONTAINER_RUNNING: ContainerState.RUNNING,
    pb.CONTAINER_EXITED: ContainerState.EXITED,
    pb.CONTAINER_UNKNOWN: ContainerState.UNKNOWN,
}


def pod_of_labels(labels: Mapping[str, str]) -> PodRef:
    """Return the pod that the `io.kubernetes.pod.*` CRI labels of a container name."""
    return PodRef(labels.get(POD_NAMESPACE, ""), labels.get(POD_NAME, ""), labels.get(POD_UID, ""))


def to_sandbox(
    item: pb.PodSandbox | pb.PodSandboxStatus, network: pb.PodSandboxNetworkStatus
) -> Sandbox:
    """Convert a CRI sandbox and its network status to a `Sandbox`."""
    meta = item.metadata
    root_id = item.annotations.get(ROOT_ID_ANNOTATION, "")
    return Sandbox(
        id=item.id,
        pod=PodRef(meta.namespace, meta.name, meta.uid),
        attempt=meta.attempt,
        ready=item.state == pb.SANDBOX_READY,
        created_at=item.created_at / _NS,
        ip=network.ip,
        # The API takes one address of each family; a CNI plugin may give more.
        additional_ips=tuple(
            each.ip for each in network.additional_ips if (":" in each.ip) != (":" in network.ip)
        )[:1],
        runtime_handler=item.runtime_handler,
        root_id=int(root_id) if root_id.isdecimal() else 0,
    )


def to_container_record(status: pb.ContainerStatus, sandbox_id: str) -> ContainerRecord:
    """Convert a CRI `ContainerStatus` to a `ContainerRecord`."""
    user = status.user.linux if status.user.HasField("linux") else None
    return ContainerRecord(
        id=status.id,
        sandbox_id=sandbox_id,
        name=status.metadata.name,
        attempt=status.metadata.attempt,
        state=_STATES[status.state],
        image=status.image.image,
        image_ref=status.image_ref,
        created_at=status.created_at / _NS,
        started_at=max(status.started_at, 0) / _NS,
        finished_at=max(status.finished_at, 0) / _NS,
        exit_code=status.exit_code,
        reason=status.reason,
        message=status.message,
        annotations=dict(status.annotations),
        user=(user.uid, user.gid, *user.supplemental_groups) if user is not None else (),
    )


def cgroup_driver(message: pb.RuntimeConfigResponse) -> CgroupDriver:
    """Return the cgroup driver named in the CRI's RuntimeConfig response."""
    systemd = message.HasField("linux") and message.linux.cgroup_driver == pb.SYSTEMD
    return CgroupDriver.SYSTEMD if systemd else CgroupDriver.CGROUPFS


class _RuntimeSection(msgspec.Struct):
    options: dict[str, object] | None = None


class _ContainerdSection(msgspec.Struct, rename="camel"):
    default_runtime_name: str = ""
    runtimes: dict[str, _RuntimeSection] = {}


class _RegistrySection(msgspec.Struct, rename="camel"):
    config_path: str = ""


class _CniSection(msgspec.Struct, rename="camel"):
    conf_dir: str = ""


class _CriPluginConfig(msgspec.Struct, rename="camel"):
    sandbox_image: str = ""
    enable_selinux: bool = False
    enable_cdi: bool | None = msgspec.field(name="enableCDI", default=None)
    state_dir: str = ""
    netns_mounts_under_state_dir: bool = False
    registry: _RegistrySection | None = None
    cni: _CniSection | None = None
    containerd: _ContainerdSection = msgspec.field(default_factory=_ContainerdSection)


@dataclass(frozen=True, slots=True)
class ContainerdConfig:
    """The settings of containerd that the agent uses; `sandbox_image` is the pause image."""

    cgroup_driver: CgroupDriver = CgroupDriver.CGROUPFS
    sandbox_image: str = ""
    selinux: bool = False
    cdi: bool | None = None
    """None if containerd has no such setting: 1.6 lacks CDI, and from 2.4 on it is always on."""
    registry_directory: str = ""
    netns_directory: str = ""
    """The directory of the sandboxes' network namespaces; "" for /run/netns, which others use
    too.
    """
    cni_directory: str = ""


def configuration(text: str) -> ContainerdConfig:
    """Parse containerd's JSON configuration from the CRI's `Status`; defaults if that fails."""
    try:
        config = msgspec.json.decode(text or "{}", type=_CriPluginConfig)
    except msgspec.DecodeError:
        return ContainerdConfig()
    containerd = config.containerd
    runtime = containerd.runtimes.get(containerd.default_runtime_name, _RuntimeSection())
    systemd = (runtime.options or {}).get("SystemdCgroup") is True
    driver = CgroupDriver.SYSTEMD if systemd else CgroupDriver.CGROUPFS
    paths = config.registry.config_path if config.registry else ""
    private = config.netns_mounts_under_state_dir and config.state_dir
    return ContainerdConfig(
        driver,
        config.sandbox_image,
        config.enable_selinux,
        config.enable_cdi,
        paths.partition(":")[0],
        f"{config.state_dir}/netns" if private else "",
        config.cni.conf_dir if config.cni else "",
    )


def features(
    status: pb.StatusResponse, config: ContainerdConfig, version: RuntimeVersion, endpoint: str = ""
) -> RuntimeFeatures:
    """Derive the runtime's features from its CRI status, configuration and version.

    Runtimes other than containerd are assumed to have the features that the CRI does not report.
    """
    other = version.name != "containerd"
    release = tuple(int(number) for number in re.findall(r"\d+", version.version)[:2])
    # containerd 2 does not show the settings of its image service; this is their default. A
    # containerd with a socket of its own must not get its mirrors written for the machine's.
    packaged = endpoint.endswith(
        ("///run/containerd/containerd.sock", "///var/run/containerd/containerd.sock")
    )
    usual = "/etc/containerd/certs.d" if packaged and release >= (2,) else ""
    return RuntimeFeatures(
        handlers={
            h.name: HandlerFeatures(
                h.features.recursive_read_only_mounts, h.features.user_namespaces
            )
            for h in status.runtime_handlers
        },
        supplemental_groups_policy=status.features.supplemental_groups_policy,
        image_volumes=other or release >= (2, 1),
        image_sub_paths=other or release >= (2, 2),
        cdi=other or (release >= (2,) if config.cdi is None else config.cdi),
        selinux=other or config.selinux,
        registry_directory=config.registry_directory or usual,
    )


def to_image(message: pb.Image) -> Image:
    """Convert a CRI `Image` message to the agent's `Image`."""
    return Image(
        id=message.id,
        tags=tuple(message.repo_tags),
        digests=tuple(message.repo_digests),
        size_bytes=message.size,
        uid=message.uid.value if message.HasField("uid") else None,
        username=message.username,
        pinned=message.pinned,
    )


def to_container_stats(message: pb.ContainerStats) -> ContainerStats:
    """Convert a CRI `ContainerStats` message to the agent's `ContainerStats`."""
    return ContainerStats(
        id=message.attributes.id,
        name=message.attributes.metadata.name,
        pod=pod_of_labels(message.attributes.labels),
        at=message.cpu.timestamp / _NS,
        cpu_usage_ns=message.cpu.usage_core_nano_seconds.value,
        memory_working_set_bytes=message.memory.working_set_bytes.value,
        rootfs_used_bytes=message.writable_layer.used_bytes.value,
        rootfs_inodes=message.writable_layer.inodes_used.value,
    )


def to_runtime_event(envelope: events_pb2.Envelope) -> RuntimeEvent | None:
    """Convert a containerd task event (start, exit, OOM) to a `RuntimeEvent`.

    Return None for other topics, and for the exit of a process that `exec` started.
    """
    raw = envelope.event.value
    match envelope.topic:
        case "/tasks/exit":
            ended = events_pb2.TaskExit.FromString(raw)
            if ended.id != ended.container_id:
                return None
            return RuntimeEvent(RuntimeEventKind.EXITED, ended.container_id)
        case "/tasks/oom":
            return RuntimeEvent(
                RuntimeEventKind.OOM, events_pb2.TaskOOM.FromString(raw).container_id
            )
        case "/tasks/start":
            return RuntimeEvent(
                RuntimeEventKind.STARTED, events_pb2.TaskStart.FromString(raw).container_id
            )
        case _:
            return None
