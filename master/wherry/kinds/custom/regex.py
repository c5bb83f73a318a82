"""Compiles user-supplied regular expressions, such as a schema's `pattern`, with RE2. Pure.

Python's `re` has another syntax than Go's, and can take exponential time.
"""

from functools import lru_cache
from typing import Any, Final

_AS_IN_GO: Final = {
    "missing )": "missing closing )",
    "missing ]": "missing closing ]",
    "no argument for repetition operator": "missing argument to repetition operator",
    "bad repetition operator": "invalid nested repetition operator",
    "invalid repetition size": "invalid repeat count",
    "invalid perl operator": "invalid or unsupported Perl syntax",
    "invalid named capture group": "invalid named capture",
    "trailing \\": "trailing backslash at end of expression",
}


@lru_cache(maxsize=1024)
def compile_pattern(pattern: str) -> Any:
    """Compile `pattern` with RE2; the result has the methods of `re.Pattern`.

    Raises:
        ValueError: `pattern` is invalid; the message is worded as in Go.
    """
    import re2  # a cluster without such patterns never loads it

    options = re2.Options()
    options.log_errors = False
    options.never_capture = True
    try:
        return re2.compile(pattern, options)
    except re2.error as error:
        what, _, where = error.args[0].decode(errors="replace").partition(": ")
        raise ValueError(f"error parsing regexp: {_AS_IN_GO.get(what, what)}: `{where}`") from error
