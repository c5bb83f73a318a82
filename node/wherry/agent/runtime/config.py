"""Configurations of sandboxes and containers, as values. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from wherry.agent.spec.views import Pod

BACKOFF_ANNOTATION: Final = "wherry.io/restart-backoff-seconds"
"""On a container: how many seconds the next attempt waits after its end (see
`pod/lifecycle/restart.py`).
"""
GRACE_ANNOTATION: Final = "io.kubernetes.pod.terminationGracePeriod"
"""On a container: its pod's grace period, used when the agent knows nothing else of the pod."""
IMAGE_ANNOTATION: Final = "wherry.io/image"
"""On a container: the image as the pod names it; the runtime may show another name."""
INIT_ANNOTATION: Final = "wherry.io/init-container"
"""On init containers, which the hollow runtime ends at once."""
ROUND_ANNOTATION: Final = "wherry.io/restart-round"
"""On a container: how often all containers of its pod had been restarted (see the same file)."""
ROOT_ID_ANNOTATION: Final = "wherry.io/root-id"
"""On a sandbox: the host's id of the root in its user namespace (`Namespaces.root_id`)."""
IDS_PER_POD: Final = 65536
"""How many user and group ids the user namespace of a pod has."""
POD_NAME: Final = "io.kubernetes.pod.name"
POD_NAMESPACE: Final = "io.kubernetes.pod.namespace"
POD_UID: Final = "io.kubernetes.pod.uid"


class CgroupDriver(StrEnum):
    """The cgroup driver: systemd or the runtime creates cgroups, and they are named accordingly."""

    CGROUPFS = "cgroupfs"
    SYSTEMD = "systemd"


@dataclass(frozen=True, slots=True)
class PodRef:
    """Which pod a sandbox or container belongs to."""

    namespace: str
    name: str
    uid: str


def pod_ref(pod: Pod) -> PodRef:
    """Return the pod's identity."""
    return PodRef(pod.metadata.namespace, pod.metadata.name, pod.metadata.uid)


def log_directory(pod: PodRef, log_root: str) -> str:
    """Return `<root>/<namespace>_<name>_<uid>`, the kubelet's layout."""
    return f"{log_root}/{pod.namespace}_{pod.name}_{pod.uid}"


@dataclass(frozen=True, slots=True)
class DnsSettings:
    """A pod's resolv.conf."""

    servers: tuple[str, ...] = ()
    searches: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class PortMapping:
    """A `hostPort` of the node that is forwarded to a container's port."""

    container_port: int
    host_port: int
    protocol: str = "TCP"
    host_ip: str = ""


@dataclass(frozen=True, slots=True)
class Namespaces:
    """A pod's Linux namespace options: `hostNetwork`, `hostPID`, `hostIPC`, shared PIDs, users."""

    host_network: bool = False
    host_pid: bool = False
    host_ipc: bool = False
    share_pid: bool = False
    root_id: int = 0
    """The node's user and group id of the pod's root; 0: the pod has no user namespace."""


@dataclass(frozen=True, slots=True)
class Resources:
    """The cgroup limits of a container or sandbox; 0 means not set.

    The cpu quota is per `cpu_period_us`.
    """

    cpu_shares: int = 0
    cpu_quota_us: int = 0
    cpu_period_us: int = 100_000
    memory_limit_bytes: int = 0
    oom_score_adj: int = 0
    memory_swap_limit_bytes: int = 0
    hugepage_limits: tuple[tuple[str, int], ...] = ()
    """Bytes by page size, which is written as in the names of cgroup files: `2MB`."""
    unified: tuple[tuple[str, str], ...] = ()
    """Contents by file of cgroup v2; runc refuses them on v1."""


@dataclass(frozen=True, slots=True)
class SeLinuxLabel:
    """An SELinux label; the runtime chooses the parts that are empty."""

    user: str = ""
    role: str = ""
    type: str = ""
    level: str = ""


@dataclass(frozen=True, slots=True)
class SandboxConfig:
    """The configuration for `run_sandbox`."""

    pod: PodRef
    attempt: int
    hostname: str
    log_directory: str
    cgroup_parent: str = ""
    dns: DnsSettings = DnsSettings()
    ports: tuple[PortMapping, ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    namespaces: Namespaces = Namespaces()
    sysctls: Mapping[str, str] = field(default_factory=dict)
    privileged: bool = False
    selinux: SeLinuxLabel | None = None
    runtime_handler: str = ""
    resources: Resources | None = None
    """The sum over all containers, by which a runtime of virtual machines sizes the sandbox."""
    overhead: Resources | None = None


@dataclass(frozen=True, slots=True)
class Mount:
    """A bind mount; `propagation` is None, HostToContainer or Bidirectional."""

    container_path: str
    host_path: str
    readonly: bool = False
    propagation: str = "None"
    recursive_readonly: bool = False
    selinux_relabel: bool = False
    image: str = ""
    """The id of an image that is mounted in place of `host_path`."""
    image_sub_path: str = ""


@dataclass(frozen=True, slots=True)
class Device:
    """A device file of the node for a container; `permissions` is a subset of `rwm`."""

    container_path: str
    host_path: str
    permissions: str = "rwm"


@dataclass(frozen=True, slots=True)
class SecurityConfig:
    """Privileges of a container; `seccomp` is RuntimeDefault, Unconfined or a profile's path."""

    privileged: bool = False
    run_as_user: int | None = None
    run_as_group: int | None = None
    supplemental_groups: tuple[int, ...] = ()
    readonly_rootfs: bool = False
    no_new_privs: bool = False
    add_capabilities: tuple[str, ...] = ()
    drop_capabilities: tuple[str, ...] = ()
    seccomp: str = "RuntimeDefault"
    apparmor: str = ""
    """RuntimeDefault, Unconfined, `localhost/NAME`, or "" for the default where there is
    AppArmor.
    """
    selinux: SeLinuxLabel | None = None
    run_as_username: str = ""
    strict_groups: bool = False
    """Leave out the groups that the image's /etc/group gives the user."""
    unmasked_proc: bool = False


@dataclass(frozen=True, slots=True)
class ContainerConfig:
    """The configuration for `create_container`; `log_path` is below the sandbox's log directory."""

    name: str
    attempt: int
    image: str
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    working_dir: str = ""
    env: tuple[tuple[str, str], ...] = ()
    mounts: tuple[Mount, ...] = ()
    devices: tuple[Device, ...] = ()
    cdi_devices: tuple[str, ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    log_path: str = ""
    stdin: bool = False
    stdin_once: bool = False
    tty: bool = False
    target_id: str = ""
    """The container whose processes this one sees, for debugging."""
    resources: Resources = Resources()
    security: SecurityConfig = SecurityConfig()
