"""Which IngressClasses are this controller's, and at which address each is served. Pure."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from wherry.addons.ingress.cluster_view import IngressClusterView
from wherry.addons.ingress.gateways import sharing
from wherry.addons.ingress.gateways.own_address import OwnAddress, OwnAddresses, service_name
from wherry.addons.ingress.gateways.shared_address import OWN_CLASS
from wherry.addons.ingress.protection.keys import why_closed_by
from wherry.addons.ingress.routing_table import HTTP, HTTPS, STANDARD_PORTS
from wherry.addons.ingress.views import CONTROLLER, ControllerClass, Ingress
from wherry.api.kinds import INGRESS_CLASS
from wherry.api.objects import ObjectMeta

_OLD_CLASS: Final = "kubernetes.io/ingress.class"
_IS_DEFAULT: Final = "ingressclass.kubernetes.io/is-default-class"


@dataclass(slots=True)
class ClassState:
    """An IngressClass, its own address if it has one, and what is wrong with its annotation.

    Attributes:
        why_own: Why it needs its own address; "" at the shared one, None if it has no place yet.
        why_closed: Why its Ingresses answer 503.
    """

    meta: ObjectMeta
    why_own: str | None
    why_closed: str
    address: OwnAddress | None = None
    invalid: str = ""

    @property
    def ports(self) -> dict[int, int]:
        """Return HAProxy's ports for 80 and 443; none if the class is not served."""
        if self.address is None:
            return {HTTP: HTTP, HTTPS: HTTPS} if self.why_own == "" else {}
        return {public: port.number for public, port in self.address.ports.items()}


def class_name(ingress: Ingress) -> str:
    """Return the name of an Ingress's class; "" for the default."""
    return ingress.spec.ingress_class_name or ingress.metadata.annotations.get(_OLD_CLASS, "")


def own_classes(cluster: IngressClusterView) -> list[ObjectMeta]:
    """Return this controller's IngressClasses, sorted by name."""
    classes = (each for _, each in sorted(cluster.ingress_classes.items()))
    return [each.metadata for each in classes if each.spec.controller == CONTROLLER]


def default_classes(cluster: IngressClusterView) -> list[str]:
    """Return the names of any controller's classes that are marked as the default."""
    notes = {name: each.metadata.annotations for name, each in cluster.ingress_classes.items()}
    return sorted(name for name in notes if notes[name].get(_IS_DEFAULT) == "true")


def _own_default(cluster: IngressClusterView) -> str:
    """Return the class for Ingresses that name none; of several, the most private one."""
    marked = default_classes(cluster)
    defaults = [meta for meta in own_classes(cluster) if meta.name in marked]

    def privacy(meta: ObjectMeta) -> tuple[bool, bool]:
        asked = meta.annotations.get(sharing.ANNOTATION, sharing.SHARED)
        return asked != sharing.SHARED, meta.name != OWN_CLASS

    return max(reversed(defaults), key=privacy).name if defaults else ""


def ingresses_by_class(cluster: IngressClusterView) -> dict[str, list[Ingress]]:
    """Group the Ingresses by the name of their class, or else of this controller's default."""
    default = _own_default(cluster)
    found: dict[str, list[Ingress]] = {}
    for each in cluster.ingresses.values():
        found.setdefault(class_name(each) or default, []).append(each)
    return found


def translate_classes(
    cluster: IngressClusterView, places: Mapping[str, str | None], addresses: OwnAddresses
) -> dict[str, ClassState]:
    """Return this controller's classes by name, and the default one also under ""."""
    found: dict[str, ClassState] = {}
    for meta in own_classes(cluster):
        why_closed = cluster.why_all_closed or _why_closed(cluster.ingress_classes[meta.name])
        found[meta.name] = state = ClassState(meta, places[meta.name], why_closed)
        if state.why_own == "":
            addresses.released.add(service_name(INGRESS_CLASS, meta))
        elif state.why_own:
            state.address = addresses.add(INGRESS_CLASS, meta)
            try:
                state.address.requested = sharing.annotated_addresses(meta)
                for port in STANDARD_PORTS:
                    addresses.open_port(state.address, port)
            except ValueError as error:
                state.invalid = str(error)
    if default := _own_default(cluster):
        found[""] = found[default]
    return found


def _why_closed(of: ControllerClass) -> str:
    name = f"{INGRESS_CLASS.kind} {of.metadata.name}"
    if of.spec.parameters:  # other controllers keep address lists and logins there
        return f"spec.parameters of {name} is not supported; remove it"
    return why_closed_by(name, of.metadata.annotations)


def sharing_classes(
    classes: Mapping[str, ClassState], ingresses: Iterable[Ingress]
) -> list[ObjectMeta]:
    """Return the classes that have Ingresses at the shared address."""
    used = (classes[name] for name in sorted(classes.keys() & map(class_name, ingresses)))
    return list({each.meta.name: each.meta for each in used if each.why_own == ""}.values())
