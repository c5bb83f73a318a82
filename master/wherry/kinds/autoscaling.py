"""Defaults, validation and columns of HorizontalPodAutoscaler; v1 is stored as v2.

Source: kubernetes autoscaling `ValidateHorizontalPodAutoscaler`.
"""

from collections.abc import Sequence
from typing import ClassVar

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds import autoscaling_v1
from wherry.kinds.columns import NONE, UNKNOWN, UNSET, Columns, Obj, build_columns
from wherry.kinds.resource import ALL, STATUS, Conversion, Resource
from wherry.kinds.rules import fields
from wherry.kinds.rules.defaulting import Defaults
from wherry.kinds.rules.formats import NOT_NEGATIVE_TEXT, POSITIVE, quantity_value
from wherry.kinds.rules.validation_table import (
    LABEL,
    NOT_NEGATIVE,
    NUMBER,
    REQUIRED,
    SEGMENT,
    STRUCT,
    TEXT,
    Check,
    Required,
    Row,
    RuleTable,
    at_least,
    at_most,
    one_of,
)
from wherry.kinds.strategy import Strategy

_SOURCES = {
    "ContainerResource": "containerResource",
    "External": "external",
    "Object": "object",
    "Pods": "pods",
    "Resource": "resource",
}
_LOOKED_AT = ("object", "external", "pods", "resource", "containerResource")
"""The metric sources, in the order in which Kubernetes picks one if several are set."""
_MAX_STABILIZATION_S = 3600
_MAX_PERIOD_S = 1800
_SCALE_DOWN = {"type": "Percent", "value": 100, "periodSeconds": 15}
_SCALE_UP = {"type": "Pods", "value": 4, "periodSeconds": 15}


def _default_cpu_metric(spec: Object) -> None:
    if not spec.get("metrics"):
        target = {"type": "Utilization", "averageUtilization": 80}
        spec["metrics"] = [{"type": "Resource", "resource": {"name": "cpu", "target": target}}]
    behavior = spec.get("behavior")
    if behavior is None:
        return
    for field, policies in (("scaleUp", (_SCALE_UP, _SCALE_DOWN)), ("scaleDown", (_SCALE_DOWN,))):
        rules = behavior.setdefault(field, {})
        rules.setdefault("selectPolicy", "Max")
        rules.setdefault("policies", [dict(policy) for policy in policies])
    behavior["scaleUp"].setdefault("stabilizationWindowSeconds", 0)


def _check_replica_range(path: str, spec: Object) -> list[Cause]:
    least = spec["minReplicas"]
    most = spec.get("maxReplicas", 0)
    wrong: list[Cause] = []
    if least < 1:
        detail = "must be greater than or equal to 1"
        wrong.append(fields.invalid(f"{path}.minReplicas", least, detail))
    if most < 1:
        wrong.append(fields.invalid(f"{path}.maxReplicas", most, POSITIVE))
    if most < least:
        detail = "must be greater than or equal to `minReplicas`"
        wrong.append(fields.invalid(f"{path}.maxReplicas", most, detail))
    types = {metric.get("type") for metric in spec["metrics"]}
    if least == 0 and types.isdisjoint(("Object", "External")):
        detail = (
            "must specify at least one Object or External metric to support scaling to zero "
            "replicas"
        )
        wrong.append(fields.forbidden(f"{path}.metrics", detail))
    return wrong


def _check_api_version(path: str, text: str) -> list[Cause]:
    detail = f"unexpected GroupVersion string: {text}"
    return [fields.invalid(path, text, detail)] if text.count("/") > 1 else []


def _check_scale_target(spec: Object) -> list[Cause]:
    """Check that `scaleTargetRef.apiVersion` has a group, except for a ReplicationController."""
    ref = spec.get("scaleTargetRef", {})
    text = ref.get("apiVersion", "")
    if text.count("/") > 1 or text.partition("/")[0 if "/" in text else 1]:
        return []  # said with the rest, or there is one
    if ref.get("kind") == "ReplicationController":
        return []
    detail = "apiVersion must specify API group"
    return [fields.invalid("spec.scaleTargetRef.apiVersion", text, detail)]


def _check_metric(path: str, metric: Object) -> list[Cause]:
    present = [source for source in _LOOKED_AT if source in metric]
    expected = _SOURCES.get(metric.get("type", ""))
    wrong = [cause for s in present[:1] for cause in _SOURCE[s](f"{path}.{s}", metric[s])]
    if expected is not None and expected not in present:
        detail = "must populate information for the given metric source"
        wrong.append(fields.required(f"{path}.{expected}", detail))
    if len(present) != 1:
        detail = "must populate the given metric source only"
        wrong += [fields.forbidden(f"{path}.{s}", detail) for s in present if s != expected]
    return wrong


def _check_positive(path: str, amount: str) -> list[Cause]:
    return [] if quantity_value(amount) > 0 else [fields.invalid(path, amount, "must be positive")]


def _check_target_type(path: str, kind: str) -> list[Cause]:
    detail = "must be either Utilization, Value, or AverageValue"
    known = kind in ("AverageValue", "Utilization", "Value")
    return [] if known else [fields.invalid(path, kind, detail)]


def _metric_target_rules(*fits: Check) -> Row:
    """Return the rules for a metric's `target`, with the extra checks of its source type."""
    rules = RuleTable(
        ("type", Required("must specify a metric target type")),
        ("type", TEXT, _check_target_type),
        ("value", _check_positive),
        ("averageValue", _check_positive),
        ("averageUtilization", at_least(1, POSITIVE)),
        ("", *fits),
    )
    return ("target", STRUCT, rules)


def _require_one_average(both: str, none: str) -> Check:
    """Return a check that exactly one of `averageValue` and `averageUtilization` is set.

    `both` and `none` are the error messages for a metric target that has both or neither.
    """

    def check(path: str, target: Object) -> list[Cause]:
        given = [f for f in ("averageUtilization", "averageValue") if f in target]
        if len(given) == 1:
            return []
        if given:
            return [fields.forbidden(f"{path}.averageValue", both)]
        return [fields.required(f"{path}.averageUtilization", none)]

    return check


def _require_some_value(detail: str) -> Check:
    def check(path: str, target: Object) -> list[Cause]:
        there = "value" in target or "averageValue" in target
        return [] if there else [fields.required(f"{path}.averageValue", detail)]

    return check


def _forbid_both_values(path: str, target: Object) -> list[Cause]:
    if "value" not in target or "averageValue" not in target:
        return []
    detail = "may not set both a target value for metric and a per-pod target"
    return [fields.forbidden(f"{path}.value", detail)]


_REFERENCE = RuleTable(
    ("kind", REQUIRED, SEGMENT), ("name", REQUIRED, SEGMENT), ("apiVersion", _check_api_version)
)
_METRIC: Row = (
    "metric",
    STRUCT,
    RuleTable(("name", Required("must specify a metric name"), SEGMENT)),
)
_NAME: Row = ("name", Required("must specify a resource name"))
_OF_RESOURCE = _metric_target_rules(
    _require_one_average(
        "may not set both a target raw value and a target utilization",
        "must set either a target raw value or a target utilization",
    )
)
_PER_POD = RuleTable(
    ("averageValue", Required("must specify a positive target averageValue", may_be_empty=True))
)
_SOURCE = {
    "object": RuleTable(
        ("describedObject", STRUCT, _REFERENCE),
        _METRIC,
        _metric_target_rules(_require_some_value("must set either a target value or averageValue")),
    ),
    "external": RuleTable(
        _METRIC,
        _metric_target_rules(
            _require_some_value("must set either a target value for metric or a per-pod target"),
            _forbid_both_values,
        ),
    ),
    "pods": RuleTable(_METRIC, _metric_target_rules(_PER_POD)),
    "resource": RuleTable(_NAME, _OF_RESOURCE),
    "containerResource": RuleTable(
        _NAME, ("container", Required("must specify a container"), LABEL), _OF_RESOURCE
    ),
}


def _check_tolerance(path: str, amount: str) -> list[Cause]:
    return [fields.invalid(path, amount, NOT_NEGATIVE_TEXT)] if quantity_value(amount) < 0 else []


_NOT_BELOW_ZERO = "must be greater than or equal to zero"
_ABOVE_ZERO = at_least(1, "must be greater than zero")
_SCALING = RuleTable(
    (
        "stabilizationWindowSeconds",
        at_least(0, _NOT_BELOW_ZERO),
        at_most(_MAX_STABILIZATION_S, f"must be less than or equal to {_MAX_STABILIZATION_S}"),
    ),
    ("selectPolicy", one_of("Disabled", "Max", "Min")),
    ("policies", Required("must specify at least one Policy")),
    ("policies[].type", TEXT, one_of("Percent", "Pods")),
    ("policies[].value", NUMBER, _ABOVE_ZERO),
    (
        "policies[].periodSeconds",
        NUMBER,
        _ABOVE_ZERO,
        at_most(_MAX_PERIOD_S, f"must be less than or equal to {_MAX_PERIOD_S}"),
    ),
    ("tolerance", _check_tolerance),
)


class HorizontalPodAutoscalerStrategy(Strategy):
    """Defaults and validates a HorizontalPodAutoscaler, which has no `metadata.generation`."""

    update_errors_first = False
    first_status: ClassVar[Object] = {"desiredReplicas": 0}
    defaults = Defaults(
        made={"spec": Defaults(absent={"minReplicas": 1}, then=_default_cpu_metric)}
    )
    rules = RuleTable(
        ("spec", _check_replica_range),
        ("spec.scaleTargetRef", STRUCT, _REFERENCE),
        ("spec.metrics[].type", Required("must specify a metric source type")),
        ("spec.metrics[].type", TEXT, one_of(*_SOURCES)),
        ("spec.metrics[]", _check_metric),
        ("spec.behavior.scaleUp", _SCALING),
        ("spec.behavior.scaleDown", _SCALING),
    )
    status_rules = RuleTable(
        ("status.currentReplicas", NOT_NEGATIVE), ("status.desiredReplicas", NOT_NEGATIVE)
    )

    def validate_create(self, obj: Object) -> list[Cause]:
        return _check_scale_target(obj["spec"])

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Check `scaleTargetRef` only if it changes: a stored one may lack the API group."""
        kinds = [
            [spec.get("scaleTargetRef", {}).get(field, "") for field in ("apiVersion", "kind")]
            for spec in (new["spec"], old.get("spec", {}))
        ]
        return _check_scale_target(new["spec"]) if kinds[0] != kinds[1] else []


def _scale_target_cell(obj: Obj, _: float) -> str:
    target = obj.get("spec", {}).get("scaleTargetRef") or {}
    return f"{target.get('kind', '')}/{target.get('name', '')}"


def _min_replicas_cell(obj: Obj, _: float) -> str:
    least = obj.get("spec", {}).get("minReplicas")
    return UNSET if least is None else str(least)


def _targets_cell(obj: Obj, _: float) -> str:
    """Return the TARGETS cell, `cpu: 3%/80%`: current and target value of the first two metrics."""
    wanted: Sequence[Obj] = obj.get("spec", {}).get("metrics") or ()
    current: Sequence[Obj] = obj.get("status", {}).get("currentMetrics") or ()
    texts = [
        _metric_text(metric, current[index] if index < len(current) else {})
        for index, metric in enumerate(wanted)
    ]
    shown = ", ".join(texts[:2])
    more = len(texts) - 2
    return f"{shown} + {more} more..." if more > 0 else shown or NONE


def _metric_text(metric: Obj, current: Obj) -> str:
    sources = ("resource", "containerResource", "pods", "object", "external")
    source = next((each for each in sources if each in metric), "")
    target = (metric.get(source) or {}).get("target") or {}
    is_now = (current.get(source) or {}).get("current") or {}
    if "averageUtilization" in target:
        used = is_now.get("averageUtilization")
        shown = UNKNOWN if used is None else f"{used}%"
        wanted = f"{target['averageUtilization']}%"
    elif "averageValue" in target:
        shown = is_now.get("averageValue", UNKNOWN)
        wanted = target["averageValue"]
        wanted += " (avg)" if source in ("object", "external") else ""
    else:
        shown = is_now.get("value", UNKNOWN)
        wanted = target.get("value", "<auto>")
    of = f"{metric[source].get('name', '')}: " if source in sources[:2] else ""
    return f"{of}{shown}/{wanted}"


_COLUMNS = build_columns(
    "Name",
    ("Reference", _scale_target_cell),
    ("Targets", _targets_cell),
    ("MinPods", _min_replicas_cell),
    ("MaxPods", "spec.maxReplicas", 0),
    ("Replicas", "status.currentReplicas", 0),
    "Age",
)
ROWS = (
    Resource(
        kinds.HORIZONTAL_POD_AUTOSCALER,
        HorizontalPodAutoscalerStrategy(),
        _COLUMNS,
        short_names=("hpa",),
        categories=ALL,
        subresources=(STATUS,),
        effect="HorizontalPodAutoscaler controller",
    ),
    Resource(
        kinds.HORIZONTAL_POD_AUTOSCALER_V1,
        columns=Columns(
            _COLUMNS.shown, lambda obj, now: _COLUMNS.cells(autoscaling_v1.to_stored(obj), now)
        ),
        short_names=("hpa",),
        categories=ALL,
        subresources=(STATUS,),
        stored_as=kinds.HORIZONTAL_POD_AUTOSCALER,
        conversion=Conversion(
            kinds.HORIZONTAL_POD_AUTOSCALER_V1,
            kinds.HORIZONTAL_POD_AUTOSCALER,
            autoscaling_v1.to_stored,
            autoscaling_v1.from_stored,
        ),
    ),
)
