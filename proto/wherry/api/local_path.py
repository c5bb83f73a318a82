"""What the local-path provisioner and the agents agree on. Pure.

The provisioner runs in the controller manager and writes the PersistentVolumes. An agent makes a
volume's directory at the first mount. It is asked to remove it through its Node, which it watches anyway:

    provisioner: annotation `reclaim.local-path.wherry.io/VOLUME: requested` on the Node
    agent:       reads the volume, removes the directory, answers `done` or with the error
    provisioner: deletes the volume, then the annotation

See docs/adr/0091-storage.md.
"""

from collections.abc import Mapping
from typing import Final

from wherry.api.objects.storage import PROVISIONED_BY

PROVISIONER: Final = "wherry.io/local-path"
RANCHER_PROVISIONER: Final = "rancher.io/local-path"
"""Its name in k3s. Volumes of such classes carry `PROVISIONER`, so that only Wherry deletes them."""
DIRECTORY: Final = "local-path.wherry.io/directory"
"""On a Node: where its agent keeps volumes."""
OWNER: Final = "local-path.wherry.io/node"
"""On a volume: the node that has its directory."""
RECLAIM: Final = "reclaim.local-path.wherry.io/"
REQUESTED: Final = "requested"
DONE: Final = "done"


def owner(annotations: Mapping[str, str]) -> str:
    """Return the node of a volume with these annotations, "" if it is not a local-path volume."""
    return annotations.get(OWNER, "") if annotations.get(PROVISIONED_BY) == PROVISIONER else ""


def reclaims(annotations: Mapping[str, str]) -> dict[str, str]:
    """Return the requests and answers in a Node's annotations, by volume."""
    return {k.removeprefix(RECLAIM): v for k, v in annotations.items() if k.startswith(RECLAIM)}
