"""The resize subresource of pods: changes requests and limits of running containers. Pure.

Only cpu and memory can change, no request or limit can be removed, and the pod keeps its QoS class.
The same holds for pod-level resources, which a resize may also add. Source: core
`ValidatePodResize`.
"""

from collections.abc import Iterator

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.apiserver.bodies.patch import copy_json
from wherry.apiserver.registry import prepare
from wherry.apiserver.verbs import ApiRequest
from wherry.kinds.pod import MIRROR
from wherry.kinds.pod.resources import qos_class
from wherry.kinds.rules import fields
from wherry.kinds.strategy import keep_field

_LISTS = ("initContainers", "containers")
_MUTABLE = ("cpu", "memory")


def apply_resize(request: ApiRequest, sent: Object, old: Object) -> Object:
    """Return the stored pod with the `resources` and `resizePolicy` of `sent`, and no other change.

    Raises:
        InvalidError: the change is not allowed in a resize.
    """
    spec: Object = copy_json(old["spec"])
    asked = copy_json(sent.get("spec", {}))
    order = _validate_container_order(asked, spec)
    keep_field(spec, asked, "resources")
    if not order:
        for container, new in _container_pairs(spec, asked):
            keep_field(container, new, "resources")
            keep_field(container, new, "resizePolicy")
    return prepare.update_containers(
        request,
        old,
        spec,
        lambda new: _validate_pod_is_resizable(old) or order or _validate_resize(new["spec"], old),
    )


def _container_pairs(left: Object, right: Object) -> Iterator[tuple[Object, Object]]:
    for field in _LISTS:
        yield from zip(left.get(field, ()), right.get(field, ()), strict=True)


def _validate_container_order(new: Object, old: Object) -> list[Cause]:
    """Refuse a resize that adds, removes, renames or reorders containers."""
    wrong = []
    for field in _LISTS:
        now = new.get(field, ())
        was = old.get(field, ())
        if len(now) != len(was):
            why = f"{field} may not be added or removed on resize"
            return [fields.forbidden(f"spec.{field}", why)]
        wrong += [
            fields.forbidden(
                f"spec.{field}[{i}].name", f"{field} may not be renamed or reordered on resize"
            )
            for i, (a, b) in enumerate(zip(now, was, strict=True))
            if a.get("name") != b["name"]
        ]
    return wrong


def _validate_pod_is_resizable(pod: Object) -> list[Cause]:
    if MIRROR in pod["metadata"].get("annotations", {}):
        return [fields.forbidden("", "static pods cannot be resized")]
    if pod["spec"].get("os", {}).get("name") == "windows":
        return [fields.forbidden("", "windows pods cannot be resized")]
    return []


def _validate_resize(new: Object, pod: Object) -> list[Cause]:
    old = pod["spec"]
    wrong = []
    if qos_class(new) != (qos := qos_class(old)):
        why = "Pod QOS Class may not change as a result of resizing"
        wrong.append(fields.invalid("spec", qos, why))
    wrong += _validate_pod_level_resources(new, pod)
    for field in _LISTS:
        both = zip(new.get(field, ()), old.get(field, ()), strict=True)
        for index, (container, was) in enumerate(both):
            path = f"spec.{field}[{index}]"
            wrong += _validate_no_resource_removed(f"{path}.resources", container, was, "resource")
            if field == "initContainers":
                wrong += _validate_init_container(path, container, was)
            elif _immutable_container_fields(container) != _immutable_container_fields(was):
                wrong.append(fields.forbidden("spec", "only cpu and memory resources are mutable"))
    return wrong


def _validate_init_container(path: str, container: Object, was: Object) -> list[Cause]:
    wrong = []
    if _immutable_container_fields(container) != _immutable_container_fields(was):
        why = "only cpu and memory resources for init or sidecar containers are mutable"
        wrong.append(fields.forbidden(path, why))
    policies = [each.get("restartPolicy") for each in container.get("resizePolicy", ())]
    if container != was and was.get("restartPolicy") != "Always" and "RestartContainer" in policies:
        why = (
            "non-sidecar init containers with a resize policy of RestartContainer cannot be resized"
        )
        wrong.append(fields.forbidden(path, why))
    return wrong


def _validate_pod_level_resources(new: Object, pod: Object) -> list[Cause]:
    old = pod["spec"]
    status = pod.get("status", {})
    if new.get("resources", {}) == old.get("resources", {}):
        return []
    if "resources" not in new:
        return [fields.forbidden("spec.resources", "pod-level resources cannot be removed")]
    # An agent of an earlier release neither reports pod-level resources nor resizes them.
    if old.get("resources") and status.get("containerStatuses") and "resources" not in status:
        return [fields.forbidden("spec", "Pod running on node without support for resize")]
    wrong = _validate_no_resource_removed("spec.resources", new, old, "pod-level resource")
    if (
        _immutable_container_fields(new)["resources"]
        != _immutable_container_fields(old)["resources"]
    ):
        why = "only cpu and memory resources are mutable at pod-level"
        wrong.append(fields.forbidden("spec", why))
    return wrong


def _validate_no_resource_removed(path: str, holder: Object, was: Object, what: str) -> list[Cause]:
    new = holder.get("resources", {})
    old = was.get("resources", {})
    return [
        fields.forbidden(f"{path}.{part}", f"{what} {part} cannot be removed")
        for part in ("requests", "limits")
        if old.get(part, {}).keys() - new.get(part, {}).keys()
    ]


def _immutable_container_fields(container: Object) -> Object:
    """Return the parts of a container that a resize may not change."""
    resources = {
        part: {k: v for k, v in values.items() if k not in _MUTABLE} if part != "claims" else values
        for part, values in container.get("resources", {}).items()
    }
    return {**container, "resources": {part: kept for part, kept in resources.items() if kept}}
