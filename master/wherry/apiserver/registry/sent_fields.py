"""Finds the fields that a write's field manager owns: those it sent, and their defaults.

The manager does not own values that the server chooses: a Job's selector, a Namespace's finalizer,
a Service's IP families. The registry prepares an object in place, so this module copies it first.
The common writes need no copy: their preparation touches only the status, which they never own. No
I/O.
"""

from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.kinds.resource import Resource
from wherry.kinds.strategy import Strategy, keep_field
from wherry.kinds.workload import TemplatedStrategy

_ALLOCATED: Final = ("clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy")
"""Service fields that Kubernetes' allocator fills in, so the writer does not own their defaults."""
_APP_ARMOR: Final = "container.apparmor.security.beta.kubernetes.io/"


def copy_sent_for_create(resource: Resource, obj: Object, *, generated: bool) -> Object | None:
    """Copy a new object as the client sent it, for computing `managedFields`.

    Return None if the server's preparation adds and drops no fields, so that no copy is needed.
    """
    if not _strategy_may_rewrite(resource, obj, "prepare_create"):
        return None
    asked = _deep_copy(obj)
    for field in ("deletionTimestamp", "deletionGracePeriodSeconds"):
        asked["metadata"].pop(field, None)
    if generated:  # a Namespace gets no label of a name that is not chosen yet
        del asked["metadata"]["name"]
    return asked


def copy_sent_for_update(resource: Resource, new: Object) -> Object | None:
    """Copy an updated object as the client sent it, for computing `managedFields`.

    Return None if the server's preparation adds and drops no fields, so that no copy is needed.
    """
    return _deep_copy(new) if _strategy_may_rewrite(resource, new, "prepare_update") else None


def copy_sent_status(resource: Resource, sent: Object) -> Object | None:
    """Copy `status` as the client sent it, for computing `managedFields`.

    Return None for a custom resource, from whose status the server drops no fields.
    """
    return None if resource.custom else dict(sent.get("status", ()))


def with_dropped_status_fields(status: Object | None, prepared: Object) -> Object:
    """Return `prepared` plus the fields of the sent `status` that the server dropped.

    The writer of a status owns the dropped fields too in `managedFields`.
    """
    kept = prepared.get("status", {})
    if status is None or status.keys() <= kept.keys():
        return prepared
    return {**prepared, "status": status | kept}


def sent_with_defaults(resource: Resource, as_sent: Object | None, prepared: Object) -> Object:
    """Return the object whose fields a writer owns: `as_sent`, as it was sent, with defaults.

    If `as_sent` is None, return `prepared`, the object after the server's preparation.
    """
    if as_sent is None:
        return prepared
    sent = dict(as_sent.get("spec", ()))
    keep_field(as_sent, prepared, "status")
    resource.strategy.default(as_sent)
    for field in _ALLOCATED if resource.kind is kinds.SERVICE else ():
        keep_field(as_sent["spec"], sent, field)
    return as_sent


def _strategy_may_rewrite(resource: Resource, obj: Object, step: str) -> bool:
    """Tell whether the strategy's method `step` may add or drop fields of `obj`; True in doubt.

    `step` is "prepare_create" or "prepare_update".
    """
    strategy = resource.strategy
    kind = resource.kind
    method = getattr(type(strategy), step)
    if method is getattr(Strategy, step) or resource.custom or kind is kinds.ENDPOINT_SLICE:
        return False  # a slice's endpoints are one field
    spec = obj.get("spec", {})
    if kind is kinds.LEASE:
        return "strategy" in spec or "preferredHolder" in spec
    if kind is kinds.POD:
        return _has_feature_gated_fields(spec) or (
            step == "prepare_create" and _server_may_add_pod_fields(obj, spec)
        )
    if isinstance(strategy, TemplatedStrategy) and method is getattr(TemplatedStrategy, step):
        for name in strategy.pod_spec.split("."):
            obj = obj.get(name, {})
        return _has_feature_gated_fields(obj)
    return True


def _has_feature_gated_fields(spec: Object) -> bool:
    for each in (*spec.get("containers", ()), *spec.get("initContainers", ())):
        if "lifecycle" in each and "stopSignal" in each["lifecycle"]:
            return True
    return "schedulingGroup" in spec


def _server_may_add_pod_fields(pod: Object, spec: Object) -> bool:
    """Tell whether the server may add fields to a new pod's spec.

    It adds label selectors for `matchLabelKeys`, and AppArmor profiles from annotations.
    """
    if "affinity" in spec or "topologySpreadConstraints" in spec:
        return True
    annotations = pod["metadata"].get("annotations")
    return bool(annotations) and any(name.startswith(_APP_ARMOR) for name in annotations)


def _deep_copy(obj: Object) -> Object:
    copy: Object = orjson.loads(orjson.dumps(obj))
    return copy
