"""The agent's views of Pods, ConfigMaps and Secrets. Pure."""

import re
from typing import Any, Final

import msgspec

from wherry.agent.spec.lifecycle_views import Lifecycle, Probe, RestartRule
from wherry.agent.spec.security_views import PodSecurityContext, SecurityContext
from wherry.agent.spec.volume_views import FieldRef, ResourceFieldRef, Volume, VolumeDevice
from wherry.api import mesh
from wherry.api.objects import (
    Affinity,
    Condition,
    ContainerPort,
    Decoder,
    ObjectMeta,
    ResourceRequirements,
    Toleration,
    View,
)
from wherry.api.objects.pod import ExtendedResourceClaimStatus, PodIP, PodResourceClaim

CONFIG_SOURCE: Final = "kubernetes.io/config.source"
CRITICAL_PRIORITY: Final = 2_000_000_000


class LocalObjectReference(View, frozen=True, kw_only=True):
    """The name of an object in the pod's namespace."""

    name: str = ""


class KeySelector(View, frozen=True, kw_only=True):
    """`configMapKeyRef` and `secretKeyRef`."""

    name: str = ""
    key: str = ""
    optional: bool = False


class FileKeySelector(View, frozen=True, kw_only=True):
    """`fileKeyRef`: a variable of a file in an emptyDir."""

    volume_name: str = ""
    path: str = ""
    key: str = ""
    optional: bool = False


class EnvVarSource(View, frozen=True, kw_only=True):
    """The `valueFrom` of an environment variable; exactly one field is set."""

    config_map_key_ref: KeySelector | None = None
    secret_key_ref: KeySelector | None = None
    file_key_ref: FileKeySelector | None = None
    field_ref: FieldRef | None = None
    resource_field_ref: ResourceFieldRef | None = None


class EnvVar(View, frozen=True, kw_only=True):
    """An entry of a container's `.env`."""

    name: str = ""
    value: str = ""
    value_from: EnvVarSource | None = None


class EnvSource(View, frozen=True, kw_only=True):
    """`configMapRef` or `secretRef` of an `.envFrom`."""

    name: str = ""
    optional: bool = False


class EnvFrom(View, frozen=True, kw_only=True):
    """Entry of `.envFrom`: every key of an object, with a prefix."""

    prefix: str = ""
    config_map_ref: EnvSource | None = None
    secret_ref: EnvSource | None = None


class VolumeMount(View, frozen=True, kw_only=True):
    """Entry of `.volumeMounts`."""

    name: str = ""
    mount_path: str = ""
    sub_path: str = ""
    sub_path_expr: str = ""
    read_only: bool = False
    mount_propagation: str = ""
    recursive_read_only: str = ""

    @property
    def path(self) -> str:
        """Return `mountPath` as an absolute path, since the runtime orders mounts by depth."""
        return self.mount_path if self.mount_path.startswith("/") else f"/{self.mount_path}"


class ResizePolicy(View, frozen=True, kw_only=True):
    """Entry of `.resizePolicy`: NotRequired or RestartContainer, for cpu or memory."""

    resource_name: str = ""
    restart_policy: str = "NotRequired"


class Container(View, frozen=True, kw_only=True):
    """An app, init or ephemeral container of a Pod's spec, with all fields the agent uses."""

    name: str = ""
    image: str = ""
    image_pull_policy: str = ""
    command: list[str] = []
    args: list[str] = []
    working_dir: str = ""
    ports: list[ContainerPort] = []
    env: list[EnvVar] = []
    env_from: list[EnvFrom] = []
    resources: ResourceRequirements = ResourceRequirements()
    resize_policy: list[ResizePolicy] = []
    volume_mounts: list[VolumeMount] = []
    volume_devices: list[VolumeDevice] = []
    liveness_probe: Probe | None = None
    readiness_probe: Probe | None = None
    startup_probe: Probe | None = None
    lifecycle: Lifecycle = Lifecycle()
    security_context: SecurityContext = SecurityContext()
    termination_message_path: str = "/dev/termination-log"
    termination_message_policy: str = "File"
    stdin: bool = False
    stdin_once: bool = False
    tty: bool = False
    restart_policy: str | None = None
    restart_policy_rules: list[RestartRule] = []
    target_container_name: str = ""

    @property
    def is_sidecar(self) -> bool:
        """Tell whether this init container is a sidecar, with `restartPolicy: Always`."""
        return self.restart_policy == "Always"


class DnsOption(View, frozen=True, kw_only=True):
    """Entry of `.dnsConfig.options`."""

    name: str = ""
    value: str | None = None


class PodDnsConfig(View, frozen=True, kw_only=True):
    """A Pod's `.spec.dnsConfig`: additions to its resolv.conf."""

    nameservers: list[str] = []
    searches: list[str] = []
    options: list[DnsOption] = []


class HostAlias(View, frozen=True, kw_only=True):
    """Entry of `.hostAliases`: a line of /etc/hosts."""

    ip: str = ""
    hostnames: list[str] = []


class ReadinessGate(View, frozen=True, kw_only=True):
    """An entry of `.readinessGates`: a condition, set by others, that Ready waits for."""

    condition_type: str = ""


class PodSpec(View, frozen=True, kw_only=True):
    """A Pod's `.spec`."""

    node_name: str = ""
    containers: list[Container] = []
    init_containers: list[Container] = []
    ephemeral_containers: list[Container] = []
    volumes: list[Volume] = []
    resource_claims: tuple[PodResourceClaim, ...] = ()
    restart_policy: str = "Always"
    termination_grace_period_seconds: int = 30
    active_deadline_seconds: int | None = None
    dns_policy: str = "ClusterFirst"
    dns_config: PodDnsConfig | None = None
    host_network: bool = False
    host_pid: bool = msgspec.field(name="hostPID", default=False)
    host_ipc: bool = msgspec.field(name="hostIPC", default=False)
    share_process_namespace: bool = False
    security_context: PodSecurityContext = PodSecurityContext()
    image_pull_secrets: list[LocalObjectReference] = []
    hostname: str = ""
    hostname_override: str = ""
    subdomain: str = ""
    set_hostname_as_fqdn: bool = msgspec.field(name="setHostnameAsFQDN", default=False)
    host_aliases: list[HostAlias] = []
    enable_service_links: bool = True
    service_account_name: str = ""
    node_selector: dict[str, str] = {}
    readiness_gates: list[ReadinessGate] = []
    affinity: Affinity | None = None
    tolerations: list[Toleration] = []
    priority: int = 0
    priority_class_name: str = ""
    overhead: dict[str, str | int | float] = {}
    resources: ResourceRequirements | None = None
    runtime_class_name: str = ""
    host_users: bool = True
    os: dict[str, str] = {}

    @property
    def sidecars(self) -> list[Container]:
        """Return the init containers with `restartPolicy: Always`, in their order."""
        return [c for c in self.init_containers if c.is_sidecar]

    @property
    def used_volumes(self) -> list[Volume]:
        """Return the volumes that a container names; the others need not even exist."""
        names: set[str] = set()
        for container in (*self.init_containers, *self.containers, *self.ephemeral_containers):
            names.update(mount.name for mount in container.volume_mounts)
            names.update(device.name for device in container.volume_devices)
            files = (v.value_from.file_key_ref for v in container.env if v.value_from is not None)
            names.update(file.volume_name for file in files if file is not None)
        return [volume for volume in self.volumes if volume.name in names]


class ContainerStatus(View, frozen=True, kw_only=True):
    """A container's last reported status; states stay as JSON."""

    name: str = ""
    ready: bool = False
    started: bool | None = None
    restart_count: int = 0
    container_id: str = msgspec.field(name="containerID", default="")
    image_id: str = msgspec.field(name="imageID", default="")
    state: dict[str, Any] = {}
    last_state: dict[str, Any] = {}
    resources: ResourceRequirements | None = None


class PodStatus(View, frozen=True, kw_only=True):
    """The fields of a Pod's `.status` that the agent needs to compute the next status.

    `PodReporter.with_reported_status` must pass on each field that another component writes.
    """

    phase: str = ""
    reason: str = ""
    message: str = ""
    conditions: list[Condition] = []
    pod_ip: str = msgspec.field(name="podIP", default="")
    pod_ips: tuple[PodIP, ...] = msgspec.field(name="podIPs", default=())
    start_time: str | None = None
    resources: ResourceRequirements | None = None
    resource_claim_statuses: tuple[PodResourceClaim, ...] = ()
    extended_resource_claim_status: ExtendedResourceClaimStatus | None = None
    container_statuses: list[ContainerStatus] = []
    init_container_statuses: list[ContainerStatus] = []
    ephemeral_container_statuses: list[ContainerStatus] = []


class Pod(View, frozen=True, kw_only=True):
    """A Pod as the agent sees it; `.status` is the last one that an agent wrote."""

    metadata: ObjectMeta = ObjectMeta()
    spec: PodSpec = PodSpec()
    status: PodStatus = PodStatus()
    raw: bytes = b""
    """The JSON that the pod was decoded from: see `decode_pod`."""

    @property
    def dra_resources(self) -> set[str]:
        """Return the extended resources that the pod gets from a DRA driver, not from the node."""
        claim = self.status.extended_resource_claim_status
        return {each.resource_name for each in claim.request_mappings} if claim else set()

    @property
    def is_static(self) -> bool:
        """Tell whether this is a static pod, read from a manifest file on the node.

        The `kubernetes.io/config.source` annotation on a pod from the API does not count.
        """
        return not self.metadata.resource_version and CONFIG_SOURCE in self.metadata.annotations

    @property
    def is_critical(self) -> bool:
        """Tell whether the pod is static, or has one of the two system priority classes."""
        return self.is_static or self.spec.priority >= CRITICAL_PRIORITY

    @property
    def in_mesh(self) -> bool:
        """Tell whether the pod's traffic goes through a sidecar of the mesh."""
        spec = self.spec
        return not spec.host_network and mesh.has_sidecar(
            (each.name for each in spec.init_containers), (each.name for each in spec.volumes)
        )

    @property
    def mutable_metadata(self) -> tuple[dict[str, str], dict[str, str]]:
        """Return labels and annotations: the fields of the downward API that users may change."""
        return self.metadata.labels, self.metadata.annotations

    @property
    def full_name(self) -> str:
        """Return `name_namespace(uid)`, as in messages."""
        return f"{self.metadata.name}_{self.metadata.namespace}({self.metadata.uid})"

    @property
    def owners(self) -> tuple[str, ...]:
        """Return the pod's owners as `Kind/name`, plus the Deployment or CronJob above them.

        Those two are inferred from the name of the ReplicaSet or Job.

        A node may not read ReplicaSets and Jobs. A Deployment appends the pods' template hash to
        its name, and a CronJob the scheduled time in minutes.
        """
        suffix = f"-{self.metadata.labels.get('pod-template-hash')}"
        found = []
        for owner in self.metadata.owner_references:
            found.append(f"{owner.kind}/{owner.name}")
            if owner.kind == "ReplicaSet" and owner.name.endswith(suffix):
                found.append(f"Deployment/{owner.name.removesuffix(suffix)}")
            elif owner.kind == "Job" and (scheduled := re.fullmatch(r"(.+)-\d{8}", owner.name)):
                found.append(f"CronJob/{scheduled[1]}")
        return tuple(found)

    def container(self, name: str) -> Container | None:
        """Return the app, init or ephemeral container of that name."""
        spec = self.spec
        every = (*spec.containers, *spec.init_containers, *spec.ephemeral_containers)
        return next((c for c in every if c.name == name), None)

    def container_status(self, name: str) -> ContainerStatus | None:
        """Return the last reported status of the container of that name."""
        said = self.status
        every = (
            *said.container_statuses,
            *said.init_container_statuses,
            *said.ephemeral_container_statuses,
        )
        return next((s for s in every if s.name == name), None)


_decode = Decoder(Pod)


def decode_pod(raw: bytes) -> Pod:
    """Decode a pod, and keep its JSON in `raw`.

    The checkpoint holds that JSON, so an agent that is upgraded while every master is dead finds
    the fields that its predecessor did not know.
    """
    return msgspec.structs.replace(_decode(raw), raw=raw)


def pod_json(pod: Pod) -> dict[str, Any]:
    """Return the pod's JSON as received; hollow nodes keep only the fields of the view."""
    whole: dict[str, Any] = msgspec.json.decode(pod.raw or msgspec.json.encode(pod))
    own = ("raw", "rejection", "endingSince")  # of the view and of the checkpoint
    parts = {key: part for key, part in whole.items() if key not in own}
    return {"kind": "Pod", "apiVersion": "v1", **parts}


class ConfigMap(View, frozen=True, kw_only=True):
    """A ConfigMap; binary data is base64."""

    metadata: ObjectMeta = ObjectMeta()
    data: dict[str, str] = {}
    binary_data: dict[str, str] = {}


class Secret(View, frozen=True, kw_only=True):
    """A Secret; data is base64."""

    metadata: ObjectMeta = ObjectMeta()
    type: str = ""
    data: dict[str, str] = {}
