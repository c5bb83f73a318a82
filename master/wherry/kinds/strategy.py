"""`Strategy`: a kind's own defaults, validation and warnings, as the registry calls them.

A strategy is stateless and pure: it changes the dicts that it is given (they belong to the request)
and returns causes. Most rules are tables (`rules.defaulting`, `rules.table`), the rest are methods.
The base class is the strategy of a kind without rules of its own. Objects have passed the schema:
types are right, nulls are gone.
"""

from collections.abc import Iterable, Sequence
from typing import ClassVar

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.defaulting import NOTHING, Defaults
from wherry.kinds.rules.validation_table import RuleTable


class Strategy:
    """Base class for a kind's defaulting, validation and protection of server-owned fields."""

    generation: ClassVar[bool] = False
    """`metadata.generation` counts changes; `bumps_generation` says which."""
    starts_at_generation_one: ClassVar[bool] = True
    """A new object gets `metadata.generation` 1. If false, it keeps the value that was sent."""
    unconditional_update: ClassVar[bool] = True
    """A PUT without resourceVersion replaces whatever is there."""
    create_on_update: ClassVar[bool] = False
    """A PUT to a name that does not exist creates."""
    status_metadata: ClassVar[tuple[str, ...]] = (
        "labels",
        "annotations",
        "finalizers",
        "ownerReferences",
    )
    """The metadata fields that a status update may change too; Kubernetes mostly resets only the
    spec."""
    update_errors_first: ClassVar[bool] = True
    """The errors of `validate_update` are listed before those of `validate`."""
    any_finalizer: ClassVar[bool] = False
    """Finalizers need no domain and slash in their names."""

    check_name = staticmethod(names.dns1123_subdomain_errors)
    """The rule for the names of this kind's objects."""
    defaults: ClassVar[Defaults] = NOTHING
    first_status: ClassVar[Object | None] = None
    """What a new object's status is; None: it has none."""
    rules: ClassVar[RuleTable] = RuleTable()
    """The checks that every object must pass, at creation and at each update."""
    fixed: ClassVar[tuple[str, ...]] = ()
    """Fields that an update leaves as they are, such as `spec.selector`."""
    status_rules: ClassVar[RuleTable] = RuleTable()
    """The checks that an object must pass when its status is updated."""

    def bumps_generation(self, new: Object, old: Object) -> bool:
        """Tell whether an update raises `metadata.generation`; by default a spec change does."""
        return new.get("spec") != old.get("spec")

    def default(self, obj: Object) -> None:
        """Apply the kind's default values to `obj` in place, at creation and at every update."""
        self.defaults.apply(obj)

    def prepare_create(self, obj: Object) -> None:
        """Reset the fields that a client may not set in a new object; by default, `status`."""
        obj.pop("status", None)
        if self.first_status is not None:
            obj["status"] = dict(self.first_status)

    def prepare_update(self, new: Object, old: Object) -> None:
        """Copy the fields that a client may not change from `old`; by default, `status`."""
        keep_field(new, old, "status")

    def prepare_status(self, new: Object, old: Object) -> None:
        """Adjust an update of the status subresource; the rest is already copied from `old`."""

    def set_timestamps(self, new: Object, old: Object | None, now: str) -> None:
        """Set the kind's server-written timestamps to `now`, in any create or update."""

    def prevalidation_steps(self, new: Object, old: Object | None) -> Iterable[object]:  # noqa: ARG002
        """Return steps that do slow validation work in advance; by default there are none.

        The API server answers other requests between the steps.
        """
        return ()

    def validate(self, obj: Object) -> list[Cause]:
        """Return the field errors of `obj`; called at creation and at every update."""
        return self.rules("", obj)

    def validate_create(self, obj: Object) -> list[Cause]:  # noqa: ARG002
        """Return the field errors that apply only at creation; `validate` is called as well."""
        return []

    def validate_update(self, new: Object, old: Object) -> list[Cause]:
        """Return the errors in a change from `old` to `new`; `validate(new)` is called as well."""
        return [cause for path in self.fixed for cause in _check_immutable_path(path, new, old)]

    def validate_status(self, new: Object, old: Object) -> list[Cause]:  # noqa: ARG002
        """Return the field errors in an update of the status subresource."""
        return self.status_rules("", new)

    def warnings(self, obj: Object) -> Sequence[str]:  # noqa: ARG002
        """Return warnings about settings that are allowed but deprecated or probably a mistake.

        The object is valid, and has its defaults and the changes of mutating admission.
        """
        return ()

    def update_warnings(self, new: Object, old: Object) -> Sequence[str]:  # noqa: ARG002
        """Return the warnings for an update; by default those of a new object."""
        return self.warnings(new)

    def added_warnings(self, new: Object, old: Object) -> Sequence[str]:
        """Return the warnings of `new` that `old` does not have."""
        found = self.warnings(new)
        had = set(self.warnings(old)) if found else set()
        return [text for text in found if text not in had]

    def sent_warnings(self, obj: Object) -> Sequence[str]:  # noqa: ARG002
        """Return warnings about the fields that the server drops or rewrites.

        `obj` is the object as the client sent it.
        """
        return ()


def keep_field(new: Object, old: Object, field: str) -> None:
    """Copy a field from `old` to `new`, or remove it if `old` lacks it."""
    if field in old:
        new[field] = old[field]
    else:
        new.pop(field, None)


def _check_immutable_path(path: str, new: Object, old: Object) -> list[Cause]:
    """Refuse a change of the field at a dotted path; an empty value equals an absent one."""
    *parents, name = path.split(".")
    for parent in parents:
        new = new.get(parent) or {}
        old = old.get(parent) or {}
    if (new.get(name) or None) == (old.get(name) or None):
        return []
    return [fields.invalid(path, new.get(name), fields.IMMUTABLE)]
