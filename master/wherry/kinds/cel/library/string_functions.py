"""CEL functions for strings: regular expressions, named formats, JSON pointers. Pure."""

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Final

from wherry.kinds.cel import engine
from wherry.kinds.cel.errors import ExpressionError
from wherry.kinds.cel.json_conversion import encode
from wherry.kinds.cel.library.function_overload import Table
from wherry.kinds.cel.library.url import is_url
from wherry.kinds.custom.formats import FORMATS
from wherry.kinds.rules import names


def _find_all(text: str, pattern: str, most: int = -1) -> list[str]:
    """Return up to `most` matches of the regex `pattern` in `text`; all if `most` is negative.

    The CEL engine's RE2 does the matching, because Python's `re` can take exponential time.
    """
    used = set(text)
    mark = next(each for each in map(chr, count(0xE000)) if each not in used)
    try:
        marked: str = engine.evaluate_internal(
            "regex.replace(text, pattern, marks)",
            text=encode(text),
            pattern=encode(pattern),
            marks=rf"{mark}\0{mark}",
        )
    except ExpressionError as error:
        raise ValueError(f"Illegal regex: {error}") from error
    return marked.split(mark)[1::2][: most if most >= 0 else None]


def _as_prefix_rule(rule: names.NameRule) -> names.NameRule:
    return lambda text: rule(names.mask_trailing_dash(text))


def _rule_from_predicate(message: str, passes: Callable[[str], object]) -> names.NameRule:
    return lambda text: () if passes(text) else (message,)


_FORMATS: Final[dict[str, names.NameRule]] = {
    "dns1123Label": names.dns1123_label_errors,
    "dns1123Subdomain": names.dns1123_subdomain_errors,
    "dns1035Label": names.dns1035_label_errors,
    "dns1123LabelPrefix": _as_prefix_rule(names.dns1123_label_errors),
    "dns1123SubdomainPrefix": _as_prefix_rule(names.dns1123_subdomain_errors),
    "dns1035LabelPrefix": _as_prefix_rule(names.dns1035_label_errors),
    "qualifiedName": names.qualified_name_errors,
    "labelValue": names.label_value_errors,
    "uri": _rule_from_predicate("invalid URI for request", is_url),
    "uuid": _rule_from_predicate("does not match the UUID format", FORMATS["uuid"]),
    "byte": _rule_from_predicate("invalid base64", FORMATS["byte"]),
    "date": _rule_from_predicate("invalid date", FORMATS["date"]),
    "datetime": _rule_from_predicate("invalid datetime", FORMATS["datetime"]),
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
