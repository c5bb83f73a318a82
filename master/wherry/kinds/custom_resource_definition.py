"""CustomResourceDefinition. What it defines is in `wherry.kinds.custom`.

Paths in causes are those of upstream's internal type, since users search for them: what all
versions have in common stands directly in `spec` there, and the schema is called `validation`.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from wherry.api import kinds
from wherry.api.errors import Cause
from wherry.kinds.custom import formats, jsonpath, status
from wherry.kinds.custom.schema_rules import check_ahead, check_schema, places
from wherry.kinds.custom.validation import check_kind, same
from wherry.kinds.custom.version import value_at
from wherry.kinds.resource import STATUS, Resource
from wherry.kinds.rules import fields
from wherry.kinds.rules.defaulting import Defaults
from wherry.kinds.rules.table import (
    LABEL_1035,
    LIST,
    REQUIRED,
    SUBDOMAIN,
    TEXT,
    UNIQUE,
    Check,
    Few,
    Rules,
    one_of,
    under,
)
from wherry.kinds.strategy import Object, Strategy
from wherry.kinds.webhook import check_client_config, check_review_versions

_MOST_STEPS: Final = 64
"""Of a path of the scale subresource, which creates the objects on its way."""


def _must(passes: Callable[[Any], Any], detail: str) -> Check:
    return lambda path, value: [] if passes(value) else [fields.invalid(path, value, detail)]


def _among(*allowed: str) -> Check:
    return _must(allowed.__contains__, f"must be one of {','.join(allowed)}")


def _below(*roots: str) -> Check:
    where = f"either {' or '.join(roots)}" if len(roots) > 1 else roots[0]
    starts = tuple(f"{root}." for root in roots)
    return _must(
        lambda text: text.startswith(starts) and text.count(".") <= _MOST_STEPS,
        f"should be a json path under {where}",
    )


def _name(_: str, obj: Object) -> list[Cause]:
    wanted = f"{obj['spec']['names'].get('plural', '')}.{obj['spec'].get('group', '')}"
    check = _must(wanted.__eq__, 'must be spec.names.plural+"."+spec.group')
    return check("metadata.name", obj["metadata"].get("name", ""))


def _list_kind(path: str, named: Object) -> list[Cause]:
    if named.get("kind") and named["kind"] == named.get("listKind"):
        detail = "kind and listKind may not be the same"
        return [fields.invalid(f"{path}.listKind", named["kind"], detail)]
    return []


def _versions(path: str, versions: list[Object]) -> list[Cause]:
    named, wrong = [each.get("name", "") for each in versions], []
    if len(set(named)) < len(named):
        wrong.append(fields.invalid(path, named, "must contain unique version names"))
    if sum(each["storage"] for each in versions) != 1:
        detail = "must have exactly one version marked as storage version"
        wrong.append(fields.invalid(path, named, detail))
    return wrong


def _version(path: str, version: Object) -> list[Cause]:
    if "openAPIV3Schema" not in version.get("schema", ()):
        return [fields.required(f"{path}.schema.openAPIV3Schema")]
    if "deprecationWarning" in version and not version.get("deprecated"):
        detail = "can only be set for deprecated versions"
        return [fields.invalid(f"{path}.deprecationWarning", version["deprecationWarning"], detail)]
    return []


def _conversion(path: str, conversion: Object) -> list[Cause]:
    webhook, at = conversion.get("webhook", {}), f"{path}.webhookClientConfig"
    if conversion["strategy"] != "Webhook":
        detail = "should not be set when strategy is not set to Webhook"
        return [fields.forbidden(at, detail)] if webhook else []
    if "clientConfig" not in webhook:
        return [fields.required(at, "required when strategy is set to Webhook")]
    return check_client_config(at, webhook["clientConfig"]) + _REVIEWS(path, webhook)


def _stored_versions(_: str, obj: Object) -> list[Cause]:
    known = {each.get("name") for each in obj["spec"].get("versions", ())}
    return [
        fields.invalid(
            f"status.storedVersions[{index}]",
            name,
            f"missing from spec.versions; {name} was previously a storage version, and must remain "
            f"in spec.versions until a storage migration ensures no data remains persisted in {name} "
            f"and removes {name} from status.storedVersions",
        )
        for index, name in enumerate(obj["status"].get("storedVersions", ()))
        if name not in known
    ]


def _approval(_: str, obj: Object) -> list[Cause]:
    path = f"metadata.annotations[{status.APPROVAL}]"
    match status.approval(obj):
        case (_, "MissingAnnotation", message):
            return [fields.required(path, message)]
        case (_, "InvalidAnnotation", message):
            return [fields.invalid(path, obj["metadata"]["annotations"][status.APPROVAL], message)]
        case _:
            return []


_REVIEWS: Final = Rules(("conversionReviewVersions", REQUIRED, check_review_versions))
_NAMES: Final = Rules(
    ("plural?", LABEL_1035),
    ("singular?", LABEL_1035),
    ("kind?", check_kind),
    ("listKind?", check_kind),
    ("shortNames[]", LABEL_1035),
    ("", _list_kind),
    ("categories[]", LABEL_1035),
)
_SIMPLE_PATH: Final = _must(
    lambda text: text[0] == ".", "must be a simple json path starting with ."
)
_FORMAT: Final = _among(
    "byte", "date", "date-time", "double", "float", "int32", "int64", "password"
)
_PARTS: Final = Rules(
    ("subresources.scale.specReplicasPath", REQUIRED, _below(".spec")),
    ("subresources.scale.statusReplicasPath", REQUIRED, _below(".status")),
    ("subresources.scale.labelSelectorPath?", _below(".spec", ".status")),
    *under(
        "additionalPrinterColumns[]",
        ("name", REQUIRED),
        ("type", REQUIRED, _among("boolean", "date", "integer", "number", "string")),
        ("format?", _FORMAT),
        ("jsonPath", REQUIRED, _SIMPLE_PATH),
    ),
    ("selectableFields", Few(8)),
    ("selectableFields[].jsonPath", REQUIRED, _SIMPLE_PATH, UNIQUE),
)


def _schema_of(version: Object) -> Object:
    return value_at(version, "schema.openAPIV3Schema") or {}


def _parts(spec: Object, name: str) -> list[tuple[str, Object]]:
    """Return the versions that have a part, each with the path under which it is reported."""
    versions = spec.get("versions", ())
    shared = all(each.get(name) == versions[0].get(name) for each in versions[1:])
    return [
        ("spec" if shared else f"spec.versions[{index}]", each)
        for index, each in enumerate(versions)
        if each.get(name)
    ]


def _schemas(spec: Object, checked: Sequence[Object]) -> Iterator[tuple[str, Object, bool]]:
    """Yield the path and schema of each version not `checked`, and whether it has a status."""
    for path, version in _parts(spec, "schema"):
        if not any(same(version, each) for each in checked):
            at = "spec.validation" if path == "spec" else f"{path}.schema"
            has_status = "status" in version.get("subresources", ())
            yield f"{at}.openAPIV3Schema", _schema_of(version), has_status


def _version_causes(spec: Object, checked: Sequence[Object]) -> list[Cause]:
    """Check the parts of all versions, except for the schemas of those that were `checked`."""
    wrong: list[Cause] = []
    for path, schema, has_status in _schemas(spec, checked):
        wrong += check_schema(path, schema, has_status=has_status)
    for name in ("subresources", "additionalPrinterColumns", "selectableFields"):
        for path, version in _parts(spec, name):
            wrong += _PARTS(path, {name: version[name]})
    for path, version in _parts(spec, "selectableFields"):
        for index, each in enumerate(version["selectableFields"]):
            if (text := each.get("jsonPath")) and (why := _not_selectable(version, text)):
                wrong.append(
                    fields.invalid(f"{path}.selectableFields[{index}].jsonPath", text, why)
                )
    return list(dict.fromkeys(wrong))


def _not_selectable(version: Object, path: str) -> str:
    if path.startswith(".metadata."):
        return "must not point to fields in metadata"
    schema: Any = _schema_of(version)
    for name in path[1:].split("."):
        schema = schema.get("properties", {}).get(name, schema.get("additionalProperties"))
        if not isinstance(schema, dict):
            return "is an invalid path: does not refer to a valid field"
    if schema.get("type") in ("string", "boolean", "integer"):
        return ""
    return "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed."


def _ignored(version: Object) -> Iterator[str]:
    """Yield what upstream accepts in a version, although it has no effect."""
    for _, schema in places("", _schema_of(version)):
        if (name := schema.get("format")) and not formats.is_known(schema.get("type", ""), name):
            yield f'unrecognized format "{name}"'
    for column in version.get("additionalPrinterColumns", ()):
        try:
            jsonpath.parse(column.get("jsonPath", ""))
        except ValueError as error:
            yield f'unrecognized column definition "{column["jsonPath"]}": {error}'


def _default_names(named: Object) -> None:
    if kind := named.get("kind"):
        Defaults(empty={"singular": kind.lower(), "listKind": f"{kind}List"}).apply(named)


_CLIENT: Final = Defaults(within={"service": Defaults(absent={"port": 443})})
_SPEC: Final = Defaults(
    made={
        "names": Defaults(then=_default_names),
        "conversion": Defaults(
            empty={"strategy": "None"},
            within={"webhook": Defaults(within={"clientConfig": _CLIENT})},
        ),
    },
    within={"versions": Defaults(absent={"served": False, "storage": False})},
)


class CustomResourceDefinitionStrategy(Strategy):
    """A definition remembers every version that its objects may be stored in."""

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
    rules = Rules(
        ("", _name),
        (
            "spec.group",
            REQUIRED,
            SUBDOMAIN,
            _must(lambda group: "." in group, "should be a domain with at least one dot"),
        ),
        ("spec.scope", REQUIRED, one_of("Cluster", "Namespaced")),
        ("spec.versions[].name", TEXT, LABEL_1035),
        (
            "spec.versions[].deprecationWarning",
            _must(bool, "must not be an empty string"),
            _must(lambda text: len(text) <= 256, "must be <= 256 characters long"),
            _must(str.isprintable, "must only contain printable UTF-8 characters"),
        ),
        ("spec.versions[]", _version),
        ("spec.versions", LIST, _versions),
        ("spec.names.plural", REQUIRED),
        ("spec.names.kind", REQUIRED),
        ("spec.names", _NAMES),
        ("spec.conversion.strategy", one_of("None", "Webhook")),
        ("spec.conversion", _conversion),
        (
            "spec.preserveUnknownFields",
            _must(
                lambda preserves: not preserves,
                "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead",
            ),
        ),
        ("", _stored_versions, _approval),
    )
    status_rules = Rules(("status.acceptedNames", _NAMES))

    def default(self, obj: Object) -> None:
        """Add the storage version to the stored ones; the status may be shared with the old object."""
        super().default(obj)
        stored, name = obj["status"].get("storedVersions", []), status.storage_version(obj["spec"])
        if name and name not in stored:
            obj["status"] = obj["status"] | {"storedVersions": [*stored, name]}

    def prepare_status(self, new: Object, old: Object) -> None:  # noqa: ARG002
        """Keep the storage version among the stored ones."""
        self.default(new)

    def work_ahead(self, new: Object, old: Object | None) -> Iterator[None]:
        """Check the schemas that changed."""
        if new is old:  # only the status changes
            return
        checked = old["spec"].get("versions", []) if old else []
        for path, schema, has_status in _schemas(new["spec"], checked):
            yield from check_ahead(path, schema, has_status=has_status)

    def validate_create(self, obj: Object) -> list[Cause]:
        """Check all schemas."""
        return _version_causes(obj["spec"], ())

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Check the schemas that changed, and keep what stored objects depend on."""
        wrong = super().validate_update(new, old)
        if status.is_established(old):
            wrong += [
                fields.invalid(path, value_at(new, path), fields.IMMUTABLE)
                for path in ("spec.scope", "spec.names.kind")
                if value_at(new, path) != value_at(old, path)
            ]
            if status.has_bad_bundle(new) and not status.has_bad_bundle(old):
                at = "spec.conversion.webhookClientConfig.caBundle"
                detail = "unable to load root certificates: unable to parse bytes as PEM block"
                wrong.append(fields.invalid_whole(at, detail))
        checked = old["spec"].get("versions", [])
        if same(new["spec"].get("versions", []), checked):
            return wrong
        return wrong + _version_causes(new["spec"], checked)

    def warnings(self, obj: Object) -> Sequence[str]:
        """Warn of formats and columns that are ignored."""
        versions = obj.get("spec", {}).get("versions", ())
        return list(dict.fromkeys(text for version in versions for text in _ignored(version)))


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
