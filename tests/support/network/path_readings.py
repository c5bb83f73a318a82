"""Generates odd request paths, and reads them as common backends do.

The readings are models, written from the documented behaviour of those backends.
"""

import re
from random import Random
from urllib.parse import unquote

STARTS = ["/share", "/admin", "/x", "//share", "/\\share", "/", "/%73hare", "/ADMIN", "/;x"]
SEPARATORS = ["/"] * 6 + ["//", "\\", "/\\", "%2f", "%2F", "%5c", "%5C", "%252f", ""]
SEPARATORS += [";x/", ";/", ";", "%3b", ";a%2fb/", ";a%5cb/"]
SEGMENTS = ["share", "admin"] * 4 + [".."] * 3
SEGMENTS += [".", "%2e", "%2E%2e", ".%2e", "%252e%252e", "..;", "x", "%61dmin", "sh%61re", "@x"]
SEGMENTS += ["?", "#", "%3f", "%23", "%09", ".%09.", ".\t.", "%20", "..%20", "%", "%%32e", "é"]
SEGMENTS += [
    "..;",
    "..;x",
    ".;",
    "%2e%2e;",
    "..%3B",
    "Admin",
    "%41dmin",
    "SHARE",
    ".css",
    ".php",
    "",
]


def generated_targets(count):
    rng = Random(1)
    targets = set()
    while len(targets) < count:
        parts = [rng.choice(STARTS)]
        for _ in range(rng.randint(1, 4)):
            parts += [rng.choice(SEPARATORS), rng.choice(SEGMENTS)]
        targets.add("".join(parts))
    return sorted(targets)


def is_below(path, prefix):
    return f"{path}/".startswith(f"{prefix}/")


def _without_query(target):
    return re.split("[?#]", target)[0]


def _without_parameters(path):
    return re.sub(";[^/]*", "", path)


def _resolve(path):
    kept = []
    for segment in path.split("/"):
        if segment == "..":
            del kept[-1:]
        elif segment not in ("", "."):
            kept.append(segment)
    return "/" + "/".join(kept) + ("/" if kept and path.endswith("/") else "")


def read_plainly(target):
    return _resolve(unquote(_without_query(target)))


def read_as_tomcat(target):
    """Drop each segment's parameters, then decode, then resolve dot segments."""
    return _resolve(unquote(_without_parameters(_without_query(target))))


def read_as_case_blind_router(target):
    """Ignore case and a slash at the end, as Express and ASP.NET do by default."""
    return read_plainly(target).lower().rstrip("/") or "/"


def read_with_backslashes(target):
    """Decode first, and then take a backslash for a slash, as servers on Windows do."""
    return _resolve(unquote(_without_query(target)).replace("\\", "/")).lower()


def read_parameters_after_decoding(target):
    return _resolve(_without_parameters(unquote(_without_query(target))))


READINGS = {
    "plain": read_plainly,
    "Tomcat": read_as_tomcat,
    "case-blind": read_as_case_blind_router,
    "backslashes": read_with_backslashes,
    "parameters after decoding": read_parameters_after_decoding,
}
