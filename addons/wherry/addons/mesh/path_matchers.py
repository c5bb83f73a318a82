"""Builds Envoy's matchers for the paths of an AuthorizationPolicy (ADR 229). Pure.

A sidecar does not know how its application reads a path. Tomcat drops what follows a `;`, and many
routers ignore case and a slash at the end. So a path that keeps callers out matches all that some
application takes for it, and one that lets callers in matches only what all of them do:

    keeps out /admin      also /ADMIN, /admin/, /admin;x, /;x/admin and /share/..;/admin
    lets in   /share/*    not /share/..;/admin
    lets in   *.css       not /admin;.css

Envoy has already resolved dot segments, merged slashes and refused escaped ones (`inbound.py`).
"""

import re
from typing import Final
from urllib.parse import unquote

from wherry.api import Json

_PARAMETERS: Final = "(?:;|%3b)[^/]*"
_SLASH: Final = f"(?:(?:{_PARAMETERS})?/)+"
_END: Final = f"(?:(?:{_PARAMETERS})|/)*"
_UNRESERVED: Final = "%(?:2[de]|3[0-9]|[46][1-9a-f]|[57][0-9a]|5f|7e)"
"""Envoy decodes these, so one that is left was nested, as in `%%32e`."""
_AMBIGUOUS: Final = rf".*(?:/\.\.?{_PARAMETERS}|{_UNRESERVED}).*"
_MAX_LETTERS: Final = 200
"""Envoy refuses a large expression, so a longer path keeps out all that begins as it does."""


def excluding_matcher(value: str) -> Json:
    """Return the permission for a path of DENY's `paths`, or of ALLOW's `notPaths`."""
    if value == "*":
        return _regex(".+")
    text = unquote(re.sub(";[^/*]*", "", value))
    if value.startswith("*"):
        pattern = f".*{_any_spelling(text[1:].rstrip('/')[-_MAX_LETTERS:])}{_END}"
    elif value.endswith("*") or len(text) > _MAX_LETTERS:
        pattern = f"{_any_spelling(text.removesuffix('*')[:_MAX_LETTERS])}.*"
    else:
        pattern = _any_spelling(text.rstrip("/")) + _END
    return _regex(f"(?i){pattern}|{_AMBIGUOUS}")


def admitting_matcher(value: str) -> Json:
    """Return the permission for a path of ALLOW's `paths`, or of DENY's `notPaths`."""
    if value == "*":
        return _regex(".+")
    if value.startswith("*"):
        literal = {"suffix": value[1:]}
        unsafe = f".*{_PARAMETERS}.*"
    elif value.endswith("*") and value != "/*":
        literal = {"prefix": value[:-1]}
        unsafe = _AMBIGUOUS
    else:
        return _path({"prefix": "/"} if value == "/*" else {"exact": value})
    return {"and_rules": {"rules": [_path(literal), {"not_rule": _regex(f"(?i){unsafe}")}]}}


def _any_spelling(text: str) -> str:
    return _SLASH.join("".join(map(_letter, each)) for each in re.split("/+", text))


def _letter(letter: str) -> str:
    """Match a letter of either case, as it is or escaped; Envoy decodes the unreserved ones."""
    if re.fullmatch("[-._~0-9A-Za-z]", letter):
        return re.escape(letter)
    forms = dict.fromkeys((letter, letter.lower(), letter.upper()))
    escaped = ["".join(f"%{byte:02x}" for byte in each.encode()) for each in forms]
    plain = [f"\\x{ord(letter):02x}"] if letter.isascii() else []
    return f"(?:{'|'.join([*plain, *escaped])})"


def _regex(pattern: str) -> Json:
    return _path({"safe_regex": {"regex": pattern}})


def _path(matcher: Json) -> Json:
    return {"url_path": {"path": matcher}}
