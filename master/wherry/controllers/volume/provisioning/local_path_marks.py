"""Has nodes mark the directories that volumes have left, and lets volumes follow the marks. Pure.

`wherry.api.volumes.superseded` has the protocol.
"""

from collections.abc import Iterable, Iterator, Mapping
from pathlib import PurePosixPath
from typing import Any, Final

import msgspec

from wherry.api import local_path
from wherry.api.kinds import NODE
from wherry.api.kinds import PERSISTENT_VOLUME as VOLUME
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM as CLAIM
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes.claim_hold import NEXT, Next, annotation_patch
from wherry.api.volumes.kept import DISPLACED, RESTORING, owner_key
from wherry.api.volumes.superseded import (
    MAX_OWNERS,
    ORDER,
    STALE,
    Place,
    StaleReport,
    Switch,
    last_switch,
    leaving_annotations,
    parse,
    parse_order,
    with_prefix,
)
from wherry.control.framework import (
    NOTHING,
    Action,
    Caches,
    Environment,
    Patch,
    Result,
    Source,
    own_key,
)
from wherry.control.guarded import patch, warning
from wherry.controllers.volume.pvc_indexes import VOLUMES_BY_CLAIM, volumes_bound_to_claim

_RETRY_S: Final = 1.0


def _annotate_node(name: str, annotations: Mapping[str, str | None]) -> Patch:
    return Patch(NODE, "", name, {"metadata": {"annotations": dict(annotations)}})


def _orders(volume: PersistentVolume | None) -> Iterator[tuple[str, str, str]]:
    """Yield the node, the key and the text of each order on a volume."""
    for key, text in with_prefix(volume.metadata.annotations if volume else {}, ORDER).items():
        if order := parse_order(text):
            yield order.node, key, text


def _ordered_node_keys(_caches: Caches, old: Any, new: Any) -> Iterable[str]:
    return sorted({node for volume in (old, new) for node, _, _ in _orders(volume)})


def _node_keys_for_orders(_caches: Caches, old: Any, new: Any) -> Iterable[str]:
    if new is None:
        return ()
    is_new = old is None or old.metadata.uid != new.metadata.uid
    has_orders = is_new or any(with_prefix(n.metadata.annotations, ORDER) for n in (old, new))
    return (new.metadata.name,) if has_orders else ()


class MarkCourier:
    """Carries the orders to mark a directory from the volumes to the Nodes, which agents watch."""

    indices = ()
    sources = (Source(NODE, _node_keys_for_orders), Source(VOLUME, _ordered_node_keys))

    def __init__(self, name: str) -> None:
        self.name = f"{name}-marks"

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Deliver the orders for the Node `key`, and remove those that its agent has answered."""
        if (node := env.caches[NODE].get(key)) is None:
            return NOTHING
        delivered = with_prefix(node.metadata.annotations, ORDER)
        changes: dict[str, str | None] = {
            name: None for name, text in delivered.items() if text == local_path.DONE
        }
        actions: list[Action] = []
        for volume in env.caches[VOLUME].values():
            for _, name, text in (each for each in _orders(volume) if each[0] == key):
                if name not in delivered:
                    changes[name] = text
                elif delivered[name] == local_path.DONE:
                    changes.pop(name, None)
                    answered = {"metadata": {"annotations": {name: None}}}
                    actions.append(patch(VOLUME, volume.metadata, answered))
        if changes:
            actions.append(_annotate_node(key, changes))
        return Result(actions)


def _displaced_volume_keys(caches: Caches, _old: Any, new: Any) -> Iterable[str]:
    if new is None or not new.bound:
        return ()
    return [
        each.metadata.name
        for each in volumes_bound_to_claim(caches, new.metadata.key)
        if DISPLACED in each.metadata.annotations
    ]


class DisplacementMarker:
    """Orders a mark for each volume whose PVC has got another one from `wherry undo`."""

    indices = (VOLUMES_BY_CLAIM,)
    sources = (
        Source(VOLUME, own_key),
        Source(CLAIM, _displaced_volume_keys),
        Source(NODE, lambda *_: ()),
    )

    def __init__(self, name: str) -> None:
        self.name = f"{name}-displaced"

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Order the mark for the volume `key` once, when the next PVC of that name has files."""
        volume: PersistentVolume | None = env.caches[VOLUME].get(key)
        if volume is None or DISPLACED not in volume.metadata.annotations:
            return NOTHING
        claim = env.caches[CLAIM].get(volume.claim_key)
        if claim is None or not claim.bound or last_switch(volume).is_displaced:
            return NOTHING
        heir: PersistentVolume | None = env.caches[VOLUME].get(claim.spec.volume_name)
        if heir is None or RESTORING in claim.metadata.annotations:
            return Result(again_s=_RETRY_S) if heir is None else NOTHING
        node = local_path.owner(heir.metadata.annotations)
        if heir is volume or not (node and local_path.owner(volume.metadata.annotations)):
            return NOTHING
        labels = found.metadata.labels if (found := env.caches[NODE].get(node)) else {}
        successor = Place(node, labels.get(local_path.HOSTNAME, node), local_path.path_of(heir))
        notes = leaving_annotations(volume, successor, heir)
        return Result([patch(VOLUME, volume.metadata, {"metadata": {"annotations": notes}})])


def place_to_follow(node: str, report: StaleReport, volume: PersistentVolume) -> Next | None:
    """Return where `volume` goes; None if it is not where the reporting `node` says.

    So a node can send only its own volumes away, and only to a directory with the volume's name.
    """
    is_there = local_path.path_of(volume) == report.directory
    if not is_there or local_path.owner(volume.metadata.annotations) != node:
        return None
    mark = report.mark
    newer = PurePosixPath(mark.successor.path)
    suffix = newer.suffix.removeprefix(".") or f"r{mark.revision}"
    path = newer.parent / f"{volume.metadata.name}.{suffix}"
    if (mark.successor.node, str(path)) == (node, report.directory):
        return None
    known = last_switch(volume)
    aliases = dict.fromkeys((*known.aliases, *mark.owners[-1:]))
    aliases.pop(owner_key(volume), None)
    return Next(
        id=suffix,
        node=mark.successor.node,
        hostname=mark.successor.hostname,
        path=str(path),
        follows=Switch(max(known.revision, mark.revision), tuple(aliases)[-MAX_OWNERS:]),
    )


def _node_keys_with_reports(_caches: Caches, _old: Any, new: Any) -> Iterable[str]:
    has_reports = new is not None and with_prefix(new.metadata.annotations, STALE)
    return (new.metadata.name,) if has_reports else ()


class MarkFollower:
    """Sends a volume after its files, when its node reports that it points at a stale directory."""

    indices = ()
    sources = (Source(NODE, _node_keys_with_reports),)

    def __init__(self, name: str) -> None:
        self.name = f"{name}-follower"

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Handle the reports of the Node `key`; one stays until its volume has gone elsewhere."""
        node = env.caches[NODE].get(key)
        reports = with_prefix(node.metadata.annotations, STALE) if node else {}
        actions: list[Action] = []
        finished = []
        for name, text in reports.items():
            found = await _read_volume_to_follow(key, parse(text, StaleReport), env)
            if found is None:
                finished.append(name)
            elif NEXT not in found[0].metadata.annotations:
                actions += _announce(key, *found)
        if finished:
            actions.append(_annotate_node(key, dict.fromkeys(finished)))
        return Result(actions, again_s=_RETRY_S if len(finished) < len(reports) else None)


async def _read_volume_to_follow(
    node: str, report: StaleReport | None, env: Environment
) -> tuple[PersistentVolume, Next] | None:
    if report is None or not report.mark.owners or not await env.fetch(VOLUME, report.volume):
        return None
    volume = msgspec.convert(await env.fetch_object(VOLUME, report.volume, ""), PersistentVolume)
    successor = report.mark.owners[-1].partition("/")[0]
    if successor != report.volume and await env.fetch(VOLUME, successor):
        return None  # the files belong to a volume that still exists
    place = place_to_follow(node, report, volume)
    return None if place is None else (volume, place)


def _announce(node: str, volume: PersistentVolume, place: Next) -> list[Action]:
    message = (
        f"The volume pointed at {local_path.path_of(volume)} on node {node}, which a move or a "
        f"restore has superseded. It follows its files to {place.path} on node {place.node}"
    )
    return [
        patch(VOLUME, volume.metadata, annotation_patch(NEXT, place)),
        warning(VOLUME, volume.metadata, "VolumeFollowsFiles", message),
    ]
