"""Defaults and validation of CustomResourceDefinition; `kinds.custom` handles its objects.

Errors use the field paths of Kubernetes' internal type, since users search for those. There, a
setting that all versions share stands directly in `spec`, and the schema is called `validation`.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import takewhile
from typing import Any, Final

import orjson

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.custom import formats, jsonpath, status
from wherry.kinds.custom.crd_schema_validation import (
    SubmittedSchema,
    check_schema,
    precheck_schema,
    walk_all_nodes,
    walk_structural_nodes,
)
from wherry.kinds.custom.validation import check_kind, json_equal
from wherry.kinds.custom.version import value_at
from wherry.kinds.resource import STATUS, Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.defaulting import Defaults
from wherry.kinds.rules.validation_table import (
    LIST,
    REQUIRED,
    TEXT,
    Check,
    Required,
    RuleTable,
    one_of,
    prefix_rows,
)
from wherry.kinds.strategy import Strategy
from wherry.kinds.webhook_and_apiservice import check_client_config, check_review_versions

_MAX_STEPS: Final = 64
"""The greatest depth of a path of the scale subresource; a write creates every missing parent."""
_MAX_SELECTABLE: Final = 8
_REVIEWED: Final = "conversionReviewVersions"
_ONLY_DEPRECATED: Final = "can only be set for deprecated versions"
_COLUMN_TYPES: Final = ("boolean", "date", "integer", "number", "string")


def _predicate_check(passes: Callable[[Any], Any], detail: str) -> Check:
    return lambda path, value: [] if passes(value) else [fields.invalid(path, value, detail)]


def _one_of_check(*allowed: str) -> Check:
    return _predicate_check(allowed.__contains__, f"must be one of {','.join(allowed)}")


def _name_rule_check(rule: names.NameRule) -> Check:
    """Turn a name rule into a check that joins all its messages into one cause."""
    return lambda path, text: (
        [fields.invalid(path, text, ",".join(reasons))] if (reasons := rule(text)) else []
    )


def _path_prefix_check(*roots: str) -> Check:
    where = f"either {' or '.join(roots)}" if len(roots) > 1 else roots[0]
    starts = tuple(f"{root}." for root in roots)
    is_below = _predicate_check(
        lambda text: text.startswith(starts) and text.count(".") <= _MAX_STEPS,
        f"should be a json path under {where}",
    )
    return lambda path, text: _SIMPLE_PATH(path, text) or is_below(path, text)


def _check_crd_name(obj: Object) -> list[Cause]:
    wanted = f"{obj['spec']['names'].get('plural', '')}.{obj['spec'].get('group', '')}"
    check = _predicate_check(("", wanted).__contains__, 'must be spec.names.plural+"."+spec.group')
    return check("metadata.name", obj["metadata"].get("name", ""))


def _check_group(path: str, group: str) -> list[Cause]:
    has_dot = _predicate_check(lambda text: "." in text, "should be a domain with at least one dot")
    return _name_rule_check(names.dns1123_subdomain_errors)(path, group) or has_dot(path, group)


def _check_list_kind(path: str, named: Object) -> list[Cause]:
    if named.get("kind") and named["kind"] == named.get("listKind"):
        detail = "kind and listKind may not be the same"
        return [fields.invalid(f"{path}.listKind", named["kind"], detail)]
    return []


def _check_versions(path: str, versions: list[Object]) -> list[Cause]:
    named = [each.get("name", "") for each in versions]
    wrong = []
    if len(set(named)) < len(named):
        wrong.append(fields.invalid(path, named, "must contain unique version names"))
    if sum(each["storage"] for each in versions) != 1:
        detail = "must have exactly one version marked as storage version"
        wrong.append(fields.invalid(path, named or None, detail))
    if named and named[0]:
        wrong += _LABEL("spec.version", named[0])
    return wrong


def _check_version(path: str, version: Object) -> list[Cause]:
    has_schema = "openAPIV3Schema" in version.get("schema", ())
    wrong = [] if has_schema else [fields.required(f"{path}.schema.openAPIV3Schema")]
    if (text := version.get("deprecationWarning")) is not None:
        faults = (
            _deprecation_warning_errors(text) if version.get("deprecated") else [_ONLY_DEPRECATED]
        )
        wrong += [fields.invalid(f"{path}.deprecationWarning", text, each) for each in faults]
    return wrong


def _deprecation_warning_errors(text: str) -> Iterator[str]:
    if len(text) > 256:
        yield "must be <= 256 characters long"
    if not text:
        yield "must not be an empty string"
    if not text.isprintable():
        index = len("".join(takewhile(str.isprintable, text)).encode())
        where = f"non-printable character found at index {index}"
        yield f"must only contain printable UTF-8 characters; {where}"


def _check_conversion(path: str, conversion: Object) -> list[Cause]:
    webhook = conversion.get("webhook", {})
    at = f"{path}.webhookClientConfig"
    if conversion.get("strategy") != "Webhook":
        given = {at: "clientConfig" in webhook, f"{path}.{_REVIEWED}": webhook.get(_REVIEWED)}
        detail = "should not be set when strategy is not set to Webhook"
        return [fields.forbidden(field, detail) for field, is_set in given.items() if is_set]
    if "clientConfig" in webhook:
        wrong = check_client_config(at, webhook["clientConfig"])
    else:
        wrong = [fields.required(at, "required when strategy is set to Webhook")]
    return wrong + _REVIEWS(path, webhook)


def _check_preserve_unknown_fields(path: str, spec: Object) -> list[Cause]:
    """Refuse `preserveUnknownFields: true`, and the settings that conflict with it."""
    at = f"{path}.preserveUnknownFields"
    if not (preserves := spec.get("preserveUnknownFields")):
        return []
    detail = (
        "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in "
        "spec.versions[*].schema instead"
    )
    wrong = [fields.invalid(at, preserves, detail)]
    schemas = map(_schema_of, spec.get("versions", ()))
    if any("default" in each for schema in schemas for _, each in walk_all_nodes("", schema)):
        detail = "must be false in order to use defaults in the schema"
        wrong.append(fields.invalid(at, preserves, detail))
    if (strategy := spec["conversion"].get("strategy", "")) != "None":
        detail = "must be None if spec.preserveUnknownFields is true"
        wrong.append(fields.invalid(f"{path}.conversion.strategy", strategy, detail))
    return wrong


def _check_stored_versions(_: str, obj: Object) -> list[Cause]:
    path = "status.storedVersions"
    stored = obj["status"].get("storedVersions")
    if not stored:
        return [fields.invalid(path, None, "must have at least one stored version")]
    left = {name: index for index, name in enumerate(stored)}
    wrong = [
        fields.invalid(path, stored, f"must have the storage version {name}")
        for version in obj["spec"].get("versions", ())
        if left.pop(name := version.get("name", ""), None) is None and version["storage"]
    ]
    return wrong + [
        fields.invalid(
            f"{path}[{index}]",
            name,
            f"missing from spec.versions; {name} was previously a storage version, and must remain "
            "in spec.versions until a storage migration ensures no data remains persisted in "
            f"{name} and removes {name} from status.storedVersions",
        )
        for name, index in left.items()
    ]


def _check_api_approval(_: str, obj: Object) -> list[Cause]:
    path = f"metadata.annotations[{status.APPROVAL}]"
    match status.api_approval_condition(obj):
        case (_, "MissingAnnotation", message):
            return [fields.required(path, message)]
        case (_, "InvalidAnnotation", message):
            return [fields.invalid(path, obj["metadata"]["annotations"][status.APPROVAL], message)]
        case _:
            return []


_LABEL: Final = _name_rule_check(names.dns1035_label_errors)
_REVIEWS: Final = RuleTable((_REVIEWED, REQUIRED, check_review_versions))
_NAMES: Final = RuleTable(
    ("plural?", _LABEL),
    ("singular?", _LABEL),
    ("kind?", check_kind),
    ("listKind?", check_kind),
    ("shortNames[]", _LABEL),
    ("", _check_list_kind),
    ("categories[]", _LABEL),
)
_SIMPLE_PATH: Final = _predicate_check(
    lambda text: text[0] == ".", "must be a simple json path starting with ."
)
_FORMAT: Final = _one_of_check(
    "byte", "date", "date-time", "double", "float", "int32", "int64", "password"
)
_COLUMN_PATH: Final = RuleTable(("JSONPath", REQUIRED, _SIMPLE_PATH))
_PARTS: Final = RuleTable(
    ("subresources.scale.specReplicasPath", REQUIRED, _path_prefix_check(".spec")),
    ("subresources.scale.statusReplicasPath", REQUIRED, _path_prefix_check(".status")),
    ("subresources.scale.labelSelectorPath?", _path_prefix_check(".spec", ".status")),
    *prefix_rows(
        "additionalPrinterColumns[]",
        ("name", REQUIRED),
        (
            "type",
            Required(f"must be one of {','.join(_COLUMN_TYPES)}"),
            _one_of_check(*_COLUMN_TYPES),
        ),
        ("format?", _FORMAT),
        ("", lambda path, column: _COLUMN_PATH(path, {"JSONPath": column.get("jsonPath", "")})),
    ),
)


def _schema_of(version: Object) -> Object:
    return value_at(version, "schema.openAPIV3Schema") or {}


def _versions_with_field(spec: Object, name: str) -> list[tuple[str, Object]]:
    """Return the versions that set the field `name`, each with the path for its errors.

    The path is `spec` if all versions have the same value.
    """
    versions = spec.get("versions", ())
    shared = all(each.get(name) == versions[0].get(name) for each in versions[1:])
    return [
        ("spec" if shared else f"spec.versions[{index}]", each)
        for index, each in enumerate(versions)
        if each.get(name)
    ]


def _schema_and_status_flag(version: Object) -> tuple[Object, bool]:
    return _schema_of(version), "status" in version.get("subresources", ())


def _schemas_to_validate(spec: Object, checked: Sequence[Object]) -> Iterator[SubmittedSchema]:
    """Yield the schemas in a CRD's `spec` that need validation.

    A schema is skipped if one of the `checked` versions, which are already stored, has the same.
    """
    for path, version in _versions_with_field(spec, "schema"):
        schema, has_status = part = _schema_and_status_flag(version)
        is_new = not any(json_equal(part, _schema_and_status_flag(each)) for each in checked)
        if is_new and "openAPIV3Schema" in version["schema"]:
            at = "spec.validation" if path == "spec" else f"{path}.schema"
            yield SubmittedSchema(
                f"{at}.openAPIV3Schema", schema, has_status, orjson.dumps(checked)
            )


def _check_version_details(spec: Object, checked: Sequence[Object]) -> list[Cause]:
    """Check a CRD's schemas, subresources, printer columns and `selectableFields`.

    A schema is skipped if one of the `checked` versions, which are already stored, has the same.
    """
    wrong = [
        cause for written in _schemas_to_validate(spec, checked) for cause in check_schema(written)
    ]
    for name in ("subresources", "additionalPrinterColumns"):
        for path, version in _versions_with_field(spec, name):
            wrong += _PARTS(path, {name: version[name]})
    for path, version in _versions_with_field(spec, "selectableFields"):
        wrong += _check_selectable_fields(f"{path}.selectableFields", version)
    return list(dict.fromkeys(wrong))


def _check_selectable_fields(path: str, version: Object) -> Iterator[Cause]:
    if "schema" not in version:
        yield fields.invalid(path, "", "may only be set when validations.schema is included")
        return
    seen: set[str] = set()
    for index, each in enumerate(version["selectableFields"]):
        at = f"{path}[{index}].jsonPath"
        text = each.get("jsonPath")
        if not text:
            yield fields.required(at)
            continue
        try:
            _, schema = jsonpath.find_in_schema(_schema_of(version), text, brackets=False)
        except ValueError as error:
            yield fields.invalid(at, text, f"is an invalid path: {error}")
            continue
        if text.split(".")[1] == "metadata":
            yield fields.invalid(at, text, "must not point to fields in metadata")
        if schema.get("type") not in ("string", "boolean", "integer"):
            detail = (
                "must point to a field of type string, boolean or integer. "
                "Enum string fields and strings with formats are allowed."
            )
            yield fields.invalid(at, text, detail)
        if text in seen:
            yield fields.duplicate(at, text)
        seen.add(text)
    if len(seen) > _MAX_SELECTABLE:
        yield fields.too_many(path, len(seen), _MAX_SELECTABLE)


def _ignored_setting_warnings(version: Object) -> Iterator[str]:
    """Yield warnings about a CRD version's formats and printer columns that have no effect."""
    for _, schema in walk_structural_nodes("", _schema_of(version)):
        if (name := schema.get("format")) and not formats.is_known_format(
            schema.get("type", ""), name
        ):
            yield f'unrecognized format "{name}"'
    for column in version.get("additionalPrinterColumns", ()):
        try:
            jsonpath.parse(column.get("jsonPath", ""))
        except ValueError as error:
            yield f'unrecognized column definition "{column["jsonPath"]}": {error}'


def _default_names(named: Object) -> None:
    if kind := named.get("kind"):
        Defaults(empty={"singular": kind.lower(), "listKind": f"{kind}List"}).apply(named)


def _default_conversion(spec: Object) -> None:
    spec.setdefault("conversion", {"strategy": "None"})


_CLIENT: Final = Defaults(within={"service": Defaults(absent={"port": 443})})
_SPEC: Final = Defaults(
    made={
        "names": Defaults(then=_default_names),
    },
    within={
        "versions": Defaults(absent={"served": False, "storage": False}),
        "conversion": Defaults(within={"webhook": Defaults(within={"clientConfig": _CLIENT})}),
    },
    then=_default_conversion,
)


class CustomResourceDefinitionStrategy(Strategy):
    """Defaults and validates a CustomResourceDefinition, and maintains `status.storedVersions`."""

    generation = True
    unconditional_update = False
    status_metadata = ()
    any_finalizer = True
    defaults = Defaults(
        made={
            "spec": _SPEC,
            "status": Defaults(made={"acceptedNames": Defaults(absent={"plural": "", "kind": ""})}),
        }
    )
    fixed = ("spec.group", "spec.names.plural")
    rules = RuleTable(
        ("spec.group", REQUIRED, _check_group),
        ("spec.scope", REQUIRED, one_of("Cluster", "Namespaced")),
        ("spec.versions[].name", TEXT, _LABEL),
        ("spec.versions[]", _check_version),
        ("spec.versions", LIST, _check_versions),
        *((f"spec.names.{name}", REQUIRED) for name in ("plural", "singular", "kind", "listKind")),
        ("spec.names", _NAMES),
        ("spec.conversion.strategy", REQUIRED, one_of("None", "Webhook")),
        ("spec.conversion", _check_conversion),
        ("spec", _check_preserve_unknown_fields),
        ("", _check_stored_versions, _check_api_approval),
    )
    status_rules = RuleTable(("status.acceptedNames", _NAMES))

    def default(self, obj: Object) -> None:
        """Apply the defaults, and add the storage version to `status.storedVersions`."""
        super().default(obj)
        stored = obj["status"].get("storedVersions", [])
        name = status.storage_version(obj["spec"])
        if name not in stored and any(each["storage"] for each in obj["spec"].get("versions", ())):
            obj["status"] = obj["status"] | {"storedVersions": [*stored, name]}

    def prepare_status(self, new: Object, old: Object) -> None:  # noqa: ARG002
        """Default an empty `status.storedVersions` to the storage version."""
        super().default(new)
        if not new["status"].get("storedVersions"):
            self.default(new)

    def prevalidation_steps(self, new: Object, old: Object | None) -> Iterator[None]:
        """Check a CRD's changed schemas in short steps, and cache the errors for validation."""
        if new is old:  # only the status changes
            return
        checked = old["spec"].get("versions", []) if old else []
        for written in _schemas_to_validate(new["spec"], checked):
            yield from precheck_schema(written)

    def validate_create(self, obj: Object) -> list[Cause]:
        """Check that a CRD is named `<plural>.<group>`, and check each of its versions."""
        return _check_crd_name(obj) + _check_version_details(obj["spec"], ())

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Validate an update, including the schemas that have changed.

        Once a definition is established, its `scope` and `names.kind` are immutable.
        """
        wrong = super().validate_update(new, old)
        if status.is_established(old):
            wrong += [
                fields.invalid(path, value_at(new, path), fields.IMMUTABLE)
                for path in ("spec.scope", "spec.names.kind")
                if value_at(new, path) != value_at(old, path)
            ]
            conversion = new["spec"]["conversion"]
            is_broken = status.has_invalid_ca_bundle(new) and not status.has_invalid_ca_bundle(old)
            if is_broken and conversion.get("strategy") == "Webhook":
                at = "spec.conversion.webhookClientConfig.caBundle"
                detail = "unable to load root certificates: unable to parse bytes as PEM block"
                bundle = conversion["webhook"]["clientConfig"]["caBundle"]
                wrong.append(fields.invalid(at, bundle, detail))
        checked = old["spec"].get("versions", [])
        if json_equal(new["spec"].get("versions", []), checked):
            return wrong
        return wrong + _check_version_details(new["spec"], checked)

    def warnings(self, obj: Object) -> Sequence[str]:
        """Warn of unknown `format` values and of printer columns whose `jsonPath` is unusable."""
        versions = obj.get("spec", {}).get("versions", ())
        return list(
            dict.fromkeys(
                text for version in versions for text in _ignored_setting_warnings(version)
            )
        )

    def update_warnings(self, new: Object, old: Object) -> Sequence[str]:
        """Warn only of what the update adds."""
        return self.added_warnings(new, old)


ROWS = (
    Resource(
        kinds.CUSTOM_RESOURCE_DEFINITION,
        CustomResourceDefinitionStrategy(),
        storage_prefix="/registry/apiextensions.k8s.io/customresourcedefinitions/",
        short_names=("crd", "crds"),
        categories=("api-extensions",),
        subresources=(STATUS,),
        effect="the API server serves its kind",
    ),
)
