"""Defaults as a table: a value for each field of a type, and of the types below it.

A field of Go's plain types gets its default wherever it is empty (`""`, 0, false), a pointer only
where it is absent, so that an explicit 0 or "" stays. Hence the two columns `empty` and `absent`.
Applying a table twice changes nothing the second time.
"""

from collections.abc import Callable, Mapping

from wherry.api import Object

Scalar = str | int | bool


class Defaults:
    """A table of the default values for the fields of one API struct.

    Args:
        empty: field -> value, set where the field is absent or has its zero value.
        absent: field -> value, set only where the field is absent.
        made: field -> table of a struct that is created where it is absent.
        within: field -> table of a struct, or of each struct of a list, that may be there.
        then: A function for defaults that depend on other fields; called last with the struct.
    """

    __slots__ = ("_absent", "_empty", "_made", "_then", "_within")

    def __init__(
        self,
        *,
        empty: Mapping[str, Scalar] | None = None,
        absent: Mapping[str, Scalar] | None = None,
        made: "Mapping[str, Defaults] | None" = None,
        within: "Mapping[str, Defaults] | None" = None,
        then: Callable[[Object], None] | None = None,
    ) -> None:
        self._empty = tuple((empty or {}).items())
        self._absent = tuple((absent or {}).items())
        self._made = tuple((made or {}).items())
        self._within = tuple((within or {}).items())
        self._then = then

    def apply(self, obj: Object) -> None:
        """Set the default of each field that `obj` leaves out, in place."""
        for field, value in self._empty:
            if not obj.get(field):
                obj[field] = value
        for field, value in self._absent:
            if field not in obj:
                obj[field] = value
        for field, table in self._made:
            table.apply(obj.setdefault(field, {}))
        for field, table in self._within:
            if field in obj:
                table.apply_to_each(obj[field])
        if self._then is not None:
            self._then(obj)

    def apply_to_each(self, found: Object | list[Object]) -> None:
        """Apply the defaults in place to `found`, a struct or a list of structs."""
        if type(found) is list:
            for one in found:
                self.apply(one)
        elif type(found) is dict:
            self.apply(found)


NOTHING = Defaults()
"""No defaults: for a struct that is only created if it is absent."""


def drop_unused_gated_fields(new: Object, old: Object, *fields: str) -> None:
    """Remove feature-gated `fields` from `new`, except those that the stored `old` has."""
    for field in fields:
        if field not in old:
            new.pop(field, None)
