"""Bounds the sum of a fenced namespace's NetworkPolicies, and that of its Services.

Every node merges these into one table, for which the pods of all namespaces wait. A bound for each
object does not bound that table. Only a write that raises a total is refused, so a namespace that
is beyond a bound keeps its objects, and may edit and shrink them.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

import orjson

from wherry.api import Object, kinds
from wherry.apiserver.admission.builtin.object_size_limits import count_service_rules
from wherry.apiserver.admission.chain import AdmissionAttempt
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.write_plan import TxnGuard
from wherry.store.kv import Compare, CompareTarget, prefix_end


class _Total(NamedTuple):
    """Something that is summed; its maximum is `factor` times the annotation's number."""

    what: str
    measure: Callable[[Object], int]
    factor: int = 1


class _Bounds(NamedTuple):
    annotation: str
    default: int
    totals: tuple[_Total, ...]


def _rules(policy: Object) -> list[Object]:
    spec = policy.get("spec", {})
    return [*spec.get("ingress", ()), *spec.get("egress", ())]


def _of_rules(policy: Object, *fields: str) -> Iterator[Object]:
    return (each for rule in _rules(policy) for field in fields for each in rule.get(field, ()))


def _count_terms(selector: Object) -> int:
    values = (each.get("values") or [None] for each in selector.get("matchExpressions", ()))
    return len(selector.get("matchLabels", ())) + sum(map(len, values))


def _count_entries(policy: Object) -> int:
    count = len(_rules(policy)) + len(list(_of_rules(policy, "ports")))
    for peer in _of_rules(policy, "from", "to"):
        terms = sum(
            _count_terms(peer.get(each, {})) for each in ("podSelector", "namespaceSelector")
        )
        count += max(1, terms) + len(peer.get("ipBlock", {}).get("except", ()))
    return count + _count_terms(policy.get("spec", {}).get("podSelector", {}))


def _count_lookups(policy: Object) -> int:
    """Count what a node resolves against the pods of the whole cluster, at each pod's start."""
    named = sum(isinstance(port.get("port"), str) for port in _of_rules(policy, "ports"))
    return named + sum("namespaceSelector" in peer for peer in _of_rules(policy, "from", "to"))


_BOUNDS: Final = {
    kinds.NETWORK_POLICY: _Bounds(
        "wherry.io/fence-max-network-policies",
        50,
        (
            _Total("NetworkPolicies", lambda _: 1),
            _Total(
                "rules, ports, peers and selector values in NetworkPolicies", _count_entries, 20
            ),
            _Total("named ports and namespaceSelectors in NetworkPolicies", _count_lookups, 2),
        ),
    ),
    kinds.SERVICE: _Bounds(
        "wherry.io/fence-max-service-ports", 200, (_Total("Service ports", count_service_rules),)
    ),
}
KINDS: Final = frozenset(_BOUNDS)
ANNOTATIONS: Final = tuple(each.annotation for each in _BOUNDS.values())


def parse_count(text: str) -> int | None:
    """Parse the value of one of `ANNOTATIONS`; None if it is not a positive number."""
    return int(text) if re.fullmatch(r"[1-9][0-9]{0,8}", text) else None


async def refusals(
    attempt: AdmissionAttempt, view: AdmissionView, annotations: Mapping[str, str]
) -> list[str]:
    """Return why a write takes its fenced namespace beyond a bound; `annotations` are the latter's.

    The write's transaction holds only if no other object of the sum has been written meanwhile, so
    concurrent requests cannot each take the same remainder.
    """
    request = attempt.request
    new = attempt.object
    old = attempt.old
    if (bounds := _BOUNDS.get(request.resource.kind)) is None:
        return []
    growing = [t for t in bounds.totals if t.measure(new) > (t.measure(old) if old else 0)]
    if not growing:
        return []
    await view.wait_for_cache_sync()
    entries = view.list_in_namespace(request.resource, request.namespace)
    prefix = request.resource.key_prefix(request.namespace)
    newest = max((entry.revision for entry in entries), default=0)
    unchanged = Compare(prefix, CompareTarget.MOD, "<", newest + 1, prefix_end(prefix))
    attempt.guards.append(TxnGuard(unchanged))
    objects = [new, *(orjson.loads(e.object) for e in entries if e.key != request.store_key)]
    scale = parse_count(annotations.get(bounds.annotation, "")) or bounds.default
    return [
        f"it would have {count} {total.what}, and the maximum is {scale * total.factor}. Remove "
        f"some, or have an administrator set the namespace's annotation {bounds.annotation} "
        f"to {-(-count // total.factor)} or more"
        for total in growing
        if (count := sum(map(total.measure, objects))) > scale * total.factor
    ]
