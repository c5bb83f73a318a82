"""CEL functions for strings: regular expressions, named formats, JSON pointers. Pure."""

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Final

from wherry.kinds.cel import engine
from wherry.kinds.cel.errors import ExpressionError
from wherry.kinds.cel.library.function import Table
from wherry.kinds.cel.library.url import is_url
from wherry.kinds.cel.values import encode
from wherry.kinds.custom.formats import FORMATS
from wherry.kinds.rules import names


def _find_all(text: str, pattern: str, most: int = -1) -> list[str]:
    """Return up to `most` matches of the regex `pattern` in `text`; all if `most` is negative.

    The CEL engine's RE2 does the matching, because Python's `re` can take exponential time.
    """
    used = set(text)
    mark = next(each for each in map(chr, count(0xE000)) if each not in used)
    try:
        marked: str = engine.calculate(
            "regex.replace(text, pattern, marks)",
            text=encode(text),
            pattern=encode(pattern),
            marks=rf"{mark}\0{mark}",
        )
    except ExpressionError as error:
        raise ValueError(f"Illegal regex: {error}") from error
    return marked.split(mark)[1::2][: most if most >= 0 else None]


def _prefix(rule: names.NameRule) -> names.NameRule:
    return lambda text: rule(names.masked(text))


def _saying(message: str, passes: Callable[[str], object]) -> names.NameRule:
    return lambda text: () if passes(text) else (message,)


_FORMATS: Final[dict[str, names.NameRule]] = {
    "dns1123Label": names.dns1123_label,
    "dns1123Subdomain": names.dns1123_subdomain,
    "dns1035Label": names.dns1035_label,
    "dns1123LabelPrefix": _prefix(names.dns1123_label),
    "dns1123SubdomainPrefix": _prefix(names.dns1123_subdomain),
    "dns1035LabelPrefix": _prefix(names.dns1035_label),
    "qualifiedName": names.qualified_name,
    "labelValue": names.label_value,
    "uri": _saying("invalid URI for request", is_url),
    "uuid": _saying("does not match the UUID format", FORMATS["uuid"]),
    "byte": _saying("invalid base64", FORMATS["byte"]),
    "date": _saying("invalid date", FORMATS["date"]),
    "datetime": _saying("invalid datetime", FORMATS["datetime"]),
}
TABLE: Final[Table] = {
    "<string>.find(string) string": lambda text, pattern: "".join(_find_all(text, pattern, 1)),
    "<string>.findAll(string) [string]": _find_all,
    "<string>.findAll(string, int) [string]": _find_all,
    **{f"format.{name}() Format": partial(str, name) for name in _FORMATS},
    "format.named(string) ?Format": lambda name: name if name in _FORMATS else None,
    "<Format>.validate(string) ?[string]": lambda name, text: list(_FORMATS[name](text)) or None,
    "jsonpatch.escapeKey(string) string": lambda key: key.replace("~", "~0").replace("/", "~1"),
}
