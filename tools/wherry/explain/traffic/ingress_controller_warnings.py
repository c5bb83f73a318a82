"""Runs Wherry's ingress controller code to see how it treats an Ingress or HTTPRoute. Pure.

The controller sees everything, but the user may not. A Secret or Service that the user may not read
is taken to be valid, and a conflicting route is looked for only in the user's own namespace if no
other may be listed.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, cast

from wherry.addons.ingress import views
from wherry.addons.ingress.cluster_view import NAME, NAMESPACE, IngressClusterView, ResolvedBackend
from wherry.addons.ingress.foreign_annotations import PREFIX
from wherry.addons.ingress.gateways import sharing
from wherry.addons.ingress.gateways.ingress_classes import (
    ClassState,
    sharing_classes,
    translate_classes,
)
from wherry.addons.ingress.gateways.own_address import OwnAddresses
from wherry.addons.ingress.gateways.placement import place_all
from wherry.addons.ingress.gateways.shared_address import OWN_CLASS
from wherry.addons.ingress.routing_table import Rule
from wherry.api import Json, gateway, kinds
from wherry.api.errors import BadRequestError, ForbiddenError, NotFoundError
from wherry.api.objects import ObjectMeta, Service, View
from wherry.api.objects.fence import patterns_of
from wherry.api.objects.own_addresses import RECORD_NAME
from wherry.explain.reader import CachedReader

if TYPE_CHECKING:
    from wherry.addons.ingress.routing_table_builder import RoutingPlan

T = TypeVar("T")
V = TypeVar("V", bound=View)
OLD_CLASS: Final = "kubernetes.io/ingress.class"
AUTH_SECRET: Final = f"{PREFIX}auth-secret"


class _LazyObjectMap(Mapping[str, V], Generic[V]):
    """A mapping that fetches an object by `namespace/name` on access; iterating it is empty."""

    def __init__(self, kind: kinds.Kind, view: type[V], reader: CachedReader) -> None:
        self._kind = kind
        self._view = view
        self._reader = reader

    def __getitem__(self, key: str) -> V:
        namespace, _, name = key.rpartition("/")
        with suppress(BadRequestError):
            if name and (found := self._reader.get_object(self._kind, self._view, name, namespace)):
                return found
        raise KeyError(key)

    def __iter__(self) -> Iterator[str]:
        return iter(())

    def __len__(self) -> int:
        return 0


class _LazySecrets(_LazyObjectMap[views.Secret]):
    """The Secrets by key. `get` is for the controller's own, which few users may read."""

    def get(self, key: str, default: Any = None) -> Any:
        with suppress(ForbiddenError):
            return super().get(key, default)
        return default


class _LazyNamespaces(_LazyObjectMap[gateway.Object]):
    """The namespaces by name, without those that the user may not read."""

    def __getitem__(self, key: str) -> gateway.Object:
        with suppress(ForbiddenError):
            return super().__getitem__(key)
        raise KeyError(key)


@dataclass(frozen=True, slots=True, kw_only=True)
class _UserVisibleCluster(IngressClusterView):
    """The ingress controller's view of the cluster, in which forbidden objects count as valid."""

    @property
    def own_service(self) -> Service:
        return Service()

    def resolve_backend(
        self, namespace: str, name: str, port: int | str, aliases: int = 0
    ) -> ResolvedBackend:
        with suppress(ForbiddenError):
            return IngressClusterView.resolve_backend(self, namespace, name, port, aliases)
        return ResolvedBackend()

    def resolve_host_backend(
        self, namespace: str, host: str, port: int, aliases: int = 0
    ) -> ResolvedBackend:
        with suppress(ForbiddenError):
            return IngressClusterView.resolve_host_backend(self, namespace, host, port, aliases)
        return ResolvedBackend()

    def read_secret(self, namespace: str, name: str, read: Callable[[views.SecretData], T]) -> T:
        with suppress(ForbiddenError):
            return IngressClusterView.read_secret(self, namespace, name, read)
        return cast("T", "")


def _list_by_key(
    kind: kinds.Kind, view: type[V], namespace: str, reader: CachedReader
) -> dict[str, V]:
    """List `kind` by key in all namespaces, or only in `namespace` if that is forbidden."""
    for scope in ("", namespace):
        with suppress(ForbiddenError, NotFoundError):
            found: Sequence[Any] = reader.list_objects(kind, view, scope)
            return {each.metadata.key: each for each in found}
    return {}


def _build_ingress_cluster(reader: CachedReader, **objects: Any) -> IngressClusterView:
    nothing: dict[str, Any] = {
        name: {} for name in ("gateway_classes", "gateways", "routes", "grants")
    }
    settings, record = (
        reader.get_if_permitted(kinds.CONFIG_MAP, views.IngressConfigMap, name, NAMESPACE)
        for name in (NAME, RECORD_NAME)
    )
    return _UserVisibleCluster(
        settings=settings or views.IngressConfigMap(),
        address_record=record or views.IngressConfigMap(),
        secrets=_LazySecrets(kinds.SECRET, views.Secret, reader),
        services=_LazyObjectMap(kinds.SERVICE, Service, reader),
        namespaces=_LazyNamespaces(kinds.NAMESPACE, gateway.Object, reader),
        slices_of=lambda _: (),
        **nothing | objects,
    )


def _ingress_classes(reader: CachedReader) -> dict[str, views.ControllerClass]:
    """Return the IngressClasses by name; if forbidden, only the add-on's class `wherry`."""
    with suppress(ForbiddenError):
        return {
            c.metadata.name: c
            for c in reader.list_objects(kinds.INGRESS_CLASS, views.ControllerClass)
        }
    return {
        OWN_CLASS: views.ControllerClass(
            metadata=ObjectMeta(name=OWN_CLASS),
            spec=views.ControllerClassSpec(controller=views.CONTROLLER),
        )
    }


def _build_routing_plan(cluster: IngressClusterView) -> "RoutingPlan":
    from wherry.addons.ingress.routing_table_builder import (
        build_routing_plan,  # slow, and most questions are about no Ingress
    )

    return build_routing_plan(cluster)


def ingress_warnings(ingress: Json, reader: CachedReader) -> list[tuple[str, str]] | None:
    """Return (reason, message) of each warning of Wherry's ingress controller on `ingress`.

    Return None if the Ingress belongs to another controller. Missing Services and Secrets are left
    to `missing_references.py`, which says more about them.
    """
    meta = ingress["metadata"]
    namespace = meta["namespace"]
    classes = _ingress_classes(reader)
    hosts = frozenset(rule.get("host", "") for rule in ingress["spec"].get("rules") or [{}])

    def index_related_ingresses() -> dict[str, dict[str, views.Ingress]]:
        """Index the Ingresses by host, and those with a password file also by `NAMESPACE/`."""
        found: dict[str, dict[str, views.Ingress]] = {}
        for key, each in _list_by_key(kinds.INGRESS, views.Ingress, namespace, reader).items():
            for host in [rule.host for rule in each.spec.rules] or [""]:
                found.setdefault(host, {})[key] = each
            if AUTH_SECRET in each.metadata.annotations:
                found.setdefault(f"{each.metadata.namespace}/", {})[key] = each
        return found

    def list_by_key(kind: kinds.Kind, view: type[V]) -> dict[str, V]:
        return reader.memoize(
            ("by key", kind, namespace), lambda: _list_by_key(kind, view, namespace, reader)
        )

    keys = frozenset(pattern for host in hosts for pattern in patterns_of(host))
    if AUTH_SECRET in (meta.get("annotations") or {}):
        keys |= {f"{namespace}/"}

    def compute_warnings() -> dict[str, list[tuple[str, str]]]:
        index = reader.memoize(("related ingresses", namespace), index_related_ingresses)
        routes = list_by_key(gateway.HTTP_ROUTE, gateway.HttpRoute)
        routes = {k: each for k, each in routes.items() if not keys.isdisjoint(each.spec.hostnames)}
        cluster = _build_ingress_cluster(
            reader,
            ingress_classes=classes,
            ingresses={name: each for key in keys for name, each in index.get(key, {}).items()},
            gateway_classes=list_by_key(gateway.GATEWAY_CLASS, views.ControllerClass)
            if routes
            else {},
            gateways=list_by_key(gateway.GATEWAY, gateway.Gateway) if routes else {},
            routes=routes,
            grants=list_by_key(gateway.REFERENCE_GRANT, gateway.ReferenceGrant),
        )
        return {
            each.ingress.metadata.key: [one for one in each.warnings if one not in each.missing]
            for each in _build_routing_plan(cluster).ingresses
        }

    translated = reader.memoize(("ingress table", namespace, keys), compute_warnings)
    found = translated.get(f"{namespace}/{meta['name']}")
    return None if found is None else list(dict.fromkeys(found))


def class_placement(
    name: str, namespace: str, reader: CachedReader
) -> tuple[ClassState | None, str]:
    """Return Wherry's IngressClass `name`, and what it exposes by sharing its address, or ""."""

    def place_classes() -> tuple[dict[str, ClassState], str]:
        ingresses = _list_by_key(kinds.INGRESS, views.Ingress, namespace, reader)
        cluster = _build_ingress_cluster(
            reader, ingress_classes=_ingress_classes(reader), ingresses=ingresses
        )
        addresses = OwnAddresses(cluster)
        places = place_all(cluster, addresses, set()).classes
        classes = translate_classes(cluster, places, addresses)
        return classes, sharing.describe_exposure(
            kinds.INGRESS_CLASS, sharing_classes(classes, ingresses.values())
        )

    classes, exposure = reader.memoize(("ingress classes", namespace), place_classes)
    state = classes.get(name)
    return state, exposure if state and not state.address else ""


def find_overriding_route(route: ObjectMeta, reader: CachedReader) -> tuple[str, str] | None:
    """Return (host and path, winner) if another route or Ingress overrides this HTTPRoute.

    Return None if the route loses no rule.
    """

    def find_overridden_routes() -> dict[str, tuple[str, str]]:
        def list_by_key(kind: kinds.Kind, view: type[V]) -> dict[str, V]:
            return _list_by_key(kind, view, route.namespace, reader)

        cluster = _build_ingress_cluster(
            reader,
            ingress_classes=list_by_key(kinds.INGRESS_CLASS, views.ControllerClass),
            ingresses=list_by_key(kinds.INGRESS, views.Ingress),
            gateway_classes=list_by_key(gateway.GATEWAY_CLASS, views.ControllerClass),
            gateways=list_by_key(gateway.GATEWAY, gateway.Gateway),
            routes=list_by_key(gateway.HTTP_ROUTE, gateway.HttpRoute),
            grants=list_by_key(gateway.REFERENCE_GRANT, gateway.ReferenceGrant),
        )
        winners: dict[object, str] = {}
        return {
            rule.owner: (rule.match.host + rule.match.path, winner)
            for rule in _build_routing_plan(cluster).table
            if isinstance(rule, Rule) and not (rule.match.fallback or rule.match.spelling)
            if (winner := winners.setdefault((rule.port, rule.match), rule.owner)) != rule.owner
        }

    return reader.memoize("route table", find_overridden_routes).get(f"HTTPRoute/{route.key}")
