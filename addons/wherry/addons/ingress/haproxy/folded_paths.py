"""Renders what the guards of `protection/path_spellings.py` compare. Pure."""

import re
from typing import Final

from wherry.addons.ingress import path_regex
from wherry.addons.ingress.protection.path_spellings import fold_path
from wherry.addons.ingress.routing_table import RequestMatch

# A backend that drops parameters before it decodes reads /;a%2Fb/admin as /admin, and one that
# decodes first as /b/admin. The expression starts only at slashes, so its work is linear.
SET_FOLDED_PATH: Final = r"""
  http-request set-var(txn.folded) 'var(txn.path),lower,regsub("\x5c",/,g),regsub(";[^/]*",,g),regsub("//+",/,g)'
  http-request set-var(txn.folded_directory) 'var(txn.folded),concat(/),regsub("//$",/)'
  http-request set-var(txn.ambiguous) bool(1) if { var(txn.folded_directory) -m sub /./ /../ }
  http-request set-var(txn.ambiguous) bool(1) if { path -m reg -i '/(?>[^/]*?(;|%3b))[^/]*%(2f|5c)' }
""".strip("\n")  # noqa: E501
SPELLING_TESTS: Final = {
    "ambiguous": "var(txn.ambiguous) -m found",
    "lenient": "path -m sub -i ; %3b %5c",
}


def folded_literal(match: RequestMatch) -> tuple[str, bytes] | None:
    """Return HAProxy's method and value for a folded directory; None if it takes a regex.

    HAProxy lowers only ASCII, so other letters need an expression with both their cases.
    """
    path = fold_path(match.path).rstrip("/")
    if match.path_type.startswith("regex") or any(map(_other_case, path)):
        return None
    end = b"" if match.spelling == "folded-text" else b"/"
    return "str" if match.path_type == "exact" else "beg", _encode(path) + end


def folded_pattern(match: RequestMatch) -> str:
    """Return a regular expression, to be anchored at the start, for the folded paths of `match`."""
    if match.path_type.startswith("regex"):
        end = "/?$" if match.path_type == "regex" else ""
        return f"(?i:{path_regex.regex_for_decoded_path(match.path)}){end}"
    letters = "".join(map(_either_case, fold_path(match.path).rstrip("/")))
    if match.spelling == "folded-text":
        return letters
    return letters + ("/?$" if match.path_type == "exact" else "(/|$)")


def _other_case(letter: str) -> str:
    return "" if letter.isascii() or letter.upper() == letter else letter.upper()


def _either_case(letter: str) -> str:
    if letter.isascii():
        return re.escape(letter)
    forms = filter(None, (letter, _other_case(letter).encode().lower().decode()))
    escaped = ("".join(f"\\x{byte:02x}" for byte in _encode(each)) for each in forms)
    return f"(?:{'|'.join(escaped)})"


def _encode(text: str) -> bytes:
    return text.encode(errors="surrogateescape")
