"""The Node authorizer's graph of the objects that belong to a node, read from the watch caches.

    node <- pod -> Secret, ConfigMap, ServiceAccount, ResourceClaim
                -> PersistentVolumeClaim <-> PersistentVolume -> Secret
    node <- PersistentVolume of the local-path provisioner
    node <- VolumeAttachment, PodCertificateRequest, ResourceSlice

Only the pods of each node are indexed. A pod is decoded when its node asks for something.
"""

from collections.abc import Mapping
from functools import cached_property
from typing import Any

import orjson

from wherry.api import kinds, local_path
from wherry.apiserver.access.authorization.pod_references import (
    CLAIMS,
    Reference,
    pod_references,
    volume_references,
)
from wherry.apiserver.cache.cache import WatchCache
from wherry.apiserver.cache.cursor import ChangeCursor
from wherry.apiserver.cache.entry_codec import CacheEntry
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.resource import Resource


class _PodReferences:
    def __init__(self, entry: CacheEntry) -> None:
        self._entry = entry

    @cached_property
    def references(self) -> set[Reference]:
        return pod_references(orjson.loads(self._entry.object))


class NodeGraph:
    """An index of the objects that each node's pods and volumes refer to."""

    def __init__(self, caches: Mapping[Resource, WatchCache]) -> None:
        self._caches = caches
        pods = caches[BUILT_IN[kinds.POD]]
        self._node_of = pods.codec.field_reader("spec.nodeName")
        self._pods: dict[str, dict[bytes, _PodReferences]] = {}
        self._cursor = ChangeCursor(pods, self._apply_pod_change, self._pods.clear)

    def belongs_to_node(self, node: str, wanted: Reference) -> bool:
        """Tell whether the object `wanted` belongs to `node`, through its pods or volumes.

        An object that a pod refers to belongs to the node even if the object does not exist.
        """
        for kind in (kinds.VOLUME_ATTACHMENT, kinds.POD_CERTIFICATE_REQUEST, kinds.RESOURCE_SLICE):
            if wanted[0] == kind.plural:
                found = self._get_cached(kind, wanted[1], wanted[2])
                return found is not None and found["spec"].get("nodeName") == node
        if wanted[0] == kinds.PERSISTENT_VOLUME.plural:
            volume = self._get_cached(kinds.PERSISTENT_VOLUME, "", wanted[2])
            if volume and local_path.owner(volume["metadata"].get("annotations", {})) == node:
                return True
        self._cursor.advance()
        pods = self._pods.get(node, {}).values()
        if any(wanted in pod.references for pod in reversed(pods)):  # mostly it is a new pod's
            return True
        claims = {each for pod in pods for each in pod.references if each[0] == CLAIMS}
        return any(wanted in self._volume_references(claim) for claim in claims)

    def _volume_references(self, claim: Reference) -> set[Reference]:
        found = self._get_cached(kinds.PERSISTENT_VOLUME_CLAIM, claim[1], claim[2])
        name = "" if found is None else found["spec"].get("volumeName", "")
        volume = self._get_cached(kinds.PERSISTENT_VOLUME, "", name)
        return set() if volume is None else volume_references(volume, claim)

    def _get_cached(self, kind: kinds.Kind, namespace: str, name: str) -> dict[str, Any] | None:
        row = BUILT_IN[kind]
        entry = self._caches[row].get(row.storage_key(namespace, name))
        return None if entry is None else orjson.loads(entry.object)

    def _apply_pod_change(self, old: CacheEntry | None, new: CacheEntry | None) -> None:
        if old is not None and (node := self._node_of(old.index)):
            del self._pods[node][old.key]
            if not self._pods[node]:
                del self._pods[node]
        if new is not None and (node := self._node_of(new.index)):
            self._pods.setdefault(node, {})[new.key] = _PodReferences(new)
