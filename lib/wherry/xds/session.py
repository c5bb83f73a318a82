"""The state of one Envoy's incremental xDS stream: which resources to send, and when. Pure.

Envoy answers 503 for a route whose cluster it lacks, so a change goes out in three steps:

    1. secrets, new and changed clusters, endpoints
    2. listeners and routes, once Envoy has acknowledged the clusters, which it does when they are
       warm
    3. the removal of clusters, once it has acknowledged listeners and routes

A cluster that changes stays warming until its endpoints come again, so they follow it unchanged.

A pod's own routes hold its policies. If Envoy refuses them, it would go on with older ones that may
allow more, so it gets routes that match no request.

Routes hold the values of headers, and a sidecar shows them to its pod. So a fenced pod gets plain
substitutes for the routes of other namespaces.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from wherry.wire.xds.discovery_pb2 import (
    DeltaDiscoveryRequest,
    DeltaDiscoveryResponse,
    Named,
    Packed,
    Resource,
)
from wherry.xds.resource import (
    CLUSTER,
    ENDPOINTS,
    FENCED,
    INBOUND,
    LISTENER,
    ROUTES,
    SECRET,
    ResourceKey,
    fence_marks,
)

Store = Mapping[ResourceKey, Resource]
"""The resources that a node has, each named as Envoy knows it."""
_WILDCARD: Final = (CLUSTER, LISTENER)
"""The resource types that Envoy subscribes to as a whole; it asks for the others by name."""
_MAX_NAMES: Final = 100_000


@dataclass(slots=True)
class _Subscription:
    versions: dict[str, str] = field(default_factory=dict)
    """What Envoy has or wants, by name; "" if it must be sent."""
    changed: set[str] = field(default_factory=set)
    unanswered: str = ""
    """The nonce of the last response, until Envoy accepts or refuses it."""


def _empty_resource(kind: str, name: str) -> Resource:
    content = Packed(type_url=kind, value=Named(name=name).SerializeToString())
    return Resource(name=name, version="empty", resource=content)


class DeltaSession:
    """The delta xDS session of the sidecar in the pod with uid `pod`.

    A session never sends resources that belong to another pod.
    """

    def __init__(self, pod: str) -> None:
        self._pod = pod
        self._types: dict[str, _Subscription] = {}
        self._unused: set[str] = set()
        """Removed clusters, whose removal is sent only after listeners and routes are
        acknowledged."""
        self._nonce = 0
        self._policies = ""
        """The nonce with which the pod's own routes were last sent."""
        self._refused = False

    def receive(self, request: DeltaDiscoveryRequest, store: Store) -> None:
        """Record a delta xDS request from Envoy: its subscriptions, and its ACK or NACK.

        Raises:
            ValueError: the client asks for an unknown type, or for too many names.
        """
        kind = request.type_url
        if kind not in (*_WILDCARD, SECRET, ENDPOINTS, ROUTES):
            raise ValueError(f"resources of the type {kind[:200]!r} are not served")
        had = {} if kind in self._types else dict(request.initial_resource_versions)
        if kind in _WILDCARD and kind not in self._types:
            self._types[kind] = _Subscription(had, set(had))
            self.mark_changed(key for key in store if key.type == kind)
        one = self._types.setdefault(kind, _Subscription())
        if kind not in _WILDCARD:
            for name in request.resource_names_unsubscribe:
                one.versions.pop(name, None)
                one.changed.discard(name)
            for name in request.resource_names_subscribe:
                # A cluster may be warming since an earlier stream.
                one.versions[name] = "" if kind == ENDPOINTS else had.get(name, "")
                one.changed.add(name)
        if len(one.versions) > _MAX_NAMES:
            raise ValueError(f"more than {_MAX_NAMES} resources of one type")
        if request.response_nonce == one.unanswered:
            one.unanswered = ""
        if request.HasField("error_detail") and request.response_nonce == self._policies != "":
            self._refused = True

    def mark_changed(self, keys: Iterable[ResourceKey]) -> None:
        """Mark the changed or removed resources `keys` for sending, if this Envoy subscribes."""
        for pod, kind, name in keys:
            one = self._types.get(kind)
            if one and (pod, kind, name) == (self._pod, ROUTES, FENCED):
                one.changed.update(one.versions)
            if (
                one
                and pod in ("", FENCED, self._pod)
                and (kind in _WILDCARD or name in one.versions)
            ):
                one.changed.add(name)

    def responses(self, store: Store) -> Iterator[DeltaDiscoveryResponse]:
        """Yield the xDS responses that may be sent now; none while Pilot does not know the pod."""
        if ResourceKey(self._pod, LISTENER, INBOUND) not in store:
            return
        if self._refused:
            self._refused = False
            yield self._build_response(ROUTES, [_empty_resource(ROUTES, INBOUND)], [])
        for kind in (SECRET, CLUSTER, ENDPOINTS):
            yield from self._change_responses(kind, store)
        if self._awaits_ack(CLUSTER):
            return
        for kind in (LISTENER, ROUTES):
            yield from self._change_responses(kind, store)
        if self._unused and not self._awaits_ack(LISTENER) and not self._awaits_ack(ROUTES):
            names = sorted(self._unused)
            self._unused = set()
            yield self._build_response(CLUSTER, [], names)

    def _awaits_ack(self, kind: str) -> bool:
        return kind in self._types and bool(self._types[kind].unanswered)

    def _change_responses(self, kind: str, store: Store) -> Iterator[DeltaDiscoveryResponse]:
        if (one := self._types.get(kind)) is None:
            return
        names = sorted(one.changed)
        one.changed = set()
        found = []
        gone = []
        for name in names:
            resource = self._find_resource(kind, name, store)
            if resource is None:
                gone += [name] if kind in _WILDCARD and one.versions.pop(name, "") else []
            elif resource.version != one.versions.get(name):
                one.versions[name] = resource.version
                found.append(resource)
        if kind == CLUSTER:
            self._unused = self._unused.union(gone).difference(each.name for each in found)
            self._resend_endpoints(each.name for each in found)
            gone = []
        if kind == ROUTES:  # one by one: Envoy drops the rest of a response after a bad route
            yield from map(self._route_response, found)
        elif found or gone:
            yield self._build_response(kind, found, gone)

    def _route_response(self, resource: Resource) -> DeltaDiscoveryResponse:
        response = self._build_response(ROUTES, [resource], [])
        if resource.name == INBOUND:
            self._policies = response.nonce
        return response

    def _find_resource(self, kind: str, name: str, store: Store) -> Resource | None:
        owners = [self._pod, ""]
        if kind == ROUTES and self._is_beyond_fence(name, store):
            owners.insert(1, FENCED)
        found = next(filter(None, (store.get(ResourceKey(e, kind, name)) for e in owners)), None)
        if found is None and kind in (ENDPOINTS, ROUTES):
            # Deleted since Envoy heard of it. Something that stayed warming would hold up all else.
            return None if self._types[kind].versions[name] else _empty_resource(kind, name)
        return found

    def _is_beyond_fence(self, routes: str, store: Store) -> bool:
        """Tell whether the pod is fenced, and `routes`, as `...|NAMESPACE/NAME`, are another's."""
        marks = fence_marks(routes.rpartition("|")[2].partition("/")[0])
        is_fenced, is_own = (ResourceKey(self._pod, ROUTES, mark) in store for mark in marks)
        return is_fenced and not is_own

    def _resend_endpoints(self, clusters: Iterable[str]) -> None:
        endpoints = self._types.get(ENDPOINTS, _Subscription())
        for name in endpoints.versions.keys() & clusters:
            endpoints.versions[name] = ""
            endpoints.changed.add(name)

    def _build_response(
        self, kind: str, resources: list[Resource], removed: list[str]
    ) -> DeltaDiscoveryResponse:
        self._nonce += 1
        nonce = self._types[kind].unanswered = str(self._nonce)
        return DeltaDiscoveryResponse(
            type_url=kind, resources=resources, removed_resources=removed, nonce=nonce
        )
