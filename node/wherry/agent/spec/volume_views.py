"""The agent's views of volumes. Pure."""

import msgspec

from wherry.api.objects import View
from wherry.api.objects.meta import LabelSelector
from wherry.api.objects.storage import HostPathSource, NFSSource, SecretReference

Quantity = str | int | float


class FieldRef(View, frozen=True, kw_only=True):
    """A downward API `fieldRef`, which names a pod field such as `metadata.labels['app']`."""

    field_path: str = ""


class ResourceFieldRef(View, frozen=True, kw_only=True):
    """A request or limit of a container, as `limits.cpu`, in units of `divisor`."""

    container_name: str = ""
    resource: str = ""
    divisor: Quantity = "0"


class KeyToPath(View, frozen=True, kw_only=True):
    """An entry of `.items` in a ConfigMap or Secret volume: maps a key to a file path."""

    key: str = ""
    path: str = ""
    mode: int | None = None


class EmptyDirSource(View, frozen=True, kw_only=True):
    """An `emptyDir` volume: a directory that lives as long as the pod."""

    medium: str = ""
    size_limit: Quantity | None = None


class ClaimSource(View, frozen=True, kw_only=True):
    """A PersistentVolumeClaim of the pod's namespace."""

    claim_name: str = ""
    read_only: bool = False


class InlineCSISource(View, frozen=True, kw_only=True):
    """A volume that a CSI driver makes for this pod alone."""

    driver: str = ""
    read_only: bool = False
    fs_type: str = ""
    volume_attributes: dict[str, str] = {}
    node_publish_secret_ref: SecretReference | None = None


class ImageSource(View, frozen=True, kw_only=True):
    """An `image` volume: the files of an OCI image, which the runtime mounts."""

    reference: str = ""
    pull_policy: str = ""


class VolumeDevice(View, frozen=True, kw_only=True):
    """Entry of a container's `.volumeDevices`."""

    name: str = ""
    device_path: str = ""


class ConfigMapSource(View, frozen=True, kw_only=True):
    """A `configMap` volume or projection, which shows a ConfigMap's keys as files."""

    name: str = ""
    items: list[KeyToPath] = []
    default_mode: int = 0o644
    optional: bool = False


class SecretSource(View, frozen=True, kw_only=True):
    """A `secret` volume, which shows a Secret's keys as files."""

    secret_name: str = ""
    items: list[KeyToPath] = []
    default_mode: int = 0o644
    optional: bool = False


class SecretProjection(View, frozen=True, kw_only=True):
    """A `secret` source of a projected volume; it has `name` in place of `secretName`."""

    name: str = ""
    items: list[KeyToPath] = []
    optional: bool = False


class DownwardFile(View, frozen=True, kw_only=True):
    """An item of a `downwardAPI` volume: a pod field or container resource as a file."""

    path: str = ""
    field_ref: FieldRef | None = None
    resource_field_ref: ResourceFieldRef | None = None
    mode: int | None = None


class DownwardSource(View, frozen=True, kw_only=True):
    """A `downwardAPI` volume or projection, which shows fields of the pod as files."""

    items: list[DownwardFile] = []
    default_mode: int = 0o644


class TokenProjection(View, frozen=True, kw_only=True):
    """A ServiceAccount token, bound to the pod."""

    path: str = "token"
    audience: str = ""
    expiration_seconds: int = 3600


class BundleProjection(View, frozen=True, kw_only=True):
    """ClusterTrustBundles: one by name, or those of a signer that the selector matches."""

    name: str = ""
    signer_name: str = ""
    label_selector: LabelSelector | None = None
    optional: bool = False
    path: str = ""


class CertificateProjection(View, frozen=True, kw_only=True):
    """A `podCertificate` projection: a key that the agent generates, and its certificate."""

    signer_name: str = ""
    key_type: str = ""
    max_expiration_seconds: int = 86_400
    user_annotations: dict[str, str] = {}
    credential_bundle_path: str = ""
    key_path: str = ""
    certificate_chain_path: str = ""


class Projection(View, frozen=True, kw_only=True):
    """Entry of a projected volume's `.sources`; one is set."""

    config_map: ConfigMapSource | None = None
    secret: SecretProjection | None = None
    downward_api: DownwardSource | None = msgspec.field(name="downwardAPI", default=None)
    service_account_token: TokenProjection | None = None
    cluster_trust_bundle: BundleProjection | None = None
    pod_certificate: CertificateProjection | None = None


class ProjectedSource(View, frozen=True, kw_only=True):
    """A `projected` volume, which merges several sources into one directory."""

    sources: list[Projection] = []
    default_mode: int = 0o644


class Volume(View, frozen=True, kw_only=True):
    """An entry of a Pod's `.spec.volumes`; all sources are None for an unsupported type."""

    name: str = ""
    empty_dir: EmptyDirSource | None = None
    host_path: HostPathSource | None = None
    config_map: ConfigMapSource | None = None
    secret: SecretSource | None = None
    downward_api: DownwardSource | None = msgspec.field(name="downwardAPI", default=None)
    projected: ProjectedSource | None = None
    persistent_volume_claim: ClaimSource | None = None
    ephemeral: View | None = None
    nfs: NFSSource | None = None
    csi: InlineCSISource | None = None
    image: ImageSource | None = None

    def claim_name(self, pod_name: str) -> str:
        """Return the name of the volume's PersistentVolumeClaim; "" if it has none."""
        if self.persistent_volume_claim is not None:
            return self.persistent_volume_claim.claim_name
        return f"{pod_name}-{self.name}" if self.ephemeral is not None else ""
