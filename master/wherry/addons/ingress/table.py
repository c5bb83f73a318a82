"""The routing table, into which both Ingresses and HTTPRoutes are translated. Pure.

A table is a sequence of ports, certificates and rules. HAProxy may refuse any one of these entries,
and the others are served without it. A request gets the action of the first rule that matches it.
"""

import re
from collections.abc import Iterable
from typing import Final, Literal

from msgspec import Struct

HTTP: Final = 80
HTTPS: Final = 443
ALL: Final = 1_000_000
"""Each request draws a number below this, by which requests are split between backends."""
LONGEST_MS: Final = 2_000_000_000
"""HAProxy keeps timeouts in 31 bits."""
PathType = Literal["exact", "prefix", "regex", "regex-prefix"]
Endpoint = tuple[str, int]


class Field(Struct, frozen=True):
    """A header or query parameter that a request must have."""

    name: str
    value: str
    regex: bool = False


class Match(Struct, frozen=True, kw_only=True):
    """Which requests a rule is for.

    Attributes:
        host: A name, `*.` and a domain, or "" for all.
        one_label: Whether `*` is one label, as in an Ingress, or any number, as in Gateway API.
        except_hosts: Those of more specific listeners.
        path_type: A prefix counts by path elements; `regex-prefix` ignores case, as ingress-nginx.
        below: The request's random number must be less.
        fallback: The rule is a default backend, and comes after the others of its host.
    """

    host: str = ""
    one_label: bool = False
    except_hosts: tuple[str, ...] = ()
    path_type: PathType = "prefix"
    path: str = "/"
    method: str = ""
    headers: tuple[Field, ...] = ()
    query: tuple[Field, ...] = ()
    below: int = ALL
    fallback: bool = False


class Rewrite(Struct, frozen=True):
    r"""Replaces the whole path by `target`, in which `\1` is a group of `pattern`."""

    pattern: str
    target: str


class Redirect(Struct, frozen=True, kw_only=True):
    """To `location`, or else to the request's URL with these parts; port 0 is the scheme's own."""

    code: int
    location: str = ""
    scheme: str = "https"
    host: str = ""
    port: int = 0


class HeaderChange(Struct, frozen=True):
    """Sets, adds or deletes a header."""

    verb: Literal["set", "add", "del"]
    name: str
    value: str = ""


class Cors(Struct, frozen=True):
    """Origins that may read answers, as a regular expression ("": all), and the CORS headers."""

    origins: str
    headers: tuple[HeaderChange, ...]


class BasicAuth(Struct, frozen=True):
    """The realm, and users with the hashes of their passwords."""

    realm: str
    users: tuple[tuple[str, str], ...]


class Action(Struct, frozen=True, kw_only=True):
    """The steps that a request passes, in the order of the fields; 0 and "" leave a step out."""

    allow: tuple[str, ...] = ()
    deny: tuple[str, ...] = ()
    requests_per_s: int = 0
    body_bytes: int = 0
    cors: Cors | None = None
    auth: BasicAuth | None = None
    status: int = 0
    rewrite: Rewrite | None = None
    redirect: Redirect | None = None
    request_headers: tuple[HeaderChange, ...] = ()
    cookie: str = ""
    endpoints: tuple[Endpoint, ...] = ()
    tls: bool = False
    http2: bool = False
    connect_ms: int = 0
    silence_ms: int = 0
    response_headers: tuple[HeaderChange, ...] = ()


class Port(Struct, frozen=True, tag=True):
    """A port as clients see it."""

    number: int
    tls: bool


class Certificate(Struct, frozen=True, tag=True):
    """Key and chain for a host, which clients name by SNI; with host "" for all others."""

    owner: str
    port: int
    host: str
    pem: str


class Rule(Struct, frozen=True, tag=True):
    """`owner` is the object that has the rule, as `Ingress/shop/web`."""

    owner: str
    port: int
    match: Match
    action: Action


Entry = Port | Certificate | Rule
Table = tuple[Entry, ...]
STANDARD_PORTS: Final = (Port(HTTP, tls=False), Port(HTTPS, tls=True))


def by_precedence(rules: Iterable[Rule]) -> list[Rule]:
    """Sort rules as Gateway API says, which agrees with Ingress; equal ones keep their order."""

    def rank(rule: Rule) -> tuple[int, ...]:
        match = rule.match
        return (
            *specificity(match.host),
            not match.fallback,
            match.path_type == "exact",
            len(match.path.rstrip("/")),
            bool(match.method),
            len(match.headers),
            len(match.query),
        )

    return sorted(rules, key=rank, reverse=True)


def specificity(host: str) -> tuple[bool, int]:
    """Return the sort key of a host: "" is less than `*.com`, `*.example.com` and `a.com`."""
    return host[:1] not in ("", "*"), len(host)


def covers(pattern: str, host: str) -> bool:
    """Tell whether all names of `host` are names of `pattern`, whose `*` is one or more labels."""
    return pattern in ("", host) or (pattern.startswith("*.") and host.endswith(pattern[1:]))


def path_pattern(match: Match) -> str:
    """Return a regular expression for the paths of a match."""
    return {
        "exact": f"^{re.escape(match.path)}$",
        "prefix": f"^{re.escape(match.path.rstrip('/'))}(/.*)?$",
        "regex": f"^(?:{match.path})$",
        "regex-prefix": f"(?i)^(?:{match.path})",
    }[match.path_type]
