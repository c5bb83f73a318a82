"""An index of the cluster's objects for the mesh, which records the lookups made. Pure.

A topic is a question such as `("slices", "shop/cart")`: the EndpointSlices of that Service. A
translation reads only through `ObjectIndex.find`, so Pilot knows which translations a change
concerns without a list of dependencies that could be wrong.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from itertools import product
from typing import Any, Final

from wherry.addons.mesh.views import (
    DESTINATION_RULE,
    SPECS,
    VIRTUAL_SERVICE,
    IstioObject,
    MeshConfigMap,
    MeshPod,
)
from wherry.api import kinds
from wherry.api.gateway import HTTP_ROUTE, HttpRoute, Reference
from wherry.api.kinds import Kind
from wherry.api.objects import Decoder, EndpointSlice, ObjectMeta, Service, View, fence
from wherry.api.objects.service import SERVICE_NAME_LABEL, derived_name

Topic = tuple[str, ...]
_IMPORT: Final = ("multicluster.x-k8s.io", "ServiceImport")


class _Namespace(View, frozen=True):
    metadata: ObjectMeta = ObjectMeta()


DECODERS: Final[Mapping[Kind, Callable[[bytes], Any]]] = {
    kinds.POD: MeshPod.decode,
    kinds.NAMESPACE: Decoder(_Namespace),
    kinds.SERVICE: Decoder(Service),
    kinds.ENDPOINT_SLICE: Decoder(EndpointSlice),
    kinds.CONFIG_MAP: Decoder(MeshConfigMap),
    HTTP_ROUTE: Decoder(HttpRoute),
    **{kind: partial(IstioObject.decode, kind) for kind in SPECS},
}


class ObjectIndex:
    """The mesh's objects, indexed by topics: lookup keys such as `("slices", "shop/cart")`.

    The attribute `read` collects the topics that have been looked up.
    """

    def __init__(self) -> None:
        self._topics: dict[Topic, dict[tuple[str, str], Any]] = {}
        self.read: set[Topic] = set()

    def put(self, kind: Kind, old: Any, new: Any) -> set[Topic]:
        """Index `new` in place of `old` (None: absent); return the index keys of both."""
        before = set(_index_keys(old))
        after = set(_index_keys(new))
        key = (kind.kind, (old if new is None else new).metadata.key)
        for topic in before - after:
            del self._topics[topic][key]
            if not self._topics[topic]:
                del self._topics[topic]
        for topic in after:
            self._topics.setdefault(topic, {})[key] = new
        return before | after

    def __contains__(self, topic: Topic) -> bool:
        return topic in self._topics

    def find(self, *topic: str) -> Collection[Any]:
        """Return the objects under the index key `topic`, unordered, and record the lookup."""
        self.read.add(topic)
        return self._topics.get(topic, {}).values()

    def oldest_first(self, *topic: str) -> list[Any]:
        """Return the objects under the index key `topic`, oldest first, as conflicts are won."""
        return sorted(self.find(*topic), key=_age_key)

    def policies_selecting(self, kind: Kind, namespace: str, pod: MeshPod) -> list[IstioObject]:
        """Return the `kind` policies in `namespace` whose selector matches `pod`, oldest first.

        Policies without a selector are not included.
        """
        labels = pod.metadata.labels.items()
        found = (each for label in labels for each in self.find(kind.kind, namespace, *label))
        return sorted((each for each in found if pod.has_labels(each.labels)), key=_age_key)

    def get_service(self, key: str) -> Service | None:
        """Return the Service whose `namespace/name` is `key`, or None."""
        return next(iter(self.find("service", key)), None)

    def get_pod(self, key: str) -> MeshPod | None:
        """Return the pod whose `namespace/name` is `key`, or None."""
        return next(iter(self.find("pod", key)), None)

    def pod_by_ip(self, address: str) -> MeshPod | None:
        """Return the pod that has the IP `address`, or None; of several, the newest.

        An older pod with the same address has ended, but has not reported that yet.
        """
        return next(reversed(self.oldest_first("address", address)), None)


def _age_key(view: Any) -> tuple[str, str]:
    return view.metadata.creation_timestamp or "", view.metadata.key


def service_key(host: str, namespace: str) -> str:
    """Return the Service (`namespace/name`) that an Istio `host` in `namespace` refers to.

    A name in `clusterset.local` stands for the Service that has the ServiceImport's address.
    """
    name, *rest = host.removesuffix(".").split(".")
    if rest[2:] == ["clusterset", "local"]:
        name = derived_name(name)
    return f"{rest[0] if rest else namespace}/{name}"


def reference_key(ref: Reference, namespace: str) -> str:
    """Return `namespace/name` of a Gateway API reference to a Service or ServiceImport, else ""."""
    if (ref.group, ref.kind) == _IMPORT:
        return f"{ref.namespace or namespace}/{derived_name(ref.name)}"
    return f"{ref.namespace or namespace}/{ref.name}" if ref.is_a(kinds.SERVICE) else ""


def describe_service(key: str, name: str) -> str:
    """Return "Service NS/NAME" or "ServiceImport NS/NAME" for the Service `key` in messages.

    `name` is the name or host that the user wrote.
    """
    namespace, _, stored = key.partition("/")
    short = name.partition(".")[0]
    return f"{'Service' if short == stored else 'ServiceImport'} {namespace}/{short}"


def service_parents(route: HttpRoute) -> Iterator[tuple[Reference, str]]:
    """Yield an HTTPRoute's Service and ServiceImport `parentRefs`, each with the Service's key."""
    for ref in route.spec.parent_refs:
        if ref.kind == "Service" and ref.group in ("", "core"):
            yield ref, f"{ref.namespace or route.metadata.namespace}/{ref.name}"
        elif (ref.group, ref.kind) == _IMPORT:
            yield ref, reference_key(ref, route.metadata.namespace)


def _index_keys(view: Any) -> Iterator[Topic]:
    if view is None:
        return
    meta = view.metadata
    match view:
        case MeshPod():
            yield "pod", meta.key
            yield from (("address", each) for each in view.addresses)
            if view.guarded:
                yield "identity", view.spiffe_id
                scopes = product((meta.namespace, ""), ((), *meta.labels.items()))
                yield from (("pods with sidecar", scope, *label) for scope, label in scopes)
            elif view.addresses:
                yield "pods without sidecar", meta.namespace
        case Service():
            yield "service", meta.key
            if view.spec.selector:  # a pod that it selects has each of its labels, so one will do
                yield "selector", meta.namespace, *min(view.spec.selector.items())
        case EndpointSlice():
            yield "slices", f"{meta.namespace}/{meta.labels.get(SERVICE_NAME_LABEL)}"
        case _Namespace():
            if fence.is_fenced(meta.labels):
                yield "fence", meta.name
        case MeshConfigMap():
            yield ("settings",)
        case HttpRoute():
            yield "object", HTTP_ROUTE.kind, meta.key
            yield from _same_namespace_keys(
                HTTP_ROUTE, view, [key for _, key in service_parents(view)]
            )
        case _:
            yield "object", view.kind.kind, meta.key
            yield from _config_index_keys(view)


def _config_index_keys(config: IstioObject) -> Iterator[Topic]:
    kind = config.kind
    namespace = config.metadata.namespace
    if kind not in (VIRTUAL_SERVICE, DESTINATION_RULE):
        yield kind.kind, namespace, *min(config.labels.items(), default=())
    elif config.spec is not None:
        hosts = config.spec.hosts if kind == VIRTUAL_SERVICE else [config.spec.host]
        yield from _same_namespace_keys(
            kind, config, [service_key(each, namespace) for each in hosts]
        )


def _same_namespace_keys(
    kind: Kind, view: IstioObject | HttpRoute, services: list[str]
) -> Iterator[Topic]:
    """Yield a route's index keys for those `services` that are in its own namespace.

    A route must not redirect the traffic of another namespace's Service.
    """
    return ((kind.kind, key) for key in services if key.startswith(f"{view.metadata.namespace}/"))
