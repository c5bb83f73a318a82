"""Annotations that keep a claim's pods stopped while its local-path volume is moved. Pure.

No workload is scaled down, so nothing has to be put back after a crash. Two annotations keep new
pods from starting: the scheduler does not place them, and an agent, which reads claim and volume
live before a pod's first mount, does not mount.

    1. `HOLD` on the claim. The holder changes it every few seconds.
    2. The holder lists the pods that have a node, and deletes them. Any other pod sees the hold.
    3. `NEXT` on the volume names a node and a directory, which the holder fills.
    4. One patch of the volume writes the new path and node, and removes `NEXT`. It also has
       the old directory marked (`superseded`).
    5. The holder removes `HOLD`.

The controller manager removes a `HOLD` that has not changed for `EXPIRES_S` by its own clock, and
a `NEXT` whose hold is gone. A holder that wakes up late cannot switch to a stale copy: step 4
names a resourceVersion at which `NEXT` stood, and no pod has started since.

Volumes of one pod must end on one node. Each `NEXT` therefore names the volume that is switched
`first`, and the controller manager makes the others follow that one.

See docs/adr/0147-volume-commands.md.
"""

from typing import Any, Final

import msgspec

from wherry.api import local_path
from wherry.api.objects import ObjectMeta
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes.kept import RESTORING
from wherry.api.volumes.superseded import Place, Switch, following_annotations, leaving_annotations

HOLD: Final = "volume.wherry.io/hold"
NEXT: Final = "volume.wherry.io/next"
EXPIRES_S: Final = 60.0


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of a claim's annotation `volume.wherry.io/hold`, which keeps pods stopped.

    `pods` has the uids of the pods to stop, and is None before they were listed.
    """

    id: str = ""
    reason: str = "an unknown holder"
    renewals: int = 0
    pods: list[str] | None = None


class Next(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of the annotation `volume.wherry.io/next`: where a volume is about to move.

    `id` identifies the hold, and `hostname` is the target node's `kubernetes.io/hostname` label.
    With `follows`, the files are there already, and no hold is needed.
    """

    id: str = ""
    node: str = ""
    hostname: str = ""
    path: str = ""
    first: str = ""
    follows: Switch | None = None


def record_of(claim: ObjectMeta) -> Record | None:
    """Parse a claim's annotation `volume.wherry.io/hold`; None if the claim has none.

    An unreadable value gives an empty Record, which also blocks pods until it expires.
    """
    try:
        return msgspec.json.decode(claim.annotations[HOLD], type=Record)
    except KeyError:
        return None
    except msgspec.MsgspecError:
        return Record()


def next_of(volume: ObjectMeta) -> Next | None:
    """Return the node and directory that a volume is about to move to; None without a move."""
    try:
        return msgspec.json.decode(volume.annotations[NEXT], type=Next)
    except KeyError:
        return None
    except msgspec.MsgspecError:
        return Next()


def why_held(claim: ObjectMeta, volume: PersistentVolume | None) -> str:
    """Return why a hold, a restore or a pending volume move keeps new pods off `claim`, else ""."""
    if (record := record_of(claim)) is not None:
        return f'persistentvolumeclaim "{claim.name}" is held for {record.reason}'
    if RESTORING in claim.annotations:
        return f'persistentvolumeclaim "{claim.name}" has an unfinished restore of kept files'
    if volume is not None and NEXT in volume.metadata.annotations:
        return f'persistentvolumeclaim "{claim.name}" is held for a change of its directory'
    return ""


def annotation_patch(name: str, value: Record | Next | None) -> dict[str, Any]:
    """Return the patch that sets the annotation `name` to `value` as JSON; None removes it."""
    text = None if value is None else msgspec.json.encode(value).decode()
    return {"metadata": {"annotations": {name: text}}}


def volume_move_patch(volume: PersistentVolume, place: Next) -> dict[str, Any]:
    """Return the patch that moves a volume to its announced directory and node."""
    term = {"key": local_path.HOSTNAME, "operator": "In", "values": [place.hostname]}
    if place.follows is None:
        notes = leaving_annotations(volume, Place(place.node, place.hostname, place.path))
    else:
        notes = following_annotations(volume, place.node, place.follows)
    return {
        "metadata": {"annotations": {NEXT: None, local_path.OWNER: place.node, **notes}},
        "spec": {
            "local": {"path": place.path},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [term]}]}},
        },
    }
