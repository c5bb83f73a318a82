"""Compiles the expressions of admission policies and the match conditions of webhooks. Pure.

Source: kubernetes `apiserver/pkg/admission/plugin/cel/compile.go` and `composition.go`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from wherry.kinds.cel import strict_checks, tree
from wherry.kinds.cel.checker import CheckedExpression, type_check
from wherry.kinds.cel.errors import CompileError
from wherry.kinds.cel.program import Program
from wherry.kinds.cel.types import DYN, CelType, RecordType, Schema, type_of


@dataclass(frozen=True, slots=True)
class ExpressionPurpose:
    """The types that a CEL expression may return, and the variables that it may use."""

    gives: tuple[str, ...]
    variables: bool = True
    authorizer: bool = True
    patches: bool = False


CONDITION: Final = ExpressionPurpose(("bool",), variables=False)
VALIDATION: Final = ExpressionPurpose(("bool",))
MESSAGE: Final = ExpressionPurpose(("string",), authorizer=False)
ANNOTATION: Final = ExpressionPurpose(("string", "null_type"))
ANYTHING: Final = ExpressionPurpose(())
MUTATIONS: Final = {
    "ApplyConfiguration": ("applyConfiguration", ExpressionPurpose(("Object",), patches=True)),
    "JSONPatch": ("jsonPatch", ExpressionPurpose(("list(JSONPatch)",), patches=True)),
}
"""For each `patchType`, the field with the expression."""


def _object_schema(*texts: str, **others: Schema) -> Schema:
    return {"type": "object", "properties": {name: {"type": "string"} for name in texts} | others}


_TEXTS: Final = {"type": "array", "items": {"type": "string"}}
_KIND: Final = _object_schema("group", "version", "kind")
_RESOURCE: Final = _object_schema("group", "version", "resource")
_REQUEST: Final = _object_schema(
    *("name", "namespace", "operation", "subResource", "requestSubResource"),
    kind=_KIND,
    requestKind=_KIND,
    resource=_RESOURCE,
    requestResource=_RESOURCE,
    userInfo=_object_schema(
        "username", "uid", groups=_TEXTS, extra={"type": "object", "additionalProperties": _TEXTS}
    ),
    dryRun={"type": "boolean"},
    options={},
)
_AUTHORIZER: Final = {
    "authorizer": CelType("Authorizer"),
    "authorizer.requestResource": CelType("ResourceCheck"),
}


class Compiler:
    """Compiles the CEL expressions of one admission policy, or a webhook's match conditions.

    `spec` is the policy's spec, and is empty for a webhook. `obj` and `params` are the CEL types of
    `object` and `params`; they are given only for `status.typeChecking`, since a policy may match
    many kinds. `strict` is for expressions that are being written: they must also pass
    `strict_checks.check_like_kubernetes`.
    """

    def __init__(
        self,
        spec: Mapping[str, Any],
        obj: CelType = DYN,
        params: CelType = DYN,
        *,
        strict: bool = False,
    ) -> None:
        self._strict = strict
        namespace = type_of({"$ref": "io.k8s.api.core.v1.Namespace"})
        self._types = {
            "object": obj,
            "oldObject": obj,
            "request": type_of(_REQUEST),
            "namespaceObject": replace(namespace, schema=namespace.schema | {"nullable": True}),
        } | ({"params": params} if "paramKind" in spec else {})
        self._variables: dict[str, CelType] = {}
        self._definitions: dict[str, CheckedExpression] = {}
        self.errors: dict[int, CompileError] = {}
        """The compile errors of `spec.variables`, by the variable's index."""
        for index, variable in enumerate(spec.get("variables", ())):
            name = f"variables.{variable.get('name', '')}"
            try:
                self._define_variable(name, variable.get("expression", ""))
            except CompileError as error:
                self.errors[index] = error
                self._variables.setdefault(name, DYN)

    def _define_variable(self, name: str, text: str) -> None:
        """Define one of a policy's `variables`; of two with the same name, the last one counts."""
        checked = self._definitions[name] = self.check(text, ANYTHING)
        self._variables[name] = checked.result_type
        if self._strict:
            strict_checks.check_like_kubernetes(checked)

    def check(self, text: str, purpose: ExpressionPurpose) -> CheckedExpression:
        """Type-check a CEL expression with the variables and the result type of its purpose.

        Raises:
            CompileError: its syntax or its types are wrong.
        """
        types = dict(self._types)
        if purpose.variables:
            # `variables.x` is also declared as one name, because a field cannot have every type.
            members = {k.removeprefix("variables."): typ for k, typ in self._variables.items()}
            types |= {"variables": RecordType("object", members=members), **self._variables}
        types |= _AUTHORIZER if purpose.authorizer else {}
        checked = type_check(text, types, patches=purpose.patches)
        gives = purpose.gives
        if gives and str(checked.result_type) not in gives:
            wanted = gives[0] if len(gives) == 1 else f"one of [{' '.join(gives)}]"
            raise CompileError(f"must evaluate to {wanted} but got {checked.result_type}")
        return checked

    def compile(self, text: str, purpose: ExpressionPurpose) -> Program:
        """Type-check a CEL expression for its `purpose`; return a `Program` to evaluate."""
        checked = self.check(text, purpose)
        if purpose.gives == ("Object",) and not self._strict:
            _refuse_unmergeable_values(checked)
        program = Program(checked, self._definitions)
        if self._strict:
            strict_checks.check_like_kubernetes(checked)
        return program


def _refuse_unmergeable_values(checked: CheckedExpression) -> None:
    """Refuse a uint or a duration as a field of an ApplyConfiguration.

    Kubernetes stores such a policy, and fails when it merges the value. The engine hands a uint to
    Python as an int, so only the checked types show it.
    """
    for node in tree.walk(checked.root):
        for entry in node.create_struct.entries:
            name = checked.type_of(entry.value).name
            if entry.field_key and name in ("uint", "duration"):
                why = (
                    f"an ApplyConfiguration cannot have a {name}; convert it with int() or string()"
                )
                raise checked.compile_error(entry.value, why)
