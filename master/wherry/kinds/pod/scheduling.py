"""Scheduling fields of a pod: node selector, affinity, tolerations, topology spread."""

from collections.abc import Iterator, Mapping
from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.formats import PREEMPTION, check_optional_enum
from wherry.kinds.rules.selector import validate_label_selector
from wherry.kinds.rules.validation_table import NUMBER, STRUCT, FieldTest, RuleTable

_OPERATORS = ("In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt")
_EFFECTS = ("NoSchedule", "PreferNoSchedule", "NoExecute")
_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
_WHEN = ("DoNotSchedule", "ScheduleAnyway")
_INCLUSION = ("Honor", "Ignore")
_KEY_OPERATORS = {"matchLabelKeys": "In", "mismatchLabelKeys": "NotIn"}


def validate_node_selector(path: str, selector: Object) -> list[Cause]:
    """Check a NodeSelector, which needs at least one valid entry in `nodeSelectorTerms`."""
    terms = selector.get("nodeSelectorTerms", [])
    at = f"{path}.nodeSelectorTerms"
    if not terms:
        return [fields.required(at, "must have at least one node selector term")]
    return [
        cause
        for index, term in enumerate(terms)
        for cause in _check_node_selector_term(f"{at}[{index}]", term)
    ]


def _check_node_selector_term(path: str, term: Object, *, strict: bool = True) -> list[Cause]:
    """Check a node selector term; without `strict` (for preferred terms) skip label values."""
    wrong: list[Cause] = []
    for index, requirement in enumerate(term.get("matchExpressions", ())):
        at = f"{path}.matchExpressions[{index}]"
        wrong += _check_node_requirement(at, requirement)
        wrong += names.check(f"{at}.key", requirement.get("key", ""), names.qualified_name_errors)
        for number, value in enumerate(requirement.get("values", ()) if strict else ()):
            wrong += names.check(f"{at}.values[{number}]", value, names.label_value_errors)
    for index, requirement in enumerate(term.get("matchFields", ())):
        at = f"{path}.matchFields[{index}]"
        operator = requirement.get("operator", "")
        values = requirement.get("values", [])
        if operator not in ("In", "NotIn"):
            wrong.append(
                fields.invalid(f"{at}.operator", operator, "not a valid selector operator")
            )
        elif len(values) != 1:
            detail = (
                "must be only one value when `operator` is 'In' or 'NotIn' for node field selector"
            )
            wrong.append(fields.required(f"{at}.values", detail))
        if requirement.get("key") != "metadata.name":
            detail = "not a valid field selector key"
            wrong.append(fields.invalid(f"{at}.key", requirement.get("key", ""), detail))
            continue
        for number, value in enumerate(values):
            wrong += names.check(f"{at}.values[{number}]", value, names.dns1123_subdomain_errors)
    return wrong


def _check_node_requirement(path: str, requirement: Object) -> list[Cause]:
    operator = requirement.get("operator", "")
    values = requirement.get("values", [])
    if operator not in _OPERATORS:
        return [fields.invalid(f"{path}.operator", operator, "not a valid selector operator")]
    if operator in ("In", "NotIn") and not values:
        detail = "must be specified when `operator` is 'In' or 'NotIn'"
        return [fields.required(f"{path}.values", detail)]
    if operator in ("Exists", "DoesNotExist") and values:
        detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'"
        return [fields.forbidden(f"{path}.values", detail)]
    if operator in ("Gt", "Lt") and len(values) != 1:
        detail = "must be specified single value when `operator` is 'Lt' or 'Gt'"
        return [fields.required(f"{path}.values", detail)]
    return []


def _check_pod_affinity_term(path: str, term: Object) -> list[Cause]:
    wrong: list[Cause] = []
    for field in ("labelSelector", "namespaceSelector"):
        if field in term:
            wrong += validate_label_selector(f"{path}.{field}", term[field])
    for namespace in term.get("namespaces", ()):
        wrong += names.check(f"{path}.namespace", namespace, names.dns1123_label_errors)
    for field in ("matchLabelKeys", "mismatchLabelKeys"):
        wrong += _check_label_keys(path, term, field)
    wrong += _check_duplicate_label_keys(path, term)
    both = set(term.get("matchLabelKeys", ())) & set(term.get("mismatchLabelKeys", ()))
    for index, key in enumerate(term.get("matchLabelKeys", ())):
        if key in both:
            at = f"{path}.matchLabelKeys[{index}]"
            wrong.append(
                fields.invalid(at, key, "exists in both matchLabelKeys and mismatchLabelKeys")
            )
    key = term.get("topologyKey", "")
    if not key:
        wrong.append(fields.required(f"{path}.topologyKey", "can not be empty"))
    return wrong + names.check(f"{path}.topologyKey", key, names.qualified_name_errors)


def _check_label_keys(path: str, term: Object, field: str) -> list[Cause]:
    keys = term.get(field, ())
    if not keys:
        return []
    if "labelSelector" not in term:
        detail = "must not be specified when labelSelector is not set"
        return [fields.forbidden(f"{path}.{field}", detail)]
    wrong: list[Cause] = []
    for index, key in enumerate(keys):
        wrong += names.check(f"{path}.{field}[{index}]", key, names.qualified_name_errors)
    return wrong


def _check_duplicate_label_keys(path: str, term: Object) -> list[Cause]:
    """Refuse a key that is in both `matchLabelKeys` and the user's own `labelSelector`."""
    keys = {key: index for index, key in enumerate(term.get("matchLabelKeys", ()))}
    if not keys:
        return []
    selector = term.get("labelSelector", {})
    seen = set(selector.get("matchLabels", {}))
    wrong: list[Cause] = []
    for requirement in selector.get("matchExpressions", ()):
        key = requirement.get("key", "")
        if key in keys and key in seen:
            detail = "exists in both matchLabelKeys and labelSelector"
            wrong.append(fields.invalid(f"{path}[{keys[key]}]", key, detail))
        seen.add(key)
    return wrong


def _check_preferred_node_term(path: str, term: Object) -> list[Cause]:
    return _check_node_selector_term(path, term, strict=False)


_WEIGHT = FieldTest(
    lambda weight: 1 <= weight <= 100,
    lambda path, weight: [fields.invalid(path, weight, "must be in the range 1-100")],
)
_NODE_AFFINITY = RuleTable(
    (_REQUIRED, validate_node_selector),
    (f"{_PREFERRED}[].weight", NUMBER, _WEIGHT),
    (f"{_PREFERRED}[].preference", STRUCT, _check_preferred_node_term),
)
_POD_AFFINITY = RuleTable(
    (f"{_REQUIRED}[]", _check_pod_affinity_term),
    (f"{_PREFERRED}[].weight", NUMBER, _WEIGHT),
    (f"{_PREFERRED}[].podAffinityTerm", STRUCT, _check_pod_affinity_term),
)
validate_affinity: Final = RuleTable(
    ("nodeAffinity", _NODE_AFFINITY),
    ("podAffinity", _POD_AFFINITY),
    ("podAntiAffinity", _POD_AFFINITY),
)
"""Checks a pod's `affinity`: node affinity, pod affinity and pod anti-affinity."""


def check_preemption(path: str, policy: str) -> list[Cause]:
    """Check the `preemptionPolicy` of a pod or a PriorityClass."""
    if policy in PREEMPTION:
        return []
    return [fields.unsupported(path, policy, PREEMPTION) if policy else fields.required(path)]


def validate_toleration(path: str, toleration: Object) -> list[Cause]:
    """Check a toleration's `key`, `operator`, `value`, `effect` and `tolerationSeconds`."""
    key = toleration.get("key", "")
    operator = toleration.get("operator", "")
    effect = toleration.get("effect", "")
    wrong: list[Cause] = []
    if key:
        wrong += names.check(f"{path}.key", key, names.qualified_name_errors)
    elif operator != "Exists":
        detail = (
            'operator must be Exists when `key` is empty, which means "match all values and all '
            'keys"'
        )
        wrong.append(fields.invalid(f"{path}.operator", operator, detail))
    if toleration.get("tolerationSeconds") is not None and effect != "NoExecute":
        detail = "effect must be 'NoExecute' when `tolerationSeconds` is set"
        wrong.append(fields.invalid(f"{path}.effect", effect, detail))
    if operator in ("", "Equal"):
        reasons = names.label_value_errors(value := toleration.get("value", ""))
        if reasons:
            wrong.append(fields.invalid(f"{path}.operator", value, ";".join(reasons)))
    elif operator == "Exists":
        if toleration.get("value"):
            detail = "value must be empty when `operator` is 'Exists'"
            wrong.append(fields.invalid(f"{path}.operator", toleration["value"], detail))
    else:
        wrong.append(fields.unsupported(f"{path}.operator", operator, ("Equal", "Exists")))
    if effect and effect not in _EFFECTS:
        wrong.append(fields.unsupported(f"{path}.effect", effect, _EFFECTS))
    return wrong


def validate_topology_spread(path: str, spreads: list[Object]) -> list[Cause]:
    """Return the errors in a pod's `topologySpreadConstraints`."""
    pairs = [(s.get("topologyKey", ""), s.get("whenUnsatisfiable", "")) for s in spreads]
    last = {pair: index for index, pair in enumerate(pairs)}
    return [
        cause
        for index, spread in enumerate(spreads)
        for cause in _check_spread_constraint(
            f"{path}[{index}]", spread, repeated=last[pairs[index]] > index
        )
    ]


def _check_spread_constraint(path: str, spread: Object, *, repeated: bool) -> list[Cause]:
    wrong: list[Cause] = []
    if spread.get("maxSkew", 0) <= 0:
        skew = spread.get("maxSkew", 0)
        wrong.append(fields.invalid(f"{path}.maxSkew", skew, "must be greater than zero"))
    key = spread.get("topologyKey", "")
    if not key:
        wrong.append(fields.required(f"{path}.topologyKey", "can not be empty"))
    when = spread.get("whenUnsatisfiable", "")
    if when not in _WHEN:
        wrong.append(fields.unsupported(f"{path}.whenUnsatisfiable", when, _WHEN))
    if repeated:
        where = f"{path}.{{topologyKey, whenUnsatisfiable}}"
        wrong.append(fields.duplicate(where, f"{{{key}, {when}}}"))
    domains = spread.get("minDomains")
    at = f"{path}.minDomains"
    if domains is not None:
        if domains <= 0:
            wrong.append(fields.invalid(at, domains, "must be greater than zero"))
        if when != "DoNotSchedule":
            detail = f"can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {when}"
            wrong.append(fields.invalid(at, domains, detail))
    for field in ("nodeAffinityPolicy", "nodeTaintsPolicy"):
        wrong += check_optional_enum(path, spread, field, _INCLUSION)
    wrong += _check_label_keys(path, spread, "matchLabelKeys")
    wrong += _check_duplicate_label_keys(path, spread)
    if "labelSelector" in spread:
        wrong += validate_label_selector(f"{path}.labelSelector", spread["labelSelector"])
    return wrong


def merge_match_label_keys(spec: Object, labels: Mapping[str, str]) -> None:
    """Merge a new pod's `matchLabelKeys` and `mismatchLabelKeys` into its label selectors.

    The values come from the pod's own `labels`, and `spec` is changed in place, so the scheduler
    needs only the selectors. Source: `mutatePodAffinity` and `mutateTopologySpreadConstraints` of
    upstream's pod strategy.
    """
    for part in _pod_affinity_terms(spec):
        selector = part.get("labelSelector")
        if selector is None:
            continue
        for field, operator in _KEY_OPERATORS.items():
            for key in part.get(field, ()):
                if key in labels:
                    _add_requirement(
                        selector, {"key": key, "operator": operator, "values": [labels[key]]}
                    )


def _add_requirement(selector: Object, requirement: Object) -> None:
    """Append `requirement` to a label selector's `matchExpressions`, unless already there.

    A pod may be prepared for creation twice.
    """
    there = selector.get("matchExpressions", [])
    if requirement not in there:
        selector["matchExpressions"] = [*there, requirement]


def _pod_affinity_terms(spec: Object) -> Iterator[Object]:
    affinity = spec.get("affinity", {})
    for kind in ("podAffinity", "podAntiAffinity"):
        terms = affinity.get(kind, {})
        for wish in terms.get(_PREFERRED, ()):
            yield wish.get("podAffinityTerm", {})
        yield from terms.get(_REQUIRED, ())
    yield from spec.get("topologySpreadConstraints", ())
