"""The CustomResourceDefinitions of Istio's kinds, and the policy that refuses what is not served. Pure.

An API server drops the fields that a schema lacks, and tells only clients that ask. An
AuthorizationPolicy would then allow more than its author wrote. So the schemas keep unknown fields, and
a ValidatingAdmissionPolicy refuses them by name. Both are made from the classes in `views.py`.
"""

from collections.abc import Iterator
from typing import Any, Final

from msgspec import inspect

from wherry.addons.mesh.views import (
    AUTHORIZATION_POLICY,
    DESTINATION_RULE,
    NETWORKING,
    PEER_AUTHENTICATION,
    SPECS,
    VIRTUAL_SERVICE,
    Filled,
)
from wherry.api import kinds
from wherry.api.kinds import Kind
from wherry.api.objects import ObjectMeta
from wherry.xds.resource import Json

_LABELS: Final = {"app.kubernetes.io/managed-by": "wherry-mesh"}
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


def is_istios(definition: ObjectMeta) -> bool:
    """Tell whether real Istio has installed a definition, also if it was applied over ours."""
    ours = _LABELS.items() <= definition.labels.items() and "release" not in definition.labels
    return definition.name.endswith(".istio.io") and not ours


def definitions() -> Iterator[Json]:
    """Yield the definition of each kind."""
    for kind, spec in SPECS.items():
        short, column, path = _SHORT_NAME_AND_COLUMN[kind]
        accepted = '.status.conditions[?(@.type=="Accepted")]'
        schema = {
            "type": "object",
            "description": spec.__doc__,
            "required": ["spec"] if kind.group == NETWORKING else [],
            "properties": {"spec": _schema(inspect.type_info(spec)), "status": _KEEP},
        }
        version = {
            "served": True,
            "schema": {"openAPIV3Schema": schema},
            "subresources": {"status": {}},
            "additionalPrinterColumns": [
                {"name": column, "type": "string", "jsonPath": path},
                {"name": "Status", "type": "string", "jsonPath": f"{accepted}.reason"},
                {"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"},
                {
                    "name": "Message",
                    "type": "string",
                    "jsonPath": f"{accepted}.message",
                    "priority": 1,
                },
            ],
        }
        names = ["v1", "v1beta1", *(["v1alpha3"] if kind.group == NETWORKING else [])]
        yield _object(
            kinds.CUSTOM_RESOURCE_DEFINITION,
            kind,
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


def guards() -> Iterator[tuple[Kind, Json]]:
    """Yield an admission policy and its binding for each kind."""
    for kind, spec in SPECS.items():
        unknown = _unknown(inspect.type_info(spec), "dyn(object).spec", "spec", 0)
        message = "Wherry's mesh does not serve "
        hint = f"; kubectl explain {kind.kind.lower()}.spec --recursive lists what it serves"
        rule = {
            "apiGroups": [kind.group],
            "apiVersions": ["*"],
            "resources": [kind.plural],
            "operations": ["CREATE", "UPDATE"],
        }
        policy = _object(
            kinds.VALIDATING_ADMISSION_POLICY,
            kind,
            matchConstraints={"resourceRules": [rule]},
            # An object from before must be able to lose its finalizers.
            matchConditions=[{"name": "new-spec", "expression": _NEW_SPEC}],
            variables=[{"name": "unknown", "expression": unknown}],
            validations=[
                {
                    "expression": "size(variables.unknown) == 0",
                    "messageExpression": f'"{message}" + variables.unknown.join(", ") + "{hint}"',
                    "message": f"{message}one of these fields{hint}",
                }
            ],
        )
        yield kinds.VALIDATING_ADMISSION_POLICY, policy
        binding = kinds.VALIDATING_ADMISSION_POLICY_BINDING
        yield binding, _object(binding, kind, policyName=kind.qualified, validationActions=["Deny"])


_NEW_SPEC: Final = "has(object.spec) && (oldObject == null || oldObject.?spec != object.?spec)"


def _object(kind: Kind, about: Kind, **spec: Any) -> Json:
    meta = {"name": about.qualified, "labels": _LABELS}
    return {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": meta, "spec": spec}


def _bare(of: inspect.Type) -> tuple[inspect.Type, str]:
    """Return a type without its `| None`, and the message for a value that lacks its pattern."""
    if isinstance(of, inspect.UnionType):
        return _bare(next(each for each in of.types if not isinstance(each, inspect.NoneType)))
    if isinstance(of, inspect.Metadata):
        return of.type, (of.extra_json_schema or {})["title"]
    return of, ""


def _schema(given: inspect.Type) -> Json:
    of, message = _bare(given)
    if isinstance(of, inspect.StructType):
        return _KEEP | {
            "description": of.cls.__doc__,
            "properties": {each.encode_name: _schema(each.type) for each in of.fields},
            "required": [each.encode_name for each in of.fields if each.required],
            **({"minProperties": 1} if issubclass(of.cls, Filled) else {}),
        }
    if isinstance(of, inspect.DictType):
        return {"type": "object", "additionalProperties": _schema(of.value_type)}
    if isinstance(of, inspect.LiteralType):
        return {"type": "string", "enum": list(of.values)}
    if isinstance(of, inspect.ListType):
        found = {"type": "array", "items": _schema(of.item_type)}
        bounds = {"min_length": "minItems", "max_length": "maxItems"}
    else:
        found, bounds = {"type": _SCALARS[type(of)]}, _BOUNDS | {"max_length": "maxLength"}
    found |= {name: v for key, name in bounds.items() if (v := getattr(of, key, None)) is not None}
    if message:
        rule = f"self.matches('{found.pop('pattern')}')"
        return found | {"x-kubernetes-validations": [{"rule": rule, "message": message}]}
    return found


def _unknown(given: inspect.Type, value: str, path: str, depth: int) -> str:
    """Return CEL for the paths of all unknown fields in `value`; "" if there can be none."""
    of, item = _bare(given)[0], f"v{depth}"
    if isinstance(of, inspect.ListType):
        inner = _unknown(of.item_type, item, f"{path}[]", depth + 1)
    elif isinstance(of, inspect.DictType):
        inner = _unknown(of.value_type, f"{value}[{item}]", f"{path}.*", depth + 1)
    elif isinstance(of, inspect.StructType):
        names = [each.encode_name for each in of.fields]
        lists = [f"{value}.map(k, !(k in {names}), '{path}.' + k)"]
        for each, name in zip(of.fields, names, strict=True):
            if inner := _unknown(each.type, f"{value}['{name}']", f"{path}.{name}", depth):
                lists.append(f"('{name}' in {value} ? {inner} : [])")
        return " + ".join(lists)
    else:
        return ""
    return inner and f"{value}.map({item}, {inner}).flatten()"
