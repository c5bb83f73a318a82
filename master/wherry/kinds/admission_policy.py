"""Defaults and validation of Validating- and MutatingAdmissionPolicies and their bindings."""

from collections.abc import Iterator
from typing import ClassVar

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.admission_rule import (
    CONDITIONS,
    MATCH,
    MATCH_RULES,
    check_expression,
)
from wherry.kinds.cel.admission import (
    ANNOTATION,
    MESSAGE,
    MUTATIONS,
    VALIDATION,
    Compiler,
    ExpressionPurpose,
)
from wherry.kinds.cel.message import has_line_break
from wherry.kinds.cel.types import IDENTIFIER, RESERVED
from wherry.kinds.columns import UNSET, Obj, build_columns, selector_text
from wherry.kinds.custom import jsonpath
from wherry.kinds.resource import STATUS, Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.conditions import validate_conditions
from wherry.kinds.rules.defaulting import Defaults
from wherry.kinds.rules.selector import validate_label_selector
from wherry.kinds.rules.validation_table import (
    LIST,
    PRESENT,
    REQUIRED,
    SEGMENT,
    SUBDOMAIN,
    TEXT,
    UNIQUE,
    Required,
    Row,
    RuleTable,
    not_blank,
    one_of,
    prefix_rows,
)
from wherry.kinds.strategy import Strategy

_NO_EXPRESSION = "expression is not specified"
_EXCLUSIVE = "name and selector are mutually exclusive"
_MAX_NOTE_BYTES = 5 * 1024


def _check_api_version(path: str, text: str) -> list[Cause]:
    group, _, version = text.rpartition("/")
    if "/" in group:
        return [fields.invalid(path, text, f"unexpected GroupVersion string: {text}")]
    wrong: list[Cause] = []
    if group and (reasons := names.dns1123_subdomain_errors(group)):
        wrong.append(fields.invalid(path, group, ",".join(reasons)))
    if not version:
        wrong.append(fields.invalid(path, text, "version must be specified"))
    elif reasons := names.dns1035_label_errors(version):
        wrong.append(fields.invalid(path, version, ",".join(reasons)))
    return wrong


def _check_kind_name(path: str, word: str) -> list[Cause]:
    reasons = names.dns1035_label_errors(word.lower())
    detail = f"may have mixed case, but should otherwise match: {','.join(reasons)}"
    return [fields.invalid(path, word, detail)] if reasons else []


def _check_variable_name(path: str, name: str) -> list[Cause]:
    if not name.strip():
        return [fields.required(path, "name is not specified")]
    if IDENTIFIER.fullmatch(name) and not RESERVED.fullmatch(name):
        return []
    return [fields.invalid(path, name, "must be a valid CEL identifier")]


def _cel_expressions(spec: Object) -> Iterator[tuple[str, str, ExpressionPurpose]]:
    """Yield the path, text and purpose of each CEL expression that may use `variables`."""
    for index, each in enumerate(spec.get("validations", ())):
        yield f"validations[{index}].expression", each.get("expression", ""), VALIDATION
        yield f"validations[{index}].messageExpression", each.get("messageExpression", ""), MESSAGE
    for index, each in enumerate(spec.get("auditAnnotations", ())):
        if not _check_value_expression("", text := each.get("valueExpression", "")):
            yield f"auditAnnotations[{index}].valueExpression", text, ANNOTATION
    for index, each in enumerate(spec.get("mutations", ())):
        for field, purpose in MUTATIONS.values():
            text = each.get(field, {}).get("expression", "")
            yield f"mutations[{index}].{field}.expression", text, purpose


def _check_expressions_compile(path: str, spec: Object) -> list[Cause]:
    compiler = Compiler(spec, strict=True)
    wrong = [
        fields.invalid(f"{path}.variables[{index}].expression", text, str(error))
        for index, error in compiler.errors.items()
        if (text := spec["variables"][index].get("expression", "")).strip()
    ]
    for at, text, purpose in _cel_expressions(spec):
        wrong += check_expression(f"{path}.{at}", text, compiler, purpose)
    return wrong


_POLICY: tuple[Row, ...] = (
    ("spec.failurePolicy", one_of("Fail", "Ignore")),
    ("spec.paramKind.apiVersion", REQUIRED, _check_api_version),
    ("spec.paramKind.kind", REQUIRED, _check_kind_name),
    ("spec.matchConstraints", PRESENT, MATCH_RULES),
    ("spec.matchConstraints.resourceRules", REQUIRED),
    *prefix_rows("spec", *CONDITIONS),
    ("spec.variables[].name", TEXT, _check_variable_name),
    ("spec.variables[].expression", TEXT, not_blank(_NO_EXPRESSION)),
    ("spec", _check_expressions_compile),
)


class AdmissionPolicyStrategy(Strategy):
    """The defaults that validating and mutating admission policies share."""

    generation = True
    unconditional_update = False
    status_metadata = ()
    any_finalizer = True
    defaults = Defaults(
        made={
            "spec": Defaults(absent={"failurePolicy": "Fail"}, within={"matchConstraints": MATCH})
        }
    )


def _forbid_delete_operation(path: str, rules: list[Object]) -> list[Cause]:
    if not any("DELETE" in rule.get("operations", ()) for rule in rules):
        return []
    return [
        fields.unsupported(f"{path}.operations", "DELETE", ("*", "CONNECT", "CREATE", "UPDATE"))
    ]


def _check_mutation(path: str, mutation: Object) -> Iterator[Cause]:
    chosen = mutation.get("patchType")
    when = f"be specified when patchType is {chosen}"
    for patch_type, (field, _) in MUTATIONS.items():
        if patch_type == chosen and field not in mutation:
            yield fields.required(f"{path}.{field}", f"must {when}")
        elif patch_type != chosen and chosen in MUTATIONS and field in mutation:
            yield fields.invalid(f"{path}.{field}", f"{{{field}}}", f"must not {when}")


class MutatingAdmissionPolicyStrategy(AdmissionPolicyStrategy):
    """Validates a MutatingAdmissionPolicy."""

    rules = RuleTable(
        *_POLICY,
        ("spec.matchConstraints.resourceRules", _forbid_delete_operation),
        ("spec.mutations", Required("mutations must contain at least one item")),
        ("spec.mutations[].patchType", REQUIRED, one_of(*MUTATIONS)),
        ("spec.mutations[]", lambda path, mutation: list(_check_mutation(path, mutation))),
        ("spec.mutations[].applyConfiguration.expression", TEXT, not_blank()),
        ("spec.mutations[].jsonPatch.expression", TEXT, not_blank()),
        ("spec.reinvocationPolicy", REQUIRED, one_of("IfNeeded", "Never")),
    )


def _require_validations(path: str, spec: Object) -> list[Cause]:
    if spec.get("validations") or spec.get("auditAnnotations"):
        return []
    detail = "validations or auditAnnotations must contain at least one item"
    return [fields.required(f"{path}.{f}", detail) for f in ("validations", "auditAnnotations")]


def _check_not_blank(path: str, text: str) -> list[Cause]:
    detail = "must be non-empty if specified"
    return [] if text.strip() else [fields.invalid(path, text, detail)]


def _check_message(path: str, text: str) -> list[Cause]:
    if has_line_break(text):
        return [fields.invalid(path, text, "must not contain line breaks")]
    return _check_not_blank(path, text)


def _check_audit_annotation_count(path: str, notes: list[Object]) -> list[Cause]:
    detail = "must not have more than 20 auditAnnotations"
    return [fields.invalid(path, notes, detail)] if len(notes) > 20 else []


def _check_value_expression(path: str, text: str) -> list[Cause]:
    if not text.strip():
        return [fields.required(path, "valueExpression is not specified")]
    if len(text.strip().encode()) <= _MAX_NOTE_BYTES:
        return []
    return [fields.required(path, "must not exceed 5120 bytes in length")]


def _check_audit_annotations(_: str, obj: Object) -> list[Cause]:
    """Check `spec.auditAnnotations`. A key must be a qualified name after `POLICYNAME/`."""
    wrong: list[Cause] = []
    seen: set[str] = set()
    for index, note in enumerate(obj["spec"].get("auditAnnotations", ())):
        at = f"spec.auditAnnotations[{index}]"
        key = note.get("key", "")
        full = f"{obj['metadata'].get('name', '')}/{key}"
        wrong += names.check(f"{at}.key", full, names.qualified_name_errors)
        wrong += _check_value_expression(f"{at}.valueExpression", note.get("valueExpression", ""))
        if key in seen:
            wrong.append(fields.duplicate(f"{at}.key", key))
        seen.add(key)
    return wrong


def _check_field_ref(path: str, text: str) -> list[Cause]:
    if not (text := text.strip()):
        return [fields.required(path)]
    fault = jsonpath.syntax_error(text)
    return [fields.invalid(path, text, f"invalid JSONPath: {fault}")] if fault else []


class ValidatingAdmissionPolicyStrategy(AdmissionPolicyStrategy):
    """Validates a ValidatingAdmissionPolicy."""

    first_status: ClassVar[Object] = {}
    rules = RuleTable(
        *_POLICY,
        ("spec", _require_validations),
        ("spec.validations[].expression", TEXT, not_blank(_NO_EXPRESSION)),
        ("spec.validations[].messageExpression?", _check_not_blank),
        ("spec.validations[].message?", _check_message),
        (
            "spec.validations[].reason",
            one_of("Forbidden", "Invalid", "RequestEntityTooLarge", "Unauthorized"),
        ),
        ("spec.auditAnnotations", _check_audit_annotation_count),
        ("", _check_audit_annotations),
    )
    status_rules = RuleTable(
        ("status.typeChecking.expressionWarnings[].warning", REQUIRED),
        ("status.typeChecking.expressionWarnings[].fieldRef", TEXT, _check_field_ref),
        ("status.conditions", validate_conditions),
    )


def _check_param_ref(path: str, ref: Object) -> list[Cause]:
    name = ref.get("name", "")
    selector = ref.get("selector")
    if selector is None:
        detail = "one of name or selector must be specified"
        return [] if name else [fields.required(path, detail)]
    wrong = validate_label_selector(f"{path}.selector", selector)
    if not name:
        return wrong
    first, last = (fields.forbidden(f"{path}.{f}", _EXCLUSIVE) for f in ("name", "selector"))
    return [first, *wrong, last]


_BINDING: tuple[Row, ...] = (
    ("spec.policyName", REQUIRED, SUBDOMAIN),
    ("spec.paramRef.name", SEGMENT),
    ("spec.paramRef", _check_param_ref),
    ("spec.paramRef.parameterNotFoundAction", REQUIRED, one_of("Deny", "Allow")),
    ("spec.matchResources", MATCH_RULES),
)


class AdmissionPolicyBindingStrategy(Strategy):
    """The defaults that the bindings of validating and mutating admission policies share."""

    generation = True
    unconditional_update = False
    any_finalizer = True
    defaults = Defaults(made={"spec": Defaults(within={"matchResources": MATCH})})


class MutatingAdmissionPolicyBindingStrategy(AdmissionPolicyBindingStrategy):
    """Validates a MutatingAdmissionPolicyBinding."""

    rules = RuleTable(*_BINDING, ("spec.matchResources.resourceRules", _forbid_delete_operation))


def _check_validation_actions(path: str, actions: list[str]) -> list[Cause]:
    if not actions:
        return [fields.required(path, "at least one validation action is required")]
    if not {"Deny", "Warn"} <= set(actions):
        return []
    detail = (
        "must not contain both Deny and Warn (repeating the same validation failure information in "
        "the API response and headers serves no purpose)"
    )
    return [fields.invalid(path, actions, detail)]


class ValidatingAdmissionPolicyBindingStrategy(AdmissionPolicyBindingStrategy):
    """Validates a ValidatingAdmissionPolicyBinding and its `validationActions`."""

    rules = RuleTable(
        *_BINDING,
        ("spec.validationActions[]", one_of("Audit", "Deny", "Warn"), UNIQUE),
        ("spec.validationActions", LIST, _check_validation_actions),
    )


def _rule_count_cell(obj: Obj, _: float) -> int:
    spec = obj.get("spec", {})
    return len(spec.get("validations") or spec.get("mutations") or ())


def _param_kind_cell(obj: Obj, _: float) -> str:
    kind = obj.get("spec", {}).get("paramKind")
    return f"{kind.get('apiVersion', '')}/{kind.get('kind', '')}" if kind else UNSET


def _param_ref_cell(obj: Obj, _: float) -> str:
    ref = obj.get("spec", {}).get("paramRef") or {}
    if ref.get("name"):
        return f"{ref.get('namespace') or '*'}/{ref['name']}"
    return selector_text(ref["selector"]) if "selector" in ref else UNSET


_EXTENSIONS = ("api-extensions",)
_KIND = ("ParamKind", _param_kind_cell)
_BINDING_COLUMNS = build_columns(
    "Name", ("PolicyName", "spec.policyName", ""), ("ParamRef", _param_ref_cell), "Age"
)
ROWS = (
    Resource(
        kinds.MUTATING_ADMISSION_POLICY,
        MutatingAdmissionPolicyStrategy(),
        build_columns("Name", ("Mutations:integer", _rule_count_cell), _KIND, "Age"),
        categories=_EXTENSIONS,
        effect="admission",
    ),
    Resource(
        kinds.MUTATING_ADMISSION_POLICY_BINDING,
        MutatingAdmissionPolicyBindingStrategy(),
        _BINDING_COLUMNS,
        categories=_EXTENSIONS,
        effect="admission",
    ),
    Resource(
        kinds.VALIDATING_ADMISSION_POLICY,
        ValidatingAdmissionPolicyStrategy(),
        build_columns("Name", ("Validations:integer", _rule_count_cell), _KIND, "Age"),
        categories=_EXTENSIONS,
        subresources=(STATUS,),
        effect="admission",
    ),
    Resource(
        kinds.VALIDATING_ADMISSION_POLICY_BINDING,
        ValidatingAdmissionPolicyBindingStrategy(),
        _BINDING_COLUMNS,
        categories=_EXTENSIONS,
        effect="admission",
    ),
)
