"""CEL functions for semantic versions (semver.org). Pure."""

import re
from typing import Final, NamedTuple

from wherry.kinds.cel.library.function_overload import (
    Table,
    comparison_functions,
    parser_to_predicate,
)

_NUMBER: Final = "(0|[1-9][0-9]{0,18})"
_WORDS: Final = r"[0-9A-Za-z-]+(?:\.[0-9A-Za-z-]+)*"
_VERSION: Final = re.compile(rf"{_NUMBER}\.{_NUMBER}\.{_NUMBER}(?:-({_WORDS}))?(?:\+{_WORDS})?")


class _Version(NamedTuple):
    """A semantic version, whose tuple order is semver's precedence."""

    major: int
    minor: int
    patch: int
    released: bool
    pre_release: tuple[tuple[str, int], ...]


def _parse(text: str, normalize: bool = False) -> _Version:  # noqa: FBT001, FBT002  # as in CEL
    if normalize:
        parts = text.removeprefix("v").split(".", 2)
        parts = [re.sub("^(?=[^0-9].)", "0", re.sub("^0+(?=[0-9])", "", part)) for part in parts]
        text = ".".join([*parts, "0", "0"][:3])
    found = _VERSION.fullmatch(text)
    words = found[4].split(".") if found and found[4] else []
    if found is None or any(re.fullmatch("0[0-9]+", word) for word in words):
        raise ValueError(f'"{text}" is not a semantic version')
    order = tuple(("", int(word)) if word.isdigit() else (word, 0) for word in words)
    return _Version(int(found[1]), int(found[2]), int(found[3]), not words, order)


TABLE: Final[Table] = {
    "semver(string) Semver": _parse,
    "semver(string, bool) Semver": _parse,
    "isSemver(string) bool": parser_to_predicate(_parse),
    "isSemver(string, bool) bool": parser_to_predicate(_parse),
    "<Semver>.major() int": lambda version: version.major,
    "<Semver>.minor() int": lambda version: version.minor,
    "<Semver>.patch() int": lambda version: version.patch,
    **comparison_functions("Semver"),
}
