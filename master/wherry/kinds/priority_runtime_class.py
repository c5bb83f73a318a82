"""Defaults, validation and `kubectl get` columns of PriorityClass and RuntimeClass."""

from collections.abc import Sequence
from typing import Final

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.columns import UNSET, boolean_cell, build_columns
from wherry.kinds.pod.resources import validate_resources
from wherry.kinds.pod.scheduling import check_preemption, validate_toleration
from wherry.kinds.resource import Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.defaulting import Defaults
from wherry.kinds.rules.validation_table import LABEL, REQUIRED, RuleTable
from wherry.kinds.rules.warnings import (
    node_label_warnings,
)
from wherry.kinds.strategy import Strategy

_HIGHEST_OF_USERS = 1_000_000_000
SYSTEM_CLASSES: Final[dict[str, int]] = {
    "system-node-critical": 2_000_001_000,
    "system-cluster-critical": 2_000_000_000,
}
"""The PriorityClasses of every cluster; their names and values are reserved."""
_MATCHED = ("key", "operator", "value", "effect")
_RESERVED = "priority class names with 'system-' prefix are reserved for system use only"


def _check_reserved_priority(_: str, obj: Object) -> list[Cause]:
    """Refuse a PriorityClass that uses a `system-` name or a value reserved for the system."""
    name = obj["metadata"].get("name", "")
    value = obj["value"]
    if name.startswith("system-"):
        why = _system_class_error(name, value, default=obj.get("globalDefault", False))
        return [fields.forbidden("metadata.name", f"{_RESERVED}. error: {why}")] if why else []
    if value <= _HIGHEST_OF_USERS:
        return []
    detail = f"maximum allowed value of a user defined priority is {_HIGHEST_OF_USERS}"
    return [fields.forbidden("value", detail)]


def _system_class_error(name: str, value: int, *, default: bool) -> str:
    if name not in SYSTEM_CLASSES:
        return f"{name} is not a known system priority class"
    if value != SYSTEM_CLASSES[name]:
        return f"value of {name} PriorityClass must be {SYSTEM_CLASSES[name]}"
    return f"globalDefault of {name} PriorityClass must be false" if default else ""


class PriorityClassStrategy(Strategy):
    """Defaults and validates a PriorityClass, whose `value` is immutable."""

    generation = True
    defaults = Defaults(absent={"preemptionPolicy": "PreemptLowerPriority", "value": 0})
    fixed = ("preemptionPolicy",)
    _once = RuleTable(("", _check_reserved_priority), ("preemptionPolicy", check_preemption))

    def validate_create(self, obj: Object) -> list[Cause]:
        return self._once("", obj)

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Refuse changes of `value` and `preemptionPolicy`."""
        same = new["value"] == old.get("value", 0)
        changed = [] if same else [fields.forbidden("value", "may not be changed in an update.")]
        return changed + super().validate_update(new, old)


def _check_overhead(path: str, overhead: Object) -> list[Cause]:
    return validate_resources(path, {"limits": overhead.get("podFixed", {})})


def _check_unique_tolerations(path: str, tolerations: list[Object]) -> list[Cause]:
    """Refuse duplicate tolerations; `tolerationSeconds` is ignored in the comparison."""
    first: dict[tuple[str, ...], int] = {}
    return [
        fields.duplicate(f"{path}[{index}]", each)
        for index, each in enumerate(tolerations)
        if first.setdefault(tuple(each.get(field, "") for field in _MATCHED), index) != index
    ]


class RuntimeClassStrategy(Strategy):
    """Validates a RuntimeClass, whose immutable `handler` picks the runtime that runs a pod."""

    any_finalizer = True
    create_on_update = True
    unconditional_update = False
    rules = RuleTable(
        ("handler", REQUIRED, LABEL),
        ("overhead", _check_overhead),
        ("scheduling.nodeSelector", names.check_labels),
        ("scheduling.tolerations[]", validate_toleration),
        ("scheduling.tolerations", _check_unique_tolerations),
    )
    fixed = ("handler",)

    def warnings(self, obj: Object) -> Sequence[str]:
        """Warn of deprecated node labels."""
        return node_label_warnings(
            "scheduling.nodeSelector", obj.get("scheduling", {}).get("nodeSelector", ())
        )


ROWS = (
    Resource(
        kinds.PRIORITY_CLASS,
        PriorityClassStrategy(),
        build_columns(
            "Name",
            ("Value:integer", "value", 0),
            ("Global-Default:boolean", boolean_cell("globalDefault")),
            "Age",
            ("PreemptionPolicy", "preemptionPolicy", UNSET),
        ),
        short_names=("pc",),
        effect="sets a pod's priority, which orders the scheduling queue",
    ),
    Resource(
        kinds.RUNTIME_CLASS,
        RuntimeClassStrategy(),
        build_columns("Name", ("Handler", "handler", ""), "Age"),
        effect=(
            "adds overhead, node selector and tolerations to new pods; "
            "their sandboxes run with its handler"
        ),
    ),
)
