"""Views of the kinds that describe CSI drivers: CSIDriver, CSINode, capacities and attachments."""

import hashlib
from typing import Final

import msgspec

from wherry.api.objects.meta import LabelSelector, ObjectMeta
from wherry.api.objects.storage import CSISource, Quantity
from wherry.api.objects.view import View

RESOURCE_EXHAUSTED: Final = 8
"""The gRPC code with which a driver refuses to attach one more volume to a node."""


class TokenRequest(View, frozen=True, kw_only=True):
    """A token of the pod's ServiceAccount that a driver wants with each mount."""

    audience: str = ""
    expiration_seconds: int | None = None


class CSIDriverSpec(View, frozen=True, kw_only=True):
    """`.spec` of a CSIDriver; the defaults also hold for a driver without such an object."""

    attach_required: bool = True
    pod_info_on_mount: bool = False
    volume_lifecycle_modes: list[str] = []
    storage_capacity: bool = False
    fs_group_policy: str = "ReadWriteOnceWithFSType"
    token_requests: list[TokenRequest] = []
    service_account_token_in_secrets: bool = False
    requires_republish: bool = False
    node_allocatable_update_period_seconds: int | None = None


class CSIDriver(View, frozen=True, kw_only=True):
    """A CSIDriver, with the fields that decide how its volumes are attached and mounted."""

    metadata: ObjectMeta = ObjectMeta()
    spec: CSIDriverSpec = CSIDriverSpec()


class VolumeLimit(View, frozen=True, kw_only=True):
    """How many volumes of a driver a node can have; None is any number."""

    count: int | None = None


class CSINodeDriver(View, frozen=True, kw_only=True):
    """Entry of a CSINode's `.spec.drivers`: a CSI driver that is registered on the node."""

    name: str = ""
    node_id: str = msgspec.field(name="nodeID", default="")
    topology_keys: list[str] | None = None
    allocatable: VolumeLimit = VolumeLimit()


class CSINodeSpec(View, frozen=True, kw_only=True):
    """`.spec` of a CSINode."""

    drivers: list[CSINodeDriver] | None = None


class CSINode(View, frozen=True, kw_only=True):
    """A CSINode, which has the name of its Node."""

    metadata: ObjectMeta = ObjectMeta()
    spec: CSINodeSpec = CSINodeSpec()

    def driver(self, name: str) -> CSINodeDriver | None:
        """Return the entry of the CSI driver `name`; None if it is not registered on the node."""
        return next((each for each in self.spec.drivers or () if each.name == name), None)


class CSIStorageCapacity(View, frozen=True, kw_only=True):
    """The free capacity for new volumes of a StorageClass on the nodes in `node_topology`."""

    metadata: ObjectMeta = ObjectMeta()
    storage_class_name: str = ""
    node_topology: LabelSelector | None = None
    capacity: Quantity | None = None
    maximum_volume_size: Quantity | None = None


class AttachmentSource(View, frozen=True, kw_only=True):
    """`.spec.source` of a VolumeAttachment."""

    persistent_volume_name: str = ""


class VolumeAttachmentSpec(View, frozen=True, kw_only=True):
    """`.spec` of a VolumeAttachment; `attacher` is the driver."""

    attacher: str = ""
    node_name: str = ""
    source: AttachmentSource = AttachmentSource()


class VolumeError(View, frozen=True, kw_only=True):
    """A VolumeAttachment's last attach or detach error; `error_code` is a gRPC status code."""

    message: str = ""
    error_code: int | None = None


class VolumeAttachmentStatus(View, frozen=True, kw_only=True):
    """`.status` of a VolumeAttachment, which the driver's attacher writes."""

    attached: bool = False
    attachment_metadata: dict[str, str] = {}
    attach_error: VolumeError | None = None
    detach_error: VolumeError | None = None


class VolumeAttachment(View, frozen=True, kw_only=True):
    """A VolumeAttachment: the request to attach a CSI volume to a node, and its outcome."""

    metadata: ObjectMeta = ObjectMeta()
    spec: VolumeAttachmentSpec = VolumeAttachmentSpec()
    status: VolumeAttachmentStatus = VolumeAttachmentStatus()


def attachment_name(source: CSISource, node: str) -> str:
    """Return the name of a volume's VolumeAttachment, which controller and node both compute."""
    text = f"{source.volume_handle}{source.driver}{node}"
    return f"csi-{hashlib.sha256(text.encode()).hexdigest()}"
