"""Builds the served `Resource` and the strategy for each version of a CRD. Pure."""

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Final

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.api.kinds import Kind
from wherry.kinds.cel.custom_resource_validator import Validator
from wherry.kinds.custom.printer import columns_of
from wherry.kinds.custom.status import storage_version
from wherry.kinds.custom.structural import StructuralSchema
from wherry.kinds.custom.validation import ROOT, json_equal, validate
from wherry.kinds.custom.version import CustomVersion, value_at, version_sort_key
from wherry.kinds.resource import SCALE, STATUS, Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.strategy import Strategy

_MAX_REPLICAS: Final = 2**31 - 1
_BEFORE_RULES: Final = frozenset(
    f"FieldValue{each}"
    for each in ("Required", "NotSupported", "TooLong", "TooMany", "TypeInvalid")
)
"""If the schema finds an error with one of these reasons, the CEL rules do not run: they and
their cost estimate assume there is none."""
_NOT_CHECKED: Final = (
    "some validation rules were not checked because the object was invalid; "
    "correct the existing errors to complete validation"
)


class CustomStrategy(Strategy):
    """Defaults and validates custom resources by the schema of one version of their CRD."""

    generation = True
    unconditional_update = False
    status_metadata = ()
    any_finalizer = True

    def __init__(self, version: CustomVersion) -> None:
        self._structural = version.structural_schema
        self._has_status = "status" in version.subresources
        self._scale = version.subresources.get("scale", {})

    @cached_property
    def _cel_validator(self) -> Validator:
        return Validator(self._structural.schema)

    @cached_property
    def _compile_steps(self) -> Iterator[object]:
        return self._cel_validator.compile_in_steps()

    def prevalidation_steps(self, new: Object, old: Object | None) -> Iterator[object]:  # noqa: ARG002
        """Return the steps that compile the CRD's CEL rules; concurrent writes share them."""
        return self._compile_steps

    def bumps_generation(self, new: Object, old: Object) -> bool:
        """Count a change of anything but the metadata as a new generation."""
        return not json_equal(new | {"metadata": None}, old | {"metadata": None})

    def default(self, obj: Object) -> None:
        """Fill in a custom resource's defaults from its CRD's schema, in place."""
        self._structural.apply_defaults(obj)

    def prepare_create(self, obj: Object) -> None:
        """Drop the status if the definition has the status subresource."""
        if self._has_status:
            super().prepare_create(obj)

    def prepare_update(self, new: Object, old: Object) -> None:
        """Keep the stored status if the definition has the status subresource."""
        if self._has_status:
            super().prepare_update(new, old)

    def prepare_status(self, new: Object, old: Object) -> None:  # noqa: ARG002
        """Fill in the schema's defaults for `status` in an update of the status subresource."""
        new |= _status_only(self._structural.apply_defaults(_status_only(new)))

    def validate_create(self, obj: Object) -> list[Cause]:
        """Validate the whole object against the schema and its CEL rules."""
        return self._with_cel_errors(validate(self._structural.schema, "", obj), obj, None)

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Validate against schema and CEL rules; unchanged values are not checked (ratcheting)."""
        return self._with_cel_errors(validate(self._structural.schema, "", new, old), new, old)

    def validate_status(self, new: Object, old: Object) -> list[Cause]:
        """Validate the changed parts of the status against the schema and its CEL rules."""
        schema = {"properties": _status_only(self._structural.schema.get("properties", {}))}
        found = map(_with_path_inside_status, validate(schema, "", new, old))
        return self._with_cel_errors(found, new, old)

    def warnings(self, obj: Object) -> Sequence[str]:
        """Warn of finalizer names that are not domain-qualified; built-in kinds refuse those."""
        return [
            f'metadata.finalizers: "{name}": prefer a domain-qualified finalizer name '
            f"{'including a path (/) ' if '.' in name else ''}"
            "to avoid accidental conflicts with other finalizer writers"
            for name in obj["metadata"].get("finalizers", ())
            if names.check_finalizer("", name)
        ]

    def _with_cel_errors(
        self, found: Iterator[Cause], new: Object, old: Object | None
    ) -> list[Cause]:
        wrong = [*found, *self._check_scale_fields(new)]
        if not self._cel_validator:
            return wrong
        if any(cause.reason in _BEFORE_RULES for cause in wrong):
            return [*wrong, fields.invalid(ROOT, None, _NOT_CHECKED)]
        return wrong + self._cel_validator(new, old)

    def _check_scale_fields(self, obj: Object) -> Iterator[Cause]:
        for name, path in self._scale.items():
            value = value_at(obj, path)
            if value is None:
                continue
            if name == "labelSelectorPath":
                if not isinstance(value, str):
                    yield fields.invalid(path, value, "should be a string")
            elif type(value) is not int or value < 0:
                yield fields.invalid(path, value, "should be a non-negative integer")
            elif value > _MAX_REPLICAS:
                yield fields.invalid(
                    path, value, f"should be less than or equal to {_MAX_REPLICAS}"
                )

    def update_warnings(self, new: Object, old: Object) -> Sequence[str]:
        """Warn only of what the update adds."""
        return self.added_warnings(new, old)


def _with_path_inside_status(cause: Cause) -> Cause:
    """Write `phase in body` for `status.phase in body`: Kubernetes validates the status alone."""
    inner = cause.field.removeprefix("status").removeprefix(".")
    message = cause.message.replace(f"{cause.field} in body", f"{inner} in body")
    return Cause(cause.reason, message, cause.field)


def _status_only(obj: Object) -> Object:
    return {"status": obj["status"]} if "status" in obj else {}


def storage_resource(crd: Object) -> Resource:
    """Return the `Resource` of a CRD's storage version, used for caching and never served."""
    spec = crd["spec"]
    kind = _kind_for_version(spec, storage_version(spec))
    return Resource(kind, storage_prefix=f"/registry/{kind.group}/{kind.plural}/")


def served_resources(crd: Object) -> list[Resource]:
    """Return one `Resource` for each served version of an established CRD."""
    spec = crd["spec"]
    stored = storage_resource(crd)
    accepted = spec["names"] | {"shortNames": ()} | crd["status"].get("acceptedNames", {})
    entries = {_kind_for_version(spec, entry["name"]): entry for entry in spec["versions"]}
    schemas = {
        kind.api_version: StructuralSchema(entry["schema"]["openAPIV3Schema"], root=True)
        for kind, entry in entries.items()
    }

    def build_resource(kind: Kind, entry: Object) -> Resource:
        version = CustomVersion(
            uid=crd["metadata"]["uid"],
            names=accepted,
            entry=entry,
            schemas=schemas,
            api_version=kind.api_version,
            storage=stored.kind.api_version,
            webhook=spec["conversion"].get("webhook") or None,
        )
        return Resource(
            kind,
            CustomStrategy(version),
            columns_of(entry.get("additionalPrinterColumns", ())),
            storage_prefix=stored.storage_prefix,
            short_names=tuple(accepted["shortNames"]),
            categories=tuple(accepted.get("categories", ())),
            subresources=tuple(s for s in (STATUS, SCALE) if s.name in version.subresources),
            field_selectors=tuple(f["jsonPath"][1:] for f in entry.get("selectableFields", ())),
            deprecated=_deprecation_warning(spec, kind, entry) if entry.get("deprecated") else "",
            custom=version,
        )

    return [build_resource(kind, entry) for kind, entry in entries.items() if entry["served"]]


def _kind_for_version(spec: Object, version: str) -> Kind:
    named = spec["names"]
    return Kind(spec["group"], version, named["kind"], named["plural"], spec["scope"] != "Cluster")


def _deprecation_warning(spec: Object, kind: Kind, entry: Object) -> str:
    current = [v["name"] for v in spec["versions"] if v["served"] and not v.get("deprecated")]
    best = min([kind.version, *current], key=version_sort_key)
    advice = f"; use {kind.group}/{best} {kind.kind}" if best != kind.version else ""
    return (
        entry.get("deprecationWarning") or f"{kind.api_version} {kind.kind} is deprecated{advice}"
    )
