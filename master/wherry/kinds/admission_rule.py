"""Defaults and validation of the rules that match requests to admission webhooks and policies."""

from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.cel.admission import CONDITION, Compiler, ExpressionPurpose
from wherry.kinds.cel.errors import CompileError
from wherry.kinds.rules import fields
from wherry.kinds.rules.defaulting import NOTHING, Defaults
from wherry.kinds.rules.selector import validate_label_selector
from wherry.kinds.rules.validation_table import (
    QUALIFIED,
    REQUIRED,
    SEGMENT,
    TEXT,
    UNIQUE,
    MaxItems,
    Row,
    RuleTable,
    not_blank,
    one_of,
    wildcard_alone,
)

_MAX_CONDITIONS: Final = 64
RULE: Final = Defaults(absent={"scope": "*"})
MATCH: Final = Defaults(
    absent={"matchPolicy": "Equivalent"},
    made={"namespaceSelector": NOTHING, "objectSelector": NOTHING},
    within={"resourceRules": RULE, "excludeResourceRules": RULE},
)


def _check_resource_overlap(path: str, resources: list[str]) -> list[Cause]:
    """Refuse an admission rule's `resources` that overlap, such as `pods/*` and `pods/log`.

    `pods/*` covers all subresources of pods, and `*/scale` the scale of every resource.
    """
    wrong: list[Cause] = []
    all_of: set[str] = set()
    of_all: set[str] = set()
    for index, text in enumerate(resources):
        at = f"{path}[{index}]"
        (resource, slash, part) = text.partition("/")
        if not text:
            wrong.append(fields.required(at))
        if not slash:
            continue
        if resource in all_of:
            detail = f"if '{resource}/*' is present, must not specify {text}"
            wrong.append(fields.invalid(at, text, detail))
        if part in of_all:
            detail = f"if '*/{part}' is present, must not specify {text}"
            wrong.append(fields.invalid(at, text, detail))
        all_of |= {resource} if part == "*" else set()
        of_all |= {part} if resource == "*" else set()
    if "*/*" in resources and len(resources) > 1:
        detail = "if '*/*' is present, must not specify other resources"
        wrong.append(fields.invalid(path, resources, detail))
    if "*" in resources and any("/" not in text and text not in ("", "*") for text in resources):
        detail = "if '*' is present, must not specify other resources without subresources"
        wrong.append(fields.invalid(path, resources, detail))
    return wrong


RULE_ROWS: Final[tuple[Row, ...]] = (
    ("operations", REQUIRED, wildcard_alone("operations")),
    ("operations[]", one_of("*", "CONNECT", "CREATE", "DELETE", "UPDATE")),
    ("apiGroups", REQUIRED, wildcard_alone("API groups")),
    ("apiVersions", REQUIRED, wildcard_alone("API versions")),
    ("apiVersions[]", REQUIRED),
    ("resources", REQUIRED, _check_resource_overlap),
    ("scope", one_of("*", "Cluster", "Namespaced")),
)
_NAMED_RULE = RuleTable(("resourceNames[]", SEGMENT, UNIQUE), *RULE_ROWS)
MATCH_POLICY: Final[Row] = ("matchPolicy", one_of("Equivalent", "Exact"))
SELECTORS: Final[tuple[Row, ...]] = (
    ("namespaceSelector", validate_label_selector),
    ("objectSelector", validate_label_selector),
)
MATCH_RULES: Final = RuleTable(
    MATCH_POLICY,
    *SELECTORS,
    ("resourceRules[]", _NAMED_RULE),
    ("excludeResourceRules[]", _NAMED_RULE),
)
"""Checks a policy's `matchConstraints` or a binding's `matchResources`, after defaulting."""


def check_expression(
    path: str, text: str, compiler: Compiler, purpose: ExpressionPurpose
) -> list[Cause]:
    """Refuse a CEL expression that does not compile; a blank one is left to another check."""
    try:
        if text.strip():
            compiler.compile(text, purpose)
    except CompileError as error:
        return [fields.invalid(path, text, str(error))]
    return []


def _check_match_conditions(path: str, owner: Object) -> list[Cause]:
    wrong: list[Cause] = []
    compiler = Compiler(owner | {"variables": ()}, strict=True)
    for index, condition in enumerate(owner.get("matchConditions", ())[:_MAX_CONDITIONS]):
        at = f"{path}.matchConditions[{index}].expression"
        wrong += check_expression(at, condition.get("expression", ""), compiler, CONDITION)
    return wrong


CONDITIONS: Final[tuple[Row, ...]] = (
    ("matchConditions", MaxItems(_MAX_CONDITIONS)),
    ("matchConditions[].expression", TEXT, not_blank()),
    ("matchConditions[].name", REQUIRED, QUALIFIED, UNIQUE),
    ("", _check_match_conditions),
)
