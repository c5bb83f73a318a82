"""Annotations and helpers shared by the local-path provisioner and the node agents. Pure.

The provisioner runs in the controller manager and writes the PersistentVolumes. An agent makes a
volume's directory at the first mount. It is asked to remove it through its Node, which it watches
anyway:

    provisioner: annotation `reclaim.local-path.wherry.io/VOLUME: requested` on the Node
    agent:       reads the volume, moves its directory aside (`volumes.kept`) or removes it, and
                 answers `done` or with the error
    provisioner: deletes the volume, then the annotation

A volume that has once had its directory never gets a new, empty one without its owner's word:

    agent:       annotation `used.local-path.wherry.io/VOLUME` on the Node
    provisioner: sets `USED` on the volume, then removes that annotation

See docs/adr/0091-storage.md.
"""

from collections.abc import Mapping
from typing import Final

from wherry.api.objects import ObjectMeta
from wherry.api.objects.storage import PROVISIONED_BY, PersistentVolume

PROVISIONER: Final = "wherry.io/local-path"
RANCHER_PROVISIONER: Final = "rancher.io/local-path"
"""The local-path provisioner's name in k3s. Volumes of such classes carry `PROVISIONER`, so that
only Wherry deletes them."""
DIRECTORY: Final = "local-path.wherry.io/directory"
"""On a Node: where its agent keeps volumes."""
OWNER: Final = "local-path.wherry.io/node"
"""On a volume: the node that has its directory."""
HOSTNAME: Final = "kubernetes.io/hostname"
"""The label by which a volume's nodeAffinity names its node."""
USED: Final = "local-path.wherry.io/used"
"""On a volume: its directory has existed."""
REPORTED: Final = "used.local-path.wherry.io/"
RECLAIM: Final = "reclaim.local-path.wherry.io/"
REQUESTED: Final = "requested"
DONE: Final = "done"


def owner(annotations: Mapping[str, str]) -> str:
    """Return the node that holds a local-path volume, from the volume's annotations, or ""."""
    return annotations.get(OWNER, "") if annotations.get(PROVISIONED_BY) == PROVISIONER else ""


def path_of(volume: PersistentVolume) -> str:
    """Return the directory of a `local` volume, "" for any other."""
    return volume.spec.local.path if volume.spec.local is not None else ""


def directory(node_annotations: Mapping[str, str], volume: str, suffix: str) -> str:
    """Return the path `<root>/<volume>.<suffix>` under a node's local-path root directory.

    Return "" if the node's annotations name no such root.
    """
    root = node_annotations.get(DIRECTORY, "")
    return f"{root.rstrip('/')}/{volume}.{suffix}" if root.startswith("/") else ""


def why_foreign(claim: ObjectMeta, volume: PersistentVolume) -> str:
    """Return why `volume` is not a local-path volume bound to `claim`; "" if it is one."""
    name = volume.metadata.name
    ref = volume.spec.claim_ref
    if ref is None or ref.uid != claim.uid:
        return f"volume {name} is not bound to PVC {claim.name}"
    if not (owner(volume.metadata.annotations) and path_of(volume)):
        return f"PVC {claim.name} has volume {name}, which is not a local-path volume"
    return ""


def reclaims(annotations: Mapping[str, str]) -> dict[str, str]:
    """Return by volume name a Node's reclaim annotations: "requested", "done" or an error."""
    return {k.removeprefix(RECLAIM): v for k, v in annotations.items() if k.startswith(RECLAIM)}
