"""The CRDs of Istio's kinds, and admission policies that refuse unsupported fields. Pure.

An API server drops the fields that a schema lacks, and tells only clients that ask. An
AuthorizationPolicy would then allow more than its author wrote. So the schemas keep unknown fields,
and a ValidatingAdmissionPolicy refuses them by name. Both are made from the classes in `views.py`.

An AuthorizationPolicy that Istio would enforce is the exception. If it were refused, the rest of
its file would be applied without it. So it is stored with a warning, and denies all requests.

The same policy has the rules for values, from `validation_rules.py`. It judges only a spec that is
new or has changed, so an object from before a rule can still get a status, lose its finalizers and
be deleted.
"""

import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from msgspec import inspect

from wherry.addons.mesh import validation_rules
from wherry.addons.mesh.security_policy import DRY_RUN
from wherry.addons.mesh.views import (
    AUTHORIZATION_POLICY,
    DESTINATION_RULE,
    NETWORKING,
    PEER_AUTHENTICATION,
    SPECS,
    VIRTUAL_SERVICE,
    NonEmptyView,
)
from wherry.api import Json, kinds, mesh
from wherry.api.gateway import HTTP_ROUTE, RouteSpec
from wherry.api.kinds import Kind
from wherry.api.objects import ObjectMeta

_KEEP: Final = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
_SHORT_NAME_AND_COLUMN: Final = {
    VIRTUAL_SERVICE: ("vs", "Hosts", ".spec.hosts"),
    DESTINATION_RULE: ("dr", "Host", ".spec.host"),
    PEER_AUTHENTICATION: ("pa", "Mode", ".spec.mtls.mode"),
    AUTHORIZATION_POLICY: ("ap", "Action", ".spec.action"),
}
_BOUNDS: Final = {"ge": "minimum", "le": "maximum", "pattern": "pattern"}
_SCALARS: Final[dict[type, str]] = {
    inspect.StrType: "string",
    inspect.IntType: "integer",
    inspect.FloatType: "number",
    inspect.BoolType: "boolean",
}


def is_real_istio_crd(definition: ObjectMeta) -> bool:
    """Tell whether a CRD comes from a real Istio, even one applied over Wherry's own."""
    return definition.name.endswith(".istio.io") and not mesh.is_own_definition(definition)


def build_crds() -> Iterator[Json]:
    """Yield the CustomResourceDefinition of each Istio kind that the mesh supports."""
    for kind, spec in SPECS.items():
        short, column, path = _SHORT_NAME_AND_COLUMN[kind]
        first = ".status.conditions[0]"
        schema: Json = {
            "type": "object",
            "description": _description(spec),
            "required": ["spec"] if kind.group == NETWORKING else [],
            "properties": {"spec": _openapi_schema(inspect.type_info(spec)), "status": _KEEP},
        }
        if kind == AUTHORIZATION_POLICY:
            _admit_istios_values(schema["properties"]["spec"]["properties"])
        version = {
            "served": True,
            "schema": {"openAPIV3Schema": schema},
            "subresources": {"status": {}},
            "additionalPrinterColumns": [
                {"name": column, "type": "string", "jsonPath": path},
                {"name": "Status", "type": "string", "jsonPath": f"{first}.reason"},
                {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"},
                {
                    "name": "Message",
                    "type": "string",
                    "jsonPath": f"{first}.message",
                    "priority": 1,
                },
            ],
        }
        names = ["v1", "v1beta1", *(["v1alpha3"] if kind.group == NETWORKING else [])]
        yield _build_manifest(
            kinds.CUSTOM_RESOURCE_DEFINITION,
            kind.qualified,
            group=kind.group,
            scope="Namespaced",
            names={
                "kind": kind.kind,
                "plural": kind.plural,
                "shortNames": [short],
                "categories": ["istio-io"],
            },
            versions=[version | {"name": each, "storage": each == "v1"} for each in names],
        )


def _admit_istios_values(spec: Json) -> None:
    """Widen the schema of an AuthorizationPolicy to the values that only Istio enforces."""
    spec["action"]["enum"].append("CUSTOM")
    rule = spec["rules"]["items"]["properties"]
    key = rule["when"]["items"]["properties"]["key"]
    key["pattern"] += f"|{validation_rules.ISTIO_CONDITION_KEY}"
    operation = rule["to"]["items"]["properties"]["operation"]["properties"]
    for name in ("paths", "notPaths"):
        operation[name]["items"]["pattern"] = r"^[^\x00\r\n]+$"


def _add_unknown_fields_check(checks: Json, kind: Kind, consequence: str = "") -> None:
    message = "Wherry's mesh does not serve "
    hint = f"; kubectl explain {kind.kind.lower()}.spec --recursive lists what it serves"
    served = {
        "expression": "size(variables.unknown) == 0",
        "messageExpression": f'"{message}" + variables.unknown.join(", ") + "{consequence}{hint}"',
        "message": f"{message}one of these fields{consequence}{hint}",
    }
    unknown = _flat_list_cel(_unknown_fields_cel, SPECS[kind])
    checks["variables"].insert(0, {"name": "unknown", "expression": unknown})
    checks["validations"].insert(0, served)


def build_admission_policies() -> Iterator[tuple[Kind, Json]]:
    """Yield the ValidatingAdmissionPolicies and bindings that check mesh routes and policies.

    `manifests/pilot.yaml` lists their names too.
    """
    for kind, spec in SPECS.items():
        checks = _policy_validations(spec, validation_rules.RULES[kind])
        if kind != AUTHORIZATION_POLICY:
            _add_unknown_fields_check(checks, kind)
        yield from _policy_and_binding(kind.qualified, [kind], _NEW_SPEC, checks)
    condition = f"{_NEW_SPEC} && {validation_rules.HAS_SERVICE_PARENT}"
    yield from _policy_and_binding(
        "wherry-mesh-httproutes",
        [HTTP_ROUTE],
        condition,
        _policy_validations(RouteSpec, validation_rules.HTTP_ROUTE),
    )
    warnings = _policy_validations(SPECS[AUTHORIZATION_POLICY], validation_rules.WARNINGS)
    _add_unknown_fields_check(warnings, AUTHORIZATION_POLICY, validation_rules.DENIES_ALL)
    yield from _policy_and_binding(
        "wherry-mesh-advice", [AUTHORIZATION_POLICY], _NEW_SPEC, warnings, "Warn"
    )
    yield from _policy_and_binding(
        "wherry-mesh-dry-run", list(SPECS), _NEW_DRY_RUN, {"validations": [_DRY_RUN]}
    )


_NEW_SPEC: Final = "has(object.spec) && (oldObject == null || oldObject.?spec != object.?spec)"
_ANNOTATION: Final = f"metadata.?annotations[?'{DRY_RUN}']"
_NEW_DRY_RUN: Final = (
    f"object.{_ANNOTATION}.hasValue()"
    f" && (oldObject == null || oldObject.{_ANNOTATION} != object.{_ANNOTATION})"
)
_DRY_RUN: Final = {
    "expression": f"object.kind == '{AUTHORIZATION_POLICY.kind}' && object.{_ANNOTATION}.value()"
    " in ['true', 'True', 'TRUE', 'false', 'False', 'FALSE']",
    "message": f"only an AuthorizationPolicy takes the annotation {DRY_RUN}, as true or false",
}


def _policy_and_binding(
    name: str, of: list[Kind], condition: str, checks: Json, action: str = "Deny"
) -> Iterator[tuple[Kind, Json]]:
    writes = {"apiVersions": ["*"], "operations": ["CREATE", "UPDATE"]}
    resources = [writes | {"apiGroups": [each.group], "resources": [each.plural]} for each in of]
    policy = kinds.VALIDATING_ADMISSION_POLICY
    binding = kinds.VALIDATING_ADMISSION_POLICY_BINDING
    matches = {
        "matchConstraints": {"resourceRules": resources},
        "matchConditions": [{"name": "new-spec", "expression": condition}],
    }
    yield policy, _build_manifest(policy, name, **matches, **checks)
    yield binding, _build_manifest(binding, name, policyName=name, validationActions=[action])


def _policy_validations(spec: type, given: tuple[validation_rules.ValidationRule, ...]) -> Json:
    """Return an admission policy's `variables` and `validations` for the rules `given`.

    Each rule gets a CEL variable that lists the paths and values in `spec` that break it.
    """
    found: Json = {"variables": [], "validations": []}
    for rule in given:
        path, value = (f"string(variables.{rule.name}[{n}])" for n in (0, 1))
        said = f"""{path} + ({value} == '' ? ' ' : ': ' + strings.quote({value}) + ' ')"""
        listed = _flat_list_cel(partial(_rule_violation_cel, rule), spec)
        found["variables"].append({"name": rule.name, "expression": listed})
        found["validations"].append(
            {
                "expression": f"size(variables.{rule.name}) == 0",
                "messageExpression": (
                    f"{said} + {validation_rules.cel_string_literal(rule.message)}"
                ),
                "message": f"a value {rule.message}",
            }
        )
    return found


def _build_manifest(kind: Kind, name: str, **spec: Any) -> Json:
    meta = {"name": name, "labels": mesh.DEFINITION_LABELS}
    return {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": meta, "spec": spec}


def _unwrap_type(of: inspect.Type) -> tuple[inspect.Type, str]:
    """Unwrap a msgspec type from `| None` and `Annotated`; return it and its pattern's error.

    The error message is "" if the type has no title of its own.
    """
    if isinstance(of, inspect.UnionType):
        return _unwrap_type(
            next(each for each in of.types if not isinstance(each, inspect.NoneType))
        )
    if isinstance(of, inspect.Metadata):
        return of.type, (of.extra_json_schema or {})["title"]
    return of, ""


def _description(view: type) -> str:
    """Return the docstring of `view` as one line, because `kubectl explain` wraps it itself."""
    return " ".join((view.__doc__ or "").split())


def _openapi_schema(given: inspect.Type) -> Json:
    of, message = _unwrap_type(given)
    if isinstance(of, inspect.StructType):
        return _KEEP | {
            "description": _description(of.cls),
            "properties": {each.encode_name: _openapi_schema(each.type) for each in of.fields},
            "required": [each.encode_name for each in of.fields if each.required],
            **({"minProperties": 1} if issubclass(of.cls, NonEmptyView) else {}),
        }
    if isinstance(of, inspect.DictType):
        return {"type": "object", "additionalProperties": _openapi_schema(of.value_type)}
    if isinstance(of, inspect.LiteralType):
        return {"type": "string", "enum": list(of.values)}
    if isinstance(of, inspect.ListType):
        found = {"type": "array", "items": _openapi_schema(of.item_type)}
        bounds = {"min_length": "minItems", "max_length": "maxItems"}
    else:
        found = {"type": _SCALARS[type(of)]}
        bounds = _BOUNDS | {"max_length": "maxLength"}
    found |= {name: v for key, name in bounds.items() if (v := getattr(of, key, None)) is not None}
    if message:
        rule = f"self.matches('{found.pop('pattern')}')"
        return found | {"x-kubernetes-validations": [{"rule": rule, "message": message}]}
    return found


_Visit = Callable[[inspect.Type, str, str], str]
"""Takes a type, CEL for a value of it, and the value's path; returns CEL for a list of findings,
or ""."""


def _unknown_fields_cel(of: inspect.Type, value: str, path: str) -> str:
    """Return CEL that lists the paths of unknown fields in `value`; "" if it is no struct."""
    if not isinstance(of, inspect.StructType):
        return ""
    names = [each.encode_name for each in of.fields]
    return f"{value}.map(k, !(k in {names}), '{path}.' + k)"


def _rule_violation_cel(
    rule: validation_rules.ValidationRule, of: inspect.Type, value: str, path: str
) -> str:
    """Return CEL that gives `[path, value]` if `value` breaks `rule`; "" if it does not apply."""
    if not re.search(f"({rule.paths})$", path):
        return ""
    shown = value if isinstance(of, inspect.StrType) else "''"
    holds = re.sub(r"\bself\b", lambda _: value, rule.holds)
    return f"(({holds}) ? [] : ['{path.removesuffix(validation_rules.KEYS)}', string({shown})])"


def _flat_list_cel(visit: _Visit, spec: type) -> str:
    """Return CEL for one list with all strings that `visit` lists in an object's spec."""
    nested = _collect_cel(visit, inspect.type_info(spec), "dyn(object).spec", "spec")
    return f"dyn({nested}).flatten(32)"


def _collect_cel(visit: _Visit, given: inspect.Type, value: str, path: str, depth: int = 0) -> str:
    """Return CEL for nested lists of what `visit` finds in `value` and below; "" if nothing.

    In a path, `[]` stands for the items of a list, `.*` for the values of a map, `{}` for its keys.
    """
    of = _unwrap_type(given)[0]
    item = f"v{depth}"
    lists = [visit(of, value, path)]
    each_item = []
    if isinstance(of, inspect.ListType):
        each_item = [_collect_cel(visit, of.item_type, item, f"{path}[]", depth + 1)]
    elif isinstance(of, inspect.DictType):
        each_item = [
            visit(of.key_type, item, path + validation_rules.KEYS),
            _collect_cel(visit, of.value_type, f"{value}[{item}]", f"{path}.*", depth + 1),
        ]
    elif isinstance(of, inspect.StructType):
        for each in of.fields:
            field = f"{value}.{each.encode_name}"
            below = f"{path}.{each.encode_name}"
            if inner := _collect_cel(visit, each.type, field, below, depth):
                lists.append(f"(has({field}) ? {inner} : [])")
    if inner := _nested_lists_cel(each_item):
        lists.append(f"{value}.map({item}, {inner})")
    return _nested_lists_cel(lists)


def _nested_lists_cel(lists: list[str]) -> str:
    """Return CEL for a list of the non-empty CEL `lists`, or for the only one.

    Joining them with `+` instead compiles several times slower.
    """
    given = [each for each in lists if each]
    return f"[{', '.join(f'dyn({each})' for each in given)}]" if given[1:] else "".join(given)
