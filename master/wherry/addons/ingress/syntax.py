"""Checks the syntax of users' text before it enters the table. Pure.

Escaping keeps text from becoming HAProxy's configuration (`render.py`); these checks keep it from
becoming HTTP's syntax, as a line break in a header would. Each returns a value or raises ValueError.
"""

import re
from ipaddress import ip_network
from typing import Final

from wherry.addons.ingress import variables

_FRAMING: Final = ("connection", "content-length", "transfer-encoding", "upgrade")


def checked(text: str, pattern: str, what: str) -> str:
    """Accept text that matches a regular expression."""
    if len(text) > 4096 or not re.fullmatch(pattern, text, re.ASCII):
        raise ValueError(f"{text[:80]!r} is not {what}")
    return text


def host(text: str) -> str:
    """Accept a host name, a wildcard, or "" for all hosts."""
    return checked(text, r"(?!.{254})((\*\.)?[a-z0-9-]+(\.[a-z0-9-]+)*)?", "a host name")


def name(text: str) -> str:
    """Accept the name of a header, cookie or query parameter."""
    return checked(text, r"[\w.~-]+", "a name of letters, digits and _.~-")


def header_to_change(text: str) -> str:
    """Accept the name of a header that does not tell where messages end."""
    if text.lower() in _FRAMING:
        raise ValueError(f"the header {text} cannot be changed")
    return name(text)


def line(text: str) -> str:
    """Accept the value of a header, a path to match, or a regular expression."""
    return checked(text, r"[^\x00-\x08\x0a-\x1f\x7f]+", "one line of text")


def path(text: str) -> str:
    """Accept a path to send."""
    return checked(text, r"/[\w/.~%!$&'()*+,;=:@-]*", "a URL path without a query")


def url(text: str) -> str:
    """Accept a URL, as a template."""
    return variables.template(checked(text, r"(https?|\$[\w{}]+)://[!-~]+", "a URL"))


def target(text: str) -> str:
    """Accept a URL or a path to redirect to, as a template."""
    if re.match(r"/|\$\{?(request_)?uri", text):
        return variables.template(checked(text, r"[!-~]+", "a path"))
    return url(text)


def boolean(text: str) -> bool:
    """Parse as Go's ParseBool, but in any case."""
    return checked(text.lower(), "true|t|1|false|f|0", "true or false") in ("true", "t", "1")


def is_off(text: str) -> bool:
    """Tell whether a value asks for nothing."""
    return text.lower() in ("", "false", "f", "0", "off")


def items(text: str) -> list[str]:
    """Split a list at commas and white space."""
    return text.replace(",", " ").split()


def ranges(text: str) -> tuple[str, ...]:
    """Parse a list of at least one address or CIDR."""
    parts = (checked(each, r"[\da-fA-F.:/]+", "a CIDR") for each in items(text) or [text])
    return tuple(str(ip_network(each, strict=False)) for each in parts)
