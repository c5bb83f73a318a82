"""LimitRange: default resources of containers, and bounds for containers, pods and claims.

The bounds hold for new pods and for pods that are resized.

Source: kubernetes `plugin/pkg/admission/limitranger`.
"""

from collections.abc import Iterable, Mapping
from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.api.kinds import Kind
from wherry.apiserver.admission.chain import Attempt, Operation, Plugin
from wherry.apiserver.admission.view import View
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.pod.resources import qos_class
from wherry.kinds.rules.formats import amount_of
from wherry.kinds.usage import pod_total

Amounts = Mapping[str, str]
ANNOTATION: Final = "kubernetes.io/limit-ranger"
_LIMIT_RANGE: Final = BUILT_IN[kinds.LIMIT_RANGE]


class LimitRanger(Plugin):
    """Applies the defaults and bounds of a namespace's LimitRanges to pods and PVCs."""

    def handles(self, operation: Operation, kind: Kind, subresource: str) -> bool:
        """Apply to new and resized pods, and to writes of PersistentVolumeClaims."""
        if kind == kinds.PERSISTENT_VOLUME_CLAIM:
            return not subresource and operation is not Operation.DELETE
        created = operation is Operation.CREATE and not subresource
        return kind == kinds.POD and (created or subresource == "resize")

    async def mutate(self, attempt: Attempt, view: View) -> None:
        """Fill in the default requests and limits that containers lack."""
        kind = attempt.request.resource.kind
        if kind != kinds.POD or attempt.operation is not Operation.CREATE:
            return
        for limit_range in _limit_ranges(attempt, view):
            apply_defaults(attempt.object, limit_range)

    async def validate(self, attempt: Attempt, view: View) -> None:
        """Refuse a pod or PersistentVolumeClaim whose resources violate a LimitRange."""
        kind, obj = attempt.request.resource.kind, attempt.object
        claim = kind == kinds.PERSISTENT_VOLUME_CLAIM
        if obj["metadata"].get("deletionTimestamp"):
            return
        for limit_range in _limit_ranges(attempt, view):
            wrong = claim_problems(obj, limit_range) if claim else pod_problems(obj, limit_range)
            if wrong:
                said = list(dict.fromkeys(wrong))
                why = said[0] if len(said) == 1 else f"[{', '.join(said)}]"
                raise attempt.forbidden(why)


def _limit_ranges(attempt: Attempt, view: View) -> Iterable[Object]:
    return [orjson.loads(e.object) for e in view.within(_LIMIT_RANGE, attempt.request.namespace)]


def _limits(limit_range: Object, type_: str) -> list[Object]:
    return [item for item in limit_range["spec"].get("limits", ()) if item["type"] == type_]


def apply_defaults(pod: Object, limit_range: Object) -> None:
    """Add a LimitRange's default requests and limits to a new pod's containers, in place.

    The annotation `kubernetes.io/limit-ranger` lists the added values.
    """
    requests: dict[str, str] = {}
    limits: dict[str, str] = {}
    for item in _limits(limit_range, "Container"):
        requests |= item.get("defaultRequest", {})
        limits |= item.get("default", {})
    told = []
    for field, what in (("containers", "container"), ("initContainers", "init container")):
        for container in pod["spec"].get(field) or ():
            for part, defaults in (("requests", requests), ("limits", limits)):
                resources = container.get("resources") or {}
                given = resources.get(part) or {}
                names = sorted(defaults.keys() - given.keys())
                if names:
                    added = {name: defaults[name] for name in names}
                    container["resources"] = {**resources, part: {**given, **added}}
                    told.append(f"{', '.join(names)} {part[:-1]} for {what} {container['name']}")
    if told:
        text = f"LimitRanger plugin set: {'; '.join(told)}"
        pod["metadata"]["annotations"] = {
            **pod["metadata"].get("annotations", {}),
            ANNOTATION: text,
        }
        pod["status"] = {**pod.get("status", {}), "qosClass": qos_class(pod["spec"])}


def pod_problems(pod: Object, limit_range: Object) -> list[str]:
    """Return a message for each LimitRange bound that a pod or one of its containers violates."""
    spec = pod["spec"]
    wrong: list[str] = []
    for item in _limits(limit_range, "Container"):
        for container in [*spec.get("containers", ()), *spec.get("initContainers", ())]:
            resources = container.get("resources", {})
            wrong += _problems(item, resources.get("requests", {}), resources.get("limits", {}))
    for item in _limits(limit_range, "Pod"):
        wrong += _problems(item, pod_total(spec, "requests"), pod_total(spec, "limits"))
    return wrong


def claim_problems(claim: Object, limit_range: Object) -> list[str]:
    """Return a message for each LimitRange bound that a PVC's storage request violates."""
    requests = claim["spec"].get("resources", {}).get("requests", {})
    wrong: list[str] = []
    for item in _limits(limit_range, "PersistentVolumeClaim"):
        wrong += _too_small(item, requests, {})
        wrong += _too_large(item, "request", requests, {})
    return wrong


def _problems(item: Object, requests: Amounts, limits: Amounts) -> list[str]:
    return [
        *_too_small(item, requests, limits),
        *_too_large(item, "limit", limits, requests),
        *_too_far_apart(item, requests, limits),
    ]


def _too_small(item: Object, requests: Amounts, limits: Amounts) -> Iterable[str]:
    for name, least in sorted(item.get("min", {}).items()):
        bound = f"minimum {name} usage per {item['type']} is {least}"
        if name not in requests:
            yield f"{bound}.  No request is specified"
        elif amount_of(requests[name]) < amount_of(least):
            yield f"{bound}, but request is {requests[name]}"
        elif name in limits and amount_of(limits[name]) < amount_of(least):
            yield f"{bound}, but limit is {limits[name]}"


def _too_large(item: Object, needed: str, amounts: Amounts, others: Amounts) -> Iterable[str]:
    """Yield a message for each violated `max` of the LimitRange item `item`.

    `amounts` must have every bounded resource; `needed` ("request" or "limit") is their name in
    messages. `others` are checked only where present.
    """
    for name, most in sorted(item.get("max", {}).items()):
        bound = f"maximum {name} usage per {item['type']} is {most}"
        if name not in amounts:
            yield f"{bound}.  No {needed} is specified"
        elif amount_of(amounts[name]) > amount_of(most):
            yield f"{bound}, but {needed} is {amounts[name]}"
        elif name in others and amount_of(others[name]) > amount_of(most):
            yield f"{bound}, but request is {others[name]}"


def _too_far_apart(item: Object, requests: Amounts, limits: Amounts) -> Iterable[str]:
    for name, most in sorted(item.get("maxLimitRequestRatio", {}).items()):
        bound = f"{name} max limit to request ratio per {item['type']} is {most}"
        attempt, limit = amount_of(requests.get(name, "0")), amount_of(limits.get(name, "0"))
        if not attempt:
            yield f"{bound}, but no request is specified or request is 0"
        elif not limit:
            yield f"{bound}, but no limit is specified or limit is 0"
        elif limit / attempt > amount_of(most):
            yield f"{bound}, but provided ratio is {float(limit / attempt):f}"
