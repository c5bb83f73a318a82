"""Defaults, validation and columns of FlowSchema and PriorityLevelConfiguration."""

import math
from collections.abc import Mapping
from typing import Any, ClassVar

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.columns import NONE, Cell, Obj, build_columns, condition_of
from wherry.kinds.flow_defaults import CATCH_ALL, LEVELS, SCHEMAS
from wherry.kinds.flow_rule import FLOW_RULE
from wherry.kinds.resource import STATUS, Resource
from wherry.kinds.rules import fields
from wherry.kinds.rules.defaulting import Defaults
from wherry.kinds.rules.formats import check_in_range
from wherry.kinds.rules.validation_table import (
    REQUIRED,
    STRUCT,
    SUBDOMAIN,
    TEXT,
    UNIQUE,
    Required,
    RuleTable,
    at_least,
    at_most,
)
from wherry.kinds.strategy import Strategy

_EXEMPT_NAME = "exempt"
_POSITIVE = "must be positive"
_MAX_PRECEDENCE = 10000
_MAX_QUEUES = 10_000_000
_MAX_HASH_BITS = 60
"""How many bits of a flow's hash shuffle sharding may use to choose the flow's queues."""
_STATUS = RuleTable(
    ("status.conditions[].type", TEXT, UNIQUE, REQUIRED),
)


def _check_matching_precedence(_: str, obj: Object) -> list[Cause]:
    precedence = obj["spec"]["matchingPrecedence"]
    if precedence != 1 or obj["metadata"].get("name", "") == _EXEMPT_NAME:
        return []
    detail = "only the schema named 'exempt' may have matchingPrecedence 1"
    return [fields.invalid("spec.matchingPrecedence", precedence, detail)]


def _check_distinguisher_method(path: str, method: Object) -> list[Cause]:
    allowed = ("ByNamespace", "ByUser")
    if method.get("type") in allowed:
        return []
    return [fields.unsupported(f"{path}.type", method, allowed)]


class _FlowStrategy(Strategy):
    """Base strategy that protects the `exempt` and `catch-all` objects of priority and fairness.

    The FlowSchemas and PriorityLevelConfigurations with these names have a fixed spec. Without
    them, a wrong configuration could lock administrators out or leave a request without a priority
    level.
    """

    generation = True
    status_metadata = ()
    update_errors_first = False
    first_status: ClassVar[Object] = {}
    status_rules = _STATUS
    specs: ClassVar[Mapping[str, Object]]
    """The specs of the default objects, by name."""

    def validate_create(self, obj: Object) -> list[Cause]:
        """Require the fixed spec of `exempt` and `catch-all`; only `spec.exempt` may differ."""
        name = obj["metadata"].get("name")
        spec = obj["spec"]
        if name not in (_EXEMPT_NAME, CATCH_ALL):
            return []
        fixed = self.specs[name]
        free = {"exempt": None} if "exempt" in fixed else {}
        if spec | free == fixed | free:
            return []
        but = " except the 'spec.exempt' field" if free else ""
        return [fields.invalid("spec", spec, f"spec of '{name}'{but} must equal the fixed value")]

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Check the fixed spec of `exempt` and `catch-all` only if the update changes it.

        An earlier release may have stored a different spec.
        """
        return self.validate_create(new) if self.bumps_generation(new, old) else []


class FlowSchemaStrategy(_FlowStrategy):
    """Defaults and validates a FlowSchema, which assigns requests to a priority level."""

    specs = SCHEMAS
    defaults = Defaults(made={"spec": Defaults(empty={"matchingPrecedence": 1000})})
    rules = RuleTable(
        (
            "spec.matchingPrecedence",
            at_least(1, "must be a positive value"),
            at_most(_MAX_PRECEDENCE, f"must not be greater than {_MAX_PRECEDENCE}"),
        ),
        ("", _check_matching_precedence),
        ("spec.distinguisherMethod", _check_distinguisher_method),
        (
            "spec.priorityLevelConfiguration",
            STRUCT,
            RuleTable(("name", Required("must reference a priority level"), SUBDOMAIN)),
        ),
        ("spec.rules[]", FLOW_RULE),
    )


def _check_exempt_type(_: str, obj: Object) -> list[Cause]:
    kind = obj["spec"].get("type", "")
    is_exempt = obj["metadata"].get("name", "") == _EXEMPT_NAME
    if is_exempt == (kind == "Exempt"):
        return []
    detail = "must be 'Exempt' if and only if `name` is 'exempt'"
    return [fields.invalid("spec.type", kind, detail)]


def _check_level_spec(path: str, spec: Object) -> list[Cause]:
    """Check that a priority level's `limited` or `exempt` field matches its `type`."""
    kind = spec.get("type", "")
    limited = spec.get("limited")
    exempt = spec.get("exempt")
    at = f"{path}.limited"
    wrong = list[Cause]()
    if kind == "Exempt":
        if limited is not None:
            wrong.append(fields.forbidden(at, "must be nil if the type is not Limited"))
        return wrong + _SHARES(f"{path}.exempt", exempt or {})
    if kind != "Limited":
        return [fields.unsupported(f"{path}.type", kind, ("Exempt", "Limited"))]
    if exempt is not None:
        wrong.append(fields.forbidden(f"{path}.exempt", "must be nil if the type is Limited"))
    if limited is None:
        return [*wrong, fields.required(at, "must not be empty when type is Limited")]
    return wrong + _LIMITED(at, limited)


def _check_percent(path: str, value: int) -> list[Cause]:
    return check_in_range(path, value, 0, 100)


def _check_limit_response(path: str, response: Object) -> list[Cause]:
    kind = response.get("type", "")
    queuing = response.get("queuing")
    at = f"{path}.queuing"
    if kind == "Queue":
        detail = "must not be empty if limited.limitResponse.type is Limited"
        return [fields.required(at, detail)] if queuing is None else _check_queuing(at, queuing)
    if kind != "Reject":
        return [fields.unsupported(f"{path}.type", kind, ("Queue", "Reject"))]
    detail = "must be nil if limited.limitResponse.type is not Limited"
    return [] if queuing is None else [fields.forbidden(at, detail)]


_SHARES = RuleTable(
    ("nominalConcurrencyShares", at_least(0, "must be a non-negative integer")),
    ("lendablePercent", _check_percent),
)
_LIMITED = RuleTable(
    ("", _SHARES),
    ("borrowingLimitPercent", at_least(0, "if specified, must be a non-negative integer")),
    ("limitResponse", STRUCT, _check_limit_response),
)


def _check_queuing(path: str, queuing: Object) -> list[Cause]:
    queues, hand, limit = (queuing[f] for f in ("queues", "handSize", "queueLengthLimit"))
    wrong: list[Cause] = []
    if limit <= 0:
        wrong.append(fields.invalid(f"{path}.queueLengthLimit", limit, _POSITIVE))
    if queues <= 0:
        wrong.append(fields.invalid(f"{path}.queues", queues, _POSITIVE))
    elif queues > _MAX_QUEUES:
        detail = f"must not be greater than {_MAX_QUEUES}"
        wrong.append(fields.invalid(f"{path}.queues", queues, detail))
    detail = ""
    if hand <= 0:
        detail = _POSITIVE
    elif hand > queues:
        detail = f"should not be greater than queues ({queues})"
    elif math.ceil(math.log2(queues) * hand) > _MAX_HASH_BITS:
        detail = (
            f"required entropy bits of deckSize {queues} and handSize {hand} should not be greater "
            f"than {_MAX_HASH_BITS}"
        )
    return [*wrong, fields.invalid(f"{path}.handSize", hand, detail)] if detail else wrong


class PriorityLevelConfigurationStrategy(_FlowStrategy):
    """Defaults and validates a PriorityLevelConfiguration: concurrency shares and queues."""

    specs = LEVELS
    defaults = Defaults(
        made={
            "spec": Defaults(
                within={
                    "limited": Defaults(
                        absent={"nominalConcurrencyShares": 30, "lendablePercent": 0},
                        within={
                            "limitResponse": Defaults(
                                within={
                                    "queuing": Defaults(
                                        empty={"queues": 64, "handSize": 8, "queueLengthLimit": 50}
                                    )
                                }
                            )
                        },
                    ),
                    "exempt": Defaults(
                        absent={"nominalConcurrencyShares": 0, "lendablePercent": 0}
                    ),
                }
            )
        }
    )
    rules = RuleTable(("", _check_exempt_type), ("spec", _check_level_spec))


def _dangling_cell(obj: Obj, _: float) -> str:
    return (condition_of(obj, "Dangling") or {}).get("status") or "?"


def _shares_cell(obj: Obj, _: float) -> Any:
    spec = obj.get("spec", {})
    return (spec.get("limited") or spec.get("exempt") or {}).get("nominalConcurrencyShares", NONE)


def _queuing_cell(field: str) -> Cell:
    def cell(obj: Obj, _: float) -> Any:
        response = (obj.get("spec", {}).get("limited") or {}).get("limitResponse") or {}
        return (response.get("queuing") or {}).get(field, NONE)

    return cell


ROWS = (
    Resource(
        kinds.FLOW_SCHEMA,
        FlowSchemaStrategy(),
        build_columns(
            "Name",
            ("PriorityLevel", "spec.priorityLevelConfiguration.name", ""),
            ("MatchingPrecedence", "spec.matchingPrecedence", 0),
            ("DistinguisherMethod", "spec.distinguisherMethod.type", NONE),
            "Age",
            ("MissingPL", _dangling_cell),
        ),
        subresources=(STATUS,),
        effect="assigns requests to a priority level",
    ),
    Resource(
        kinds.PRIORITY_LEVEL_CONFIGURATION,
        PriorityLevelConfigurationStrategy(),
        build_columns(
            "Name",
            ("Type", "spec.type", ""),
            ("NominalConcurrencyShares", _shares_cell),
            ("Queues", _queuing_cell("queues")),
            ("HandSize", _queuing_cell("handSize")),
            ("QueueLengthLimit", _queuing_cell("queueLengthLimit")),
            "Age",
        ),
        subresources=(STATUS,),
        effect="limits and queues the requests of a level",
    ),
)
