"""Which zero values Go omits or always writes in JSON, which OpenAPI does not say.

A Go client that reads an object and writes it back must not change it. So an object is stored as Go
would write it:

    hostNetwork bool `omitempty`      false is left out          hostNetwork?
    serviceName string                "" is always written       serviceName=
    resources   ResourceRequirements  {} is always written       resources=
    replicas    *int32                0 and absent differ        not listed

The right column is the form of `data/zeros.txt`, which `scripts/schema` generates. Go writes a list
without `omitempty` as null where it is absent; Wherry stores no nulls, so such a list stays as it
came.
"""

from collections.abc import Mapping
from functools import cache
from importlib.resources import files
from typing import NamedTuple

_TOLD_APART = {"io.k8s.api.autoscaling.v2.HPAScalingRules": {"policies"}}
"""Lists that are kept when empty despite `omitempty`: absent they get a default, but empty they
are refused."""


class ZeroValueFields(NamedTuple):
    """How Go serializes the zero values of one struct's fields."""

    omitted: frozenset[str] = frozenset()
    """The `omitempty` fields, which are left out if they are "", 0, false, [] or {}."""
    written: tuple[str, ...] = ()
    """The fields that Go holds by value and always writes."""


class ZeroTable:
    """How Go serializes zero values, for each API type; entries are parsed at their first use."""

    def __init__(self, text: str = "") -> None:
        lines = (line.partition(":") for line in text.splitlines() if not line.startswith("#"))
        self._lines: Mapping[str, str] = {name: words for name, _, words in lines}

    def for_type(self, name: str) -> ZeroValueFields:
        """Return which fields of the API type `name` Go omits when empty, or always writes.

        Both sets are empty for a type that does not come from Go.
        """
        words = self._lines.get(name.removeprefix("io.k8s."), "").split()
        return ZeroValueFields(
            frozenset(word[:-1] for word in words if word[-1] == "?").difference(
                _TOLD_APART.get(name, ())
            ),
            tuple(word[:-1] for word in words if word[-1] == "="),
        )


@cache
def get_zero_table() -> ZeroTable:
    """Return the table of how Go writes zero values, which is read at first use."""
    return ZeroTable(files("wherry.kinds.schema").joinpath("data/zeros.txt").read_text())
