"""ComponentStatuses, computed from the Leases of scheduler and controller manager. Pure.

kube-apiserver asks the health port of each component. Here these ports listen on loopback only, so
the API server reads the Lease instead: a leader renews it every few seconds, and an expired one
means that the component is down.
"""

from collections.abc import Iterable
from typing import Final

from wherry.api import Object, kinds
from wherry.api.times import parse_time
from wherry.kinds.columns import Cell, Obj, build_columns, condition_of
from wherry.kinds.resource import Resource

NAMESPACE: Final = "kube-system"
STORE: Final = "etcd-0"
COMPONENTS: Final = {
    "controller-manager": "kube-controller-manager",
    "scheduler": "kube-scheduler",
}
"""Names of components, and of the Leases by which they elect their leaders."""


def component_statuses(leases: Iterable[Object], *, now: float) -> list[Object]:
    """Return the ComponentStatuses of controller manager, etcd and scheduler, sorted by name.

    Args:
        leases: The Leases in kube-system. Having read them proves that the store is healthy.
        now: Epoch seconds.
    """
    by_name = {lease["metadata"]["name"]: lease for lease in leases}
    found = {name: _lease_problem(by_name.get(lease), now) for name, lease in COMPONENTS.items()}
    return [
        _build_component_status(name, problem)
        for name, problem in sorted((found | {STORE: ""}).items())
    ]


def _lease_problem(lease: Object | None, now: float) -> str:
    spec = (lease or {}).get("spec") or {}
    if not spec.get("holderIdentity"):
        return "nobody leads"
    renewed = spec.get("renewTime")
    lasts_s = spec.get("leaseDurationSeconds") or 0
    if not renewed or parse_time(renewed) + lasts_s < now:
        return f"{spec['holderIdentity']} has not renewed its lease since {renewed}"
    return ""


def _build_component_status(name: str, problem: str) -> Object:
    condition = {"type": "Healthy", "status": "False" if problem else "True"}
    condition |= {"message": "", "error": problem} if problem else {"message": "ok"}
    return {
        "metadata": {"name": name},
        "apiVersion": "v1",
        "kind": "ComponentStatus",
        "conditions": [condition],
    }


def _healthy_condition_cell(field: str, otherwise: str = "") -> Cell:
    def cell(obj: Obj, _: float) -> str:
        return str((condition_of({"status": obj}, "Healthy") or {}).get(field, otherwise))

    return cell


def _status_cell(obj: Obj, now: float) -> str:
    words = {"True": "Healthy", "False": "Unhealthy"}
    return words.get(_healthy_condition_cell("status")(obj, now), "Unknown")


ROWS = (
    Resource(
        kinds.COMPONENT_STATUS,
        columns=build_columns(
            "Name",
            ("Status", _status_cell),
            ("Message", _healthy_condition_cell("message")),
            ("Error", _healthy_condition_cell("error")),
        ),
        short_names=("cs",),
        verbs=("get", "list"),
        stored_as=kinds.LEASE,
        deprecated="v1 ComponentStatus is deprecated in v1.19+",
        effect="answered from Leases",
    ),
)
