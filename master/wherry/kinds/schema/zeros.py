"""What Go's types do with zero values, which the OpenAPI definitions do not say.

A Go client that reads an object and writes it back must not change it. So an object is stored as Go
would write it:

    hostNetwork bool `omitempty`      false is left out          hostNetwork?
    serviceName string                "" is always written       serviceName=
    resources   ResourceRequirements  {} is always written       resources=
    replicas    *int32                0 and absent differ        not listed

The right column is the form of `data/zeros.txt`, which `scripts/schema --zeros` generates. Go writes a list
without `omitempty` as null where it is absent; Wherry stores no nulls, so such a list stays as it came.
"""

from collections.abc import Mapping
from functools import cache
from importlib.resources import files
from typing import NamedTuple

_TOLD_APART = {"io.k8s.api.autoscaling.v2.HPAScalingRules": {"policies"}}
"""Lists that are kept when empty despite `omitempty`: absent they get a default, but empty they
are refused."""


class Zeros(NamedTuple):
    """How Go serializes the zero values of one struct's fields."""

    omitted: frozenset[str] = frozenset()
    """The `omitempty` fields, which are left out if they are "", 0, false, [] or {}."""
    written: tuple[str, ...] = ()
    """The fields that Go holds by value and always writes."""


class ZeroTable:
    """The `Zeros` of each definition; a line is parsed when its type is first met."""

    def __init__(self, text: str = "") -> None:
        lines = (line.partition(":") for line in text.splitlines() if not line.startswith("#"))
        self._lines: Mapping[str, str] = {name: words for name, _, words in lines}

    def of(self, name: str) -> Zeros:
        """Return the `Zeros` of a definition; they are empty for a type that is not from Go."""
        words = self._lines.get(name.removeprefix("io.k8s."), "").split()
        return Zeros(
            frozenset(word[:-1] for word in words if word[-1] == "?").difference(
                _TOLD_APART.get(name, ())
            ),
            tuple(word[:-1] for word in words if word[-1] == "="),
        )


@cache
def get_zeros() -> ZeroTable:
    """Return the table of how Go writes zero values, which is read at first use."""
    return ZeroTable(files("wherry.kinds.schema").joinpath("data/zeros.txt").read_text())
