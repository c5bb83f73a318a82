"""Updates of a pod's spec, and which fields may change: core `ValidatePodUpdate`."""

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.rules import fields

_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_MAX_SECONDS = (1 << 31) - 1
_FORBIDDEN = (
    "pod updates may not change fields other than `spec.containers[*].image`,"
    "`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only "
    "additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set "
    "to 1 if it was previously negative)"
)


def validate_update(new: Object, old: Object) -> list[Cause]:
    """Return the errors in a change of a pod's spec, most of whose fields are immutable."""
    for field in ("containers", "initContainers"):
        now = new.get(field, ())
        was = old.get(field, ())
        if len(now) != len(was):
            detail = "pod updates may not add or remove containers"
            return [fields.forbidden(f"spec.{field}", detail)]
    wrong = _check_deadline_update(new, old)
    if wrong and "activeDeadlineSeconds" in new:
        return wrong
    wrong += _check_tolerations_update(new.get("tolerations", []), old.get("tolerations", []))
    had = {gate.get("name", "") for gate in old.get("schedulingGates", ())}
    gates = {gate.get("name", ""): at for at, gate in enumerate(new.get("schedulingGates", ()))}
    wrong += [
        fields.forbidden(
            f"spec.schedulingGates[{index}].name",
            f"only deletion is allowed, but found new scheduling gate '{name}'",
        )
        for name, index in gates.items()
        if name not in had
    ]
    if had:
        wrong += _check_node_selector_update(
            new.get("nodeSelector", {}), old.get("nodeSelector", {})
        )
        wrong += _check_node_affinity_update(_get_node_affinity(new), _get_node_affinity(old))
    if _immutable_spec_part(new, old) != _immutable_spec_part(old, old):
        wrong.append(fields.forbidden("spec", _FORBIDDEN))
    return wrong


def _check_node_selector_update(new: Object, old: Object) -> list[Cause]:
    """Allow only additions to the `nodeSelector` of a pod that has scheduling gates."""
    if old.items() <= new.items():
        return []
    detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)"
    return [fields.invalid("spec.nodeSelector", new, detail)]


def _get_node_affinity(spec: Object) -> Object:
    found: Object = spec.get("affinity", {}).get("nodeAffinity", {})
    return found


def _check_node_affinity_update(new: Object, old: Object) -> list[Cause]:
    """Allow only additions to the required node affinity terms of a pod with scheduling gates."""
    path = f"spec.affinity.nodeAffinity.{_REQUIRED}.nodeSelectorTerms"
    before = old.get(_REQUIRED, {}).get("nodeSelectorTerms", [])
    now = new.get(_REQUIRED, {}).get("nodeSelectorTerms", [])
    if before and len(before) != len(now):
        detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed"
        return [fields.invalid(path, now, detail)]
    detail = "only additions are allowed (no mutations or deletions)"
    return [
        fields.invalid(f"{path}[{index}]", now[index], detail)
        for index, term in enumerate(before)
        if not _only_adds_requirements(now[index], term)
    ]


def _only_adds_requirements(new: Object, old: Object) -> bool:
    parts = [
        (new.get(field, []), old.get(field, [])) for field in ("matchExpressions", "matchFields")
    ]
    if not any(was for _, was in parts):
        return not any(now for now, _ in parts)  # it matches nothing, and would then match some
    return all(now[: len(was)] == was for now, was in parts)


def _check_deadline_update(new: Object, old: Object) -> list[Cause]:
    path = "spec.activeDeadlineSeconds"
    was = old.get("activeDeadlineSeconds")
    is_ = new.get("activeDeadlineSeconds")
    if is_ == was:
        return []
    if is_ is None:
        return [fields.invalid(path, is_, "must not update from a positive integer to nil value")]
    if not 0 <= is_ <= _MAX_SECONDS:
        return [fields.invalid(path, is_, f"must be between 0 and {_MAX_SECONDS}, inclusive")]
    if was is not None and is_ > was:
        return [fields.invalid(path, is_, "must be less than or equal to previous value")]
    return []


def _check_tolerations_update(new: list[Object], old: list[Object]) -> list[Cause]:
    """Allow only new tolerations and changes of `tolerationSeconds` in a pod update."""
    if new is old or {_without_seconds(t) for t in old} <= {_without_seconds(t) for t in new}:
        return []
    detail = "existing toleration can not be modified except its tolerationSeconds"
    return [fields.forbidden("spec.tolerations", detail)]


def _without_seconds(toleration: Object) -> frozenset[tuple[str, str]]:
    return frozenset((k, v) for k, v in toleration.items() if k != "tolerationSeconds")


def _immutable_spec_part(spec: Object, old: Object) -> Object:
    """Return the part of a pod's `spec` that an update may not change, for comparison.

    While the stored spec `old` has `schedulingGates`, `nodeSelector` and node affinity are left
    out.
    """
    fixed = {
        k: v
        for k, v in spec.items()
        if k not in ("activeDeadlineSeconds", "tolerations", "schedulingGates")
    }
    if old.get("schedulingGates"):
        fixed.pop("nodeSelector", None)
        affinity = {k: v for k, v in fixed.pop("affinity", {}).items() if k != "nodeAffinity"}
        if affinity:
            fixed["affinity"] = affinity
    for field in ("containers", "initContainers"):
        if field in fixed:
            fixed[field] = [_without_image(c) for c in fixed[field]]
    before = old.get("terminationGracePeriodSeconds", 0)
    if before < 0 and spec.get("terminationGracePeriodSeconds") in (1, before):
        fixed.pop("terminationGracePeriodSeconds", None)
    return fixed


def _without_image(container: Object) -> Object:
    return {k: v for k, v in container.items() if k != "image"}
