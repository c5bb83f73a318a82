"""Keeps a volume from going back to a directory that it has left. Pure.

A move or a restore points a PersistentVolume at a new directory. A restore of the store takes that
back, and the pod would start on stale files. So the node that has the old directory gets a mark on
its disk, which outlasts both the store and the directory:

    the switch:   the same patch sets `SWITCHED`, and `ORDER` + key with a `Mark`, on the volume
    provisioner:  copies the order to the old Node, whenever that exists
    agent:        writes the mark, and answers `done`
    provisioner:  removes the order from the volume, and then from the Node

A volume that points at a marked directory follows the mark, also over several nodes:

    agent:        mounts nothing, and sets `STALE` + key with a `StaleReport` on its Node
    provisioner:  announces the mark's place as `claim_hold.NEXT`, which then needs no hold
    the switch:   sets `ORDER` + key with an `Arrival`, so that the next node looks at its own marks
    agent:        deletes a pod that is now on the wrong node, if a controller replaces it

The files may have changed their volume in between. Take a snapshot with volume X on node-1. X is
deleted, `wherry undo` gives its files to Y, and Y moves to `pvc-Y.a` on node-2. The restored X has
no directory, and the mark of `pvc-Y` names X among the owners. So X goes to `pvc-X.a` on node-2,
and `SWITCHED` tells that node that Y's files are X's own.

`wherry undo` may also give a PVC another volume, and leave the present one Released. The
provisioner then orders a mark for that one's directory, with the other volume as the last owner.

See docs/adr/0223-volumes-follow-their-files.md.
"""

import hashlib
from collections.abc import Iterable, Mapping
from typing import Final, TypeVar

import msgspec

from wherry.api import local_path
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes.kept import owner_key

T = TypeVar("T")
SWITCHED: Final = "local-path.wherry.io/switched"
"""On a volume: its last `Switch`."""
ORDER: Final = "superseded.local-path.wherry.io/"
STALE: Final = "stale.local-path.wherry.io/"
MAX_OWNERS: Final = 16


class Place(msgspec.Struct, frozen=True):
    """A directory on a node; `hostname` is the node's label `kubernetes.io/hostname`."""

    node: str
    hostname: str
    path: str


class Mark(msgspec.Struct, frozen=True, kw_only=True):
    """Says that the files which were in `directory` on `node` live on in `successor`.

    Attributes:
        revision: The store's, at the switch. It orders the marks of different nodes.
        owners: The `owner_key` of each volume that has had the files. The last one has the
            successor.
    """

    node: str
    directory: str
    successor: Place
    revision: int
    namespace: str
    owners: tuple[str, ...]


class Arrival(msgspec.Struct, frozen=True, kw_only=True):
    """Tells `node` that `volume` has followed a mark to it; a volume needs no pod to go on."""

    node: str
    volume: str


class StaleReport(msgspec.Struct, frozen=True, kw_only=True):
    """An agent's word that `volume`, while it points at `directory`, has to follow `mark`."""

    volume: str
    directory: str
    mark: Mark


class Switch(msgspec.Struct, frozen=True, omit_defaults=True):
    """When a volume last left a directory.

    Attributes:
        aliases: The `owner_key` of other volumes whose files are its own.
        is_displaced: It still points at that directory, and its PVC has another volume.
    """

    revision: int = 0
    aliases: tuple[str, ...] = ()
    is_displaced: bool = False


def annotation_key(prefix: str, directory: str) -> str:
    """Return the annotation about `directory`, whose own name may be too long for one."""
    return prefix + hashlib.sha256(directory.encode()).hexdigest()[:16]


def encode(value: Mark | Arrival | StaleReport | Switch) -> str:
    return msgspec.json.encode(value).decode()


def parse(text: str, type_: type[T]) -> T | None:
    """Parse an annotation of this protocol; None if it is missing, invalid or the answer `done`."""
    try:
        return msgspec.json.decode(text, type=type_)
    except msgspec.MsgspecError:
        return None


def parse_order(text: str) -> Mark | Arrival | None:
    return parse(text, Mark) or parse(text, Arrival)


def with_prefix(annotations: Mapping[str, str], prefix: str) -> dict[str, str]:
    return {key: text for key, text in annotations.items() if key.startswith(prefix)}


def last_switch(volume: PersistentVolume) -> Switch:
    return parse(volume.metadata.annotations.get(SWITCHED, ""), Switch) or Switch()


def own_keys(volume: PersistentVolume) -> tuple[str, ...]:
    """Return the `owner_key` of each volume whose files are those of `volume`; its own is last."""
    return (*last_switch(volume).aliases, owner_key(volume))


def leaving_annotations(
    volume: PersistentVolume, successor: Place, heir: PersistentVolume | None = None
) -> dict[str, str]:
    """Return the annotations for the patch that points `volume` at `successor`.

    With `heir`, the volume stays where it is, and its PVC has got that one instead.
    """
    revision = max(int(volume.metadata.resource_version or 0), last_switch(volume).revision + 1)
    mark = Mark(
        node=local_path.owner(volume.metadata.annotations),
        directory=local_path.path_of(volume),
        successor=successor,
        revision=revision,
        namespace=volume.claim_key.partition("/")[0],
        owners=own_keys(volume) if heir is None else (*own_keys(volume), owner_key(heir)),
    )
    switch = Switch(revision, is_displaced=heir is not None)
    return {SWITCHED: encode(switch), annotation_key(ORDER, mark.directory): encode(mark)}


def following_annotations(volume: PersistentVolume, node: str, switch: Switch) -> dict[str, str]:
    """Return the annotations for the patch that sends `volume` after its files, to `node`."""
    name = volume.metadata.name
    key = annotation_key(ORDER, f"{name} {node} {volume.metadata.resource_version}")
    return {SWITCHED: encode(switch), key: encode(Arrival(node=node, volume=name))}


def inherited_mark(volume: PersistentVolume, marks: Iterable[Mark]) -> Mark | None:
    """Return the newest mark that another directory got while it had the files of `volume`.

    A mark from before the volume's own last switch would lead it back, or in a circle.
    """
    keys = set(own_keys(volume))
    namespace = volume.claim_key.partition("/")[0]
    since = last_switch(volume).revision
    later = [
        each
        for each in marks
        if each.revision > since and each.namespace == namespace and keys & set(each.owners)
    ]
    return max(later, key=lambda each: each.revision, default=None)
