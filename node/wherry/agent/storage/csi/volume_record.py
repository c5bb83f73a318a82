"""The agent's on-disk record of a pod's CSI volume, and the rules that read the record. Pure.

Source of paths, keys and rules: kubernetes `pkg/volume/csi`.
"""

import hashlib
from pathlib import Path

import msgspec

from wherry.agent.spec.volume_views import InlineCSISource
from wherry.agent.storage.interface import VolumeRequest
from wherry.agent.storage.projection import MountError
from wherry.api.objects.csi import CSIDriverSpec
from wherry.api.objects.storage import CSISource, SecretReference


class CSIVolumeRecord(msgspec.Struct, frozen=True, rename="camel"):
    """The on-disk state of a pod's CSI volume.

    It is written before the first call to the driver, so that a later agent can undo every call.

    Attributes:
        source: The volume.
        driver: The CSIDriver, as it was at the first call.
        target: Where the driver publishes the volume for this pod.
        staging: Where the driver stages the volume for all pods; "" without staging.
        attached: The volume needs a VolumeAttachment.
        publish_context: The driver's answer to the attachment.
        called: A call may have had an effect, which the tear-down must undo.
        published: The set-up has completed.
    """

    source: CSISource
    driver: CSIDriverSpec
    target: str
    staging: str
    attached: bool
    publish_context: dict[str, str] | None = None
    called: bool = True
    published: bool = False


def csi_source(request: VolumeRequest) -> CSISource:
    """Return the CSI source of the volume; an inline volume gets a generated `volumeHandle`."""
    if request.persistent is not None:
        return request.persistent.spec.csi or CSISource()
    inline = request.volume.csi or InlineCSISource()
    meta = request.pod.metadata
    secret = inline.node_publish_secret_ref
    return CSISource(
        driver=inline.driver,
        volume_handle=f"csi-{_digest(meta.uid + request.volume.name)}",
        read_only=inline.read_only,
        fs_type=inline.fs_type,
        volume_attributes=inline.volume_attributes,
        node_publish_secret_ref=secret
        and SecretReference(namespace=meta.namespace, name=secret.name),
    )


def new_record(
    request: VolumeRequest, driver: CSIDriverSpec, base: Path, *, stages: bool
) -> CSIVolumeRecord:
    """Return the record of a volume that is not mounted yet; `base` is `--kubelet-dir`.

    Raises:
        MountError: the CSIDriver does not allow this kind of volume.
    """
    source = csi_source(request)
    persistent = request.persistent is not None
    mode = "Persistent" if persistent else "Ephemeral"
    if mode not in (driver.volume_lifecycle_modes or ["Persistent"]):
        raise MountError(f'volume mode "{mode}" not supported by driver {source.driver}')
    target = base.joinpath(*request.directory.parts[-5:], "mount")
    shared = base / "plugins/kubernetes.io/csi" / source.driver / _digest(source.volume_handle)
    staging = str(shared / "globalmount") if stages and persistent else ""
    attached = persistent and driver.attach_required
    return CSIVolumeRecord(source, driver, str(target), staging, attached, called=False)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def access_modes(request: VolumeRequest) -> list[str]:
    """Return the PersistentVolume's `accessModes`; ReadWriteOnce for an inline volume."""
    return request.persistent.spec.access_modes if request.persistent else ["ReadWriteOnce"]


def volume_context(request: VolumeRequest, record: CSIVolumeRecord) -> dict[str, str]:
    """Return the CSI `volume_context`: `volumeAttributes`, plus pod info if `podInfoOnMount`."""
    pod = request.pod
    identity = {
        "csi.storage.k8s.io/pod.name": pod.metadata.name,
        "csi.storage.k8s.io/pod.namespace": pod.metadata.namespace,
        "csi.storage.k8s.io/pod.uid": pod.metadata.uid,
        "csi.storage.k8s.io/serviceAccount.name": pod.spec.service_account_name,
        "csi.storage.k8s.io/ephemeral": "true" if request.persistent is None else "false",
    }
    return record.source.volume_attributes | (identity if record.driver.pod_info_on_mount else {})


def allows_fs_group(request: VolumeRequest, record: CSIVolumeRecord) -> bool:
    """Tell whether the driver's `fsGroupPolicy` lets the agent apply the pod's fsGroup."""
    policy = record.driver.fs_group_policy
    if request.is_block or request.read_only or record.source.read_only or policy == "None":
        return False
    one_node = any(mode.startswith("ReadWriteOnce") for mode in access_modes(request))
    return policy == "File" or (one_node and record.source.fs_type != "")
