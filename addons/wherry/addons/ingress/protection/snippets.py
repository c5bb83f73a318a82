"""Tells whether a snippet of nginx's configuration only tunes. Pure.

Many snippets add a response header or edit a page. To leave those out lets nobody in. Any directive
that is not listed here may keep somebody out: `deny`, `return` and `if` do so openly, a `location`
may divert a path, and `proxy_set_header` may overwrite a header that the backend trusts.
"""

import re
from typing import Final

_MAX_LENGTH: Final = 8192
_TOKEN: Final = re.compile(
    r"""#[^\n]*|"(?:\\.|[^\\"])*"|'(?:\\.|[^\\'])*'|[;{}]|(?:\$\{\w+\}|[^\s;{}"'\\])+|\S"""
)
_TUNING: Final = re.compile(
    r"(add_header|more_set_headers|expires|charset|gzip\w*|sub_filter\w*|error_page"
    r"|proxy_(intercept_errors|http_version|redirect|\w*(buffer\w*|timeout))"
    r"|proxy_set_header (accept-encoding|connection|upgrade|x-real-ip|x-forwarded-(for|proto|host))"
    r")( .*)?",
    re.IGNORECASE | re.DOTALL,
)


def only_tunes(snippet: str) -> bool:
    """Tell whether each directive is known to be tuning; False for text that cannot be read."""
    if len(snippet) > _MAX_LENGTH:
        return False
    words: list[str] = []
    depth = 0
    for token in _TOKEN.findall(snippet):
        if token == "{":  # noqa: S105
            # Only another directive leads to a named location, so its content does not matter.
            if not depth and not re.fullmatch(r"location @\S+", " ".join(words)):
                return False
            depth += 1
        elif token == "}" and depth:  # noqa: S105
            depth -= 1
        elif token == ";":  # noqa: S105
            if not depth and not _TUNING.fullmatch(" ".join(words)):
                return False
        elif token in ("}", '"', "'", "\\"):
            return False
        else:
            words += [] if token.startswith("#") else [token]
            continue
        words = []
    return not (depth or words)
