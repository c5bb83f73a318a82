"""Converts CRI messages to and from the agent's values; no I/O."""

import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Final

import msgspec

from wherry.agent.configure import POD_NAME, POD_NAMESPACE, POD_UID
from wherry.agent.runtime import (
    ContainerRecord,
    ContainerState,
    ContainerStats,
    HandlerFeatures,
    Image,
    ImageAuth,
    RuntimeEvent,
    RuntimeEventKind,
    RuntimeFeatures,
    RuntimeVersion,
    Sandbox,
)
from wherry.agent.runtime_config import (
    IDS_PER_POD,
    ROOT_ID_ANNOTATION,
    CgroupDriver,
    ContainerConfig,
    Namespaces,
    PodRef,
    Resources,
    SandboxConfig,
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
_PROPAGATION: Final[dict[str, "pb.MountPropagation.ValueType"]] = {
    "HostToContainer": pb.PROPAGATION_HOST_TO_CONTAINER,
    "Bidirectional": pb.PROPAGATION_BIDIRECTIONAL,
}
_PROTOCOLS: Final[dict[str, "pb.Protocol.ValueType"]] = {
    "TCP": pb.TCP,
    "UDP": pb.UDP,
    "SCTP": pb.SCTP,
}
# The paths that Docker hides and the kubelet therefore names for every container.
MASKED_PATHS: Final = (
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
)
READONLY_PATHS: Final = (
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
)


def pod_of_labels(labels: Mapping[str, str]) -> PodRef:
    """Return the pod that the labels name."""
    return PodRef(labels.get(POD_NAMESPACE, ""), labels.get(POD_NAME, ""), labels.get(POD_UID, ""))


def sandbox(item: pb.PodSandbox, network: pb.PodSandboxNetworkStatus) -> Sandbox:
    """Read a sandbox."""
    meta, root_id = item.metadata, item.annotations.get(ROOT_ID_ANNOTATION, "")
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


def record(status: pb.ContainerStatus, sandbox_id: str) -> ContainerRecord:
    """Read a container's status."""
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
    """Read the answer to RuntimeConfig."""
    systemd = message.HasField("linux") and message.linux.cgroup_driver == pb.SYSTEMD
    return CgroupDriver.SYSTEMD if systemd else CgroupDriver.CGROUPFS


class _Runtime(msgspec.Struct):
    options: dict[str, object] | None = None


class _Containerd(msgspec.Struct, rename="camel"):
    default_runtime_name: str = ""
    runtimes: dict[str, _Runtime] = {}


class _Registry(msgspec.Struct, rename="camel"):
    config_path: str = ""


class _Config(msgspec.Struct, rename="camel"):
    sandbox_image: str = ""
    enable_selinux: bool = False
    enable_cdi: bool = msgspec.field(name="enableCDI", default=False)
    registry: _Registry | None = None
    containerd: _Containerd = msgspec.field(default_factory=_Containerd)


@dataclass(frozen=True, slots=True)
class Configuration:
    """The settings of containerd that the agent uses; `sandbox_image` is the pause image."""

    cgroup_driver: CgroupDriver = CgroupDriver.CGROUPFS
    sandbox_image: str = ""
    selinux: bool = False
    cdi: bool = False
    registry_directory: str = ""


def configuration(text: str) -> Configuration:
    """Read containerd's configuration from the CRI's `Status`; defaults for other runtimes."""
    try:
        config = msgspec.json.decode(text or "{}", type=_Config)
    except msgspec.DecodeError:
        return Configuration()
    containerd = config.containerd
    runtime = containerd.runtimes.get(containerd.default_runtime_name, _Runtime())
    systemd = (runtime.options or {}).get("SystemdCgroup") is True
    driver = CgroupDriver.SYSTEMD if systemd else CgroupDriver.CGROUPFS
    # containerd 2 does not show the settings of its image service; this is their default.
    paths = config.registry.config_path if config.registry else "/etc/containerd/certs.d"
    return Configuration(
        driver,
        config.sandbox_image,
        config.enable_selinux,
        config.enable_cdi,
        paths.partition(":")[0],
    )


def features(
    status: pb.StatusResponse, config: Configuration, version: RuntimeVersion
) -> RuntimeFeatures:
    """Read what the runtime can do; what the CRI does not report is assumed of all but containerd."""
    other = version.name != "containerd"
    release = tuple(int(number) for number in re.findall(r"\d+", version.version)[:2])
    return RuntimeFeatures(
        handlers={
            h.name: HandlerFeatures(
                h.features.recursive_read_only_mounts, h.features.user_namespaces
            )
            for h in status.runtime_handlers
        },
        supplemental_groups_policy=status.features.supplemental_groups_policy,
        image_volumes=other or release >= (2, 1),
        cdi=other or config.cdi,
        selinux=other or config.selinux,
        registry_directory="" if other else config.registry_directory,
    )


def image(message: pb.Image) -> Image:
    """Read an image."""
    return Image(
        id=message.id,
        tags=tuple(message.repo_tags),
        digests=tuple(message.repo_digests),
        size_bytes=message.size,
        uid=message.uid.value if message.HasField("uid") else None,
        username=message.username,
        pinned=message.pinned,
    )


def stats(message: pb.ContainerStats) -> ContainerStats:
    """Read a container's use."""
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


def event(envelope: events_pb2.Envelope) -> RuntimeEvent | None:
    """Read an event; None for the end of a process that `exec` started."""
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


def auth_message(auth: ImageAuth) -> pb.AuthConfig:
    """Write a login; containerd looks at a token only if there is no user."""
    if auth.identity_token:
        return pb.AuthConfig(identity_token=auth.identity_token, server_address=auth.server)
    return pb.AuthConfig(username=auth.username, password=auth.password, server_address=auth.server)


def sandbox_message(config: SandboxConfig) -> pb.PodSandboxConfig:
    """Write a sandbox's configuration."""
    pod = config.pod
    message = pb.PodSandboxConfig(
        metadata=pb.PodSandboxMetadata(
            name=pod.name, uid=pod.uid, namespace=pod.namespace, attempt=config.attempt
        ),
        hostname=config.hostname,
        log_directory=config.log_directory,
        dns_config=pb.DNSConfig(
            servers=config.dns.servers, searches=config.dns.searches, options=config.dns.options
        ),
        labels=config.labels,
        annotations={**config.annotations, ROOT_ID_ANNOTATION: str(config.namespaces.root_id)},
    )
    for port in config.ports:
        message.port_mappings.add(
            protocol=_PROTOCOLS.get(port.protocol, pb.TCP),
            container_port=port.container_port,
            host_port=port.host_port,
            host_ip=port.host_ip,
        )
    message.linux.cgroup_parent = config.cgroup_parent
    message.linux.sysctls.update(config.sysctls)
    security = message.linux.security_context
    security.namespace_options.CopyFrom(_namespaces(config.namespaces))
    security.privileged = config.privileged
    # Not the pod's profile, which need not allow the system calls of the pause process.
    security.seccomp.CopyFrom(_profile("Unconfined" if config.privileged else "RuntimeDefault"))
    if config.selinux is not None:
        security.selinux_options.CopyFrom(pb.SELinuxOption(**asdict(config.selinux)))
    if config.resources is not None:
        write_resources(config.resources, message.linux.resources)
    if config.overhead is not None:
        write_resources(config.overhead, message.linux.overhead)
    return message


def container_message(config: ContainerConfig, sandbox_config: SandboxConfig) -> pb.ContainerConfig:
    """Write a container's configuration."""
    message = pb.ContainerConfig(
        metadata=pb.ContainerMetadata(name=config.name, attempt=config.attempt),
        image=pb.ImageSpec(image=config.image),
        command=config.command,
        args=config.args,
        working_dir=config.working_dir,
        envs=[pb.KeyValue(key=k, value=v) for k, v in config.env],
        labels=config.labels,
        annotations=config.annotations,
        log_path=config.log_path,
        stdin=config.stdin,
        stdin_once=config.stdin_once,
        tty=config.tty,
        devices=[pb.Device(**asdict(device)) for device in config.devices],
        CDI_devices=[pb.CDIDevice(name=name) for name in config.cdi_devices],
    )
    ids = _id_mappings(sandbox_config.namespaces)
    for mount in config.mounts:
        message.mounts.add(
            container_path=mount.container_path,
            host_path=mount.host_path,
            readonly=mount.readonly,
            propagation=_PROPAGATION.get(mount.propagation, pb.PROPAGATION_PRIVATE),
            recursive_read_only=mount.recursive_readonly,
            selinux_relabel=mount.selinux_relabel,
            image=pb.ImageSpec(image=mount.image) if mount.image else None,
            image_sub_path=mount.image_sub_path,
            uidMappings=ids,
            gidMappings=ids,
        )
    write_resources(config.resources, message.linux.resources)
    _write_security(config, sandbox_config, message.linux.security_context)
    return message


def write_resources(resources: Resources, message: pb.LinuxContainerResources) -> None:
    """Write cgroup values; 0 leaves what is there."""
    message.cpu_shares = resources.cpu_shares
    message.cpu_quota = resources.cpu_quota_us
    message.cpu_period = resources.cpu_period_us
    message.memory_limit_in_bytes = resources.memory_limit_bytes
    message.oom_score_adj = resources.oom_score_adj
    message.memory_swap_limit_in_bytes = resources.memory_swap_limit_bytes
    for page_size, limit in resources.hugepage_limits:
        message.hugepage_limits.add(page_size=page_size, limit=limit)
    message.unified.update(resources.unified)


def _write_security(
    config: ContainerConfig,
    sandbox_config: SandboxConfig,
    message: pb.LinuxContainerSecurityContext,
) -> None:
    security = config.security
    message.namespace_options.CopyFrom(_namespaces(sandbox_config.namespaces))
    if config.target_id:
        message.namespace_options.pid = pb.TARGET
        message.namespace_options.target_id = config.target_id
    message.privileged = security.privileged
    if security.run_as_user is not None:
        message.run_as_user.value = security.run_as_user
    message.run_as_username = security.run_as_username
    if security.run_as_group is not None:
        message.run_as_group.value = security.run_as_group
    message.supplemental_groups.extend(security.supplemental_groups)
    message.readonly_rootfs = security.readonly_rootfs
    message.no_new_privs = security.no_new_privs
    message.capabilities.add_capabilities.extend(security.add_capabilities)
    message.capabilities.drop_capabilities.extend(security.drop_capabilities)
    message.seccomp.CopyFrom(_profile(security.seccomp))
    if security.apparmor:
        message.apparmor.CopyFrom(_profile(security.apparmor))
    if security.selinux is not None:
        message.selinux_options.CopyFrom(pb.SELinuxOption(**asdict(security.selinux)))
    message.supplemental_groups_policy = pb.Strict if security.strict_groups else pb.Merge
    if not (security.privileged or (security.unmasked_proc and sandbox_config.namespaces.root_id)):
        message.masked_paths.extend(MASKED_PATHS)
        message.readonly_paths.extend(READONLY_PATHS)


def _namespaces(namespaces: Namespaces) -> pb.NamespaceOption:
    shared = pb.POD if namespaces.share_pid else pb.CONTAINER
    ids = _id_mappings(namespaces)
    return pb.NamespaceOption(
        network=pb.NODE if namespaces.host_network else pb.POD,
        pid=pb.NODE if namespaces.host_pid else shared,
        ipc=pb.NODE if namespaces.host_ipc else pb.POD,
        userns_options=pb.UserNamespace(mode=pb.POD, uids=ids, gids=ids) if ids else None,
    )


def _id_mappings(namespaces: Namespaces) -> list[pb.IDMapping]:
    root_id = namespaces.root_id
    return [pb.IDMapping(host_id=root_id, container_id=0, length=IDS_PER_POD)] if root_id else []


def _profile(profile: str) -> pb.SecurityProfile:
    if profile == "RuntimeDefault":
        return pb.SecurityProfile(profile_type=pb.SecurityProfile.RuntimeDefault)
    if profile == "Unconfined":
        return pb.SecurityProfile(profile_type=pb.SecurityProfile.Unconfined)
    name = profile.removeprefix("localhost/")
    return pb.SecurityProfile(profile_type=pb.SecurityProfile.Localhost, localhost_ref=name)
