"""The scale subresource: `autoscaling/v1 Scale` as a view of a workload. Pure."""

from wherry.api import Object
from wherry.api.selectors import format_selector
from wherry.apiserver import status_errors
from wherry.apiserver.registry.prepare import check_name_and_namespace
from wherry.apiserver.verbs import ApiRequest
from wherry.kinds.custom.version import value_at, with_value
from wherry.kinds.resource import Resource
from wherry.kinds.rules import fields

_SHOWN = ("name", "namespace", "uid", "resourceVersion", "creationTimestamp")
_PATHS = {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}
"""Where built-in kinds have their replica counts; a CustomResourceDefinition names its own
paths."""


def _scale_field_paths(resource: Resource) -> dict[str, str]:
    return resource.custom.subresources["scale"] if resource.custom else _PATHS


def with_replicas(resource: Resource, obj: Object, replicas: int) -> Object:
    """Return `obj` with `spec.replicas`, or a CRD's `specReplicasPath`, set to `replicas`."""
    return with_value(obj, _scale_field_paths(resource)["specReplicasPath"], replicas)


def build_scale(resource: Resource, obj: Object) -> Object:
    """Return the Scale of a workload or custom resource."""
    meta = obj["metadata"]
    paths = _scale_field_paths(resource)
    replicas = value_at(obj, paths["specReplicasPath"])
    scale_status: Object = {"replicas": value_at(obj, paths["statusReplicasPath"]) or 0}
    if resource.custom is None:
        selector = _format_selector(obj.get("spec", {}).get("selector", {}))
    else:
        selector = value_at(obj, paths.get("labelSelectorPath", ""))
    if selector:
        scale_status["selector"] = selector
    return {
        "metadata": {k: meta[k] for k in _SHOWN if k in meta},
        "apiVersion": "autoscaling/v1",
        "kind": "Scale",
        "spec": {"replicas": replicas} if replicas else {},
        "status": scale_status,
    }


def apply_scale(request: ApiRequest, old: Object, scale: Object) -> Object:
    """Return the workload `old` with the replicas that the schema-checked Scale `scale` asks for.

    Raises:
        BadRequestError: the Scale's name or namespace contradicts the URL.
        ConflictError: the Scale has another resourceVersion than `old`.
        InvalidError: `spec.replicas` is negative.
    """
    check_name_and_namespace(request, scale)
    meta = scale["metadata"]
    spec = scale.get("spec", {})
    stated = meta.get("resourceVersion")
    replicas = spec.get("replicas", 0)
    if replicas < 0:
        cause = fields.invalid("spec.replicas", replicas, "must be greater than or equal to 0")
        raise status_errors.invalid_kind("Scale", "autoscaling", request.name, [cause])
    if stated and stated != old["metadata"]["resourceVersion"]:
        raise status_errors.conflict(request.resource, request.name)
    # A copy: an update carries metadata over in place, and managers are told by what was.
    metadata = dict(old["metadata"])
    return with_replicas(request.resource, {**old, "metadata": metadata}, replicas)


def check_uid(request: ApiRequest, scale: Object, old: Object) -> None:
    """Raise `ConflictError` if a Scale has another uid than `old`, the scaled object."""
    uid = (scale.get("metadata") or {}).get("uid")
    actual = old["metadata"]["uid"]
    if uid and uid != actual:
        why = f"Precondition failed: UID in precondition: {uid}, UID in object meta: {actual}"
        raise status_errors.conflict(request.resource, request.name, why, "scale")


def _format_selector(selector: Object) -> str:
    """Format a workload's selector; that of a ReplicationController is a plain map of labels."""
    plain = "matchLabels" not in selector and "matchExpressions" not in selector
    return format_selector({"matchLabels": selector} if plain else selector, by_key=False)
