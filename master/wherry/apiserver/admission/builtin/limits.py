"""LimitRange: default resources of containers, and bounds for containers, pods and claims.

The bounds hold for new pods and for pods that are resized.

Source: kubernetes `plugin/pkg/admission/limitranger`.
"""

from collections.abc import Iterable, Mapping
from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.api.kinds import Kind
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.pod.resources import qos_class
from wherry.kinds.quota_usage import pod_total
from wherry.kinds.rules.formats import quantity_value

Amounts = Mapping[str, str]
ANNOTATION: Final = "kubernetes.io/limit-ranger"
_LIMIT_RANGE: Final = BUILT_IN[kinds.LIMIT_RANGE]


class LimitRanger(AdmissionPlugin):
    """Applies the defaults and bounds of a namespace's LimitRanges to pods and PVCs."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to new and resized pods, and to writes of PersistentVolumeClaims."""
        if kind == kinds.PERSISTENT_VOLUME_CLAIM:
            return not subresource and operation is not AdmissionOperation.DELETE
        created = operation is AdmissionOperation.CREATE and not subresource
        return kind == kinds.POD and (created or subresource == "resize")

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Fill in the default requests and limits that containers lack."""
        kind = attempt.request.resource.kind
        if kind != kinds.POD or attempt.operation is not AdmissionOperation.CREATE:
            return
        for limit_range in _limit_ranges(attempt, view):
            apply_defaults(attempt.object, limit_range)

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse a pod or PersistentVolumeClaim whose resources violate a LimitRange."""
        kind = attempt.request.resource.kind
        obj = attempt.object
        claim = kind == kinds.PERSISTENT_VOLUME_CLAIM
        if obj["metadata"].get("deletionTimestamp"):
            return
        for limit_range in _limit_ranges(attempt, view):
            wrong = claim_problems(obj, limit_range) if claim else pod_problems(obj, limit_range)
            if wrong:
                said = list(dict.fromkeys(wrong))
                why = said[0] if len(said) == 1 else f"[{', '.join(said)}]"
                raise attempt.forbidden_error(why)


def _limit_ranges(attempt: AdmissionAttempt, view: AdmissionView) -> Iterable[Object]:
    return [
        orjson.loads(e.object)
        for e in view.list_in_namespace(_LIMIT_RANGE, attempt.request.namespace)
    ]


def _limits_of_type(limit_range: Object, type_: str) -> list[Object]:
    return [item for item in limit_range["spec"].get("limits", ()) if item["type"] == type_]


def apply_defaults(pod: Object, limit_range: Object) -> None:
    """Add a LimitRange's default requests and limits to a new pod's containers, in place.

    The annotation `kubernetes.io/limit-ranger` lists the added values.
    """
    requests: dict[str, str] = {}
    limits: dict[str, str] = {}
    for item in _limits_of_type(limit_range, "Container"):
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
    for item in _limits_of_type(limit_range, "Container"):
        for container in [*spec.get("containers", ()), *spec.get("initContainers", ())]:
            resources = container.get("resources", {})
            wrong += _limit_violations(
                item, resources.get("requests", {}), resources.get("limits", {})
            )
    for item in _limits_of_type(limit_range, "Pod"):
        wrong += _limit_violations(item, pod_total(spec, "requests"), pod_total(spec, "limits"))
    return wrong


def claim_problems(claim: Object, limit_range: Object) -> list[str]:
    """Return a message for each LimitRange bound that a PVC's storage request violates."""
    requests = claim["spec"].get("resources", {}).get("requests", {})
    wrong: list[str] = []
    for item in _limits_of_type(limit_range, "PersistentVolumeClaim"):
        wrong += _min_violations(item, requests, {})
        wrong += _max_violations(item, "request", requests, {})
    return wrong


def _limit_violations(item: Object, requests: Amounts, limits: Amounts) -> list[str]:
    return [
        *_min_violations(item, requests, limits),
        *_max_violations(item, "limit", limits, requests),
        *_ratio_violations(item, requests, limits),
    ]


def _min_violations(item: Object, requests: Amounts, limits: Amounts) -> Iterable[str]:
    for name, least in sorted(item.get("min", {}).items()):
        bound = f"minimum {name} usage per {item['type']} is {least}"
        if name not in requests:
            yield f"{bound}.  No request is specified"
        elif quantity_value(requests[name]) < quantity_value(least):
            yield f"{bound}, but request is {requests[name]}"
        elif name in limits and quantity_value(limits[name]) < quantity_value(least):
            yield f"{bound}, but limit is {limits[name]}"


def _max_violations(item: Object, needed: str, amounts: Amounts, others: Amounts) -> Iterable[str]:
    """Yield a message for each violated `max` of the LimitRange item `item`.

    `amounts` must have every bounded resource; `needed` ("request" or "limit") is their name in
    messages. `others` are checked only where present.
    """
    for name, most in sorted(item.get("max", {}).items()):
        bound = f"maximum {name} usage per {item['type']} is {most}"
        if name not in amounts:
            yield f"{bound}.  No {needed} is specified"
        elif quantity_value(amounts[name]) > quantity_value(most):
            yield f"{bound}, but {needed} is {amounts[name]}"
        elif name in others and quantity_value(others[name]) > quantity_value(most):
            yield f"{bound}, but request is {others[name]}"


def _ratio_violations(item: Object, requests: Amounts, limits: Amounts) -> Iterable[str]:
    for name, most in sorted(item.get("maxLimitRequestRatio", {}).items()):
        bound = f"{name} max limit to request ratio per {item['type']} is {most}"
        attempt = quantity_value(requests.get(name, "0"))
        limit = quantity_value(limits.get(name, "0"))
        if not attempt:
            yield f"{bound}, but no request is specified or request is 0"
        elif not limit:
            yield f"{bound}, but no limit is specified or limit is 0"
        elif limit / attempt > quantity_value(most):
            yield f"{bound}, but provided ratio is {float(limit / attempt):f}"
