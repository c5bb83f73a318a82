"""Names of objects for names of Compose. Pure."""

import hashlib
import json
import re
from typing import Any, Final

_LONGEST: Final = 52
"""The longest object name, which leaves room in a DNS label for the suffix `-published`."""


def is_label(name: str) -> bool:
    """Tell whether a Service may have this name."""
    return re.fullmatch(r"[a-z]([-a-z0-9]{0,61}[a-z0-9])?", name) is not None


def digest(value: Any) -> str:
    """Return a short hash of a JSON value."""
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:8]


def object_name(name: str) -> str:
    """Return `my-db` for `My_DB`, and `x-2fa` for `2fa`."""
    words = _words(name)
    words = words if words[:1].isalpha() else f"x-{words}".rstrip("-")
    return words if len(words) <= _LONGEST else hashed_name(words, name)


def hashed_name(name: str, content: Any) -> str:
    """Return a name that reminds of `name` and differs for each `content`."""
    return f"{_words(name)[: _LONGEST - 9].rstrip('-') or 'x'}-{digest(content)}"


def printable(text: str) -> str:
    """Escape control characters, with which a file's name could erase the lines above it."""
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)


def _words(name: str) -> str:
    return "-".join(re.findall(r"[a-z0-9]+", name.lower()))
