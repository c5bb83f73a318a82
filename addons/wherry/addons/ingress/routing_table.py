"""The routing table, into which both Ingresses and HTTPRoutes are translated. Pure.

A table is a sequence of ports, certificates and rules. A request gets the action of the first rule
that matches it. HAProxy should accept every entry: a pod closes the object of one that it refuses.
A *template* is a text with the variables of `nginx_variables.py`.
"""

from collections.abc import Iterable
from typing import Final, Literal

from msgspec import Struct

from wherry.addons.ingress import path_regex

HTTP: Final = 80
HTTPS: Final = 443
STATUS_PORT: Final = 10254
MAX_HEADER_BYTES: Final = 256 << 10
MAX_RULES: Final = 2000
"""The most rules of one Ingress or route; its size would allow millions, which would stall all
others."""
ALL: Final = 1_000_000
"""Each request draws a number below this, by which requests are split between backends."""
LONGEST_MS: Final = 2_000_000_000
"""HAProxy keeps timeouts in 31 bits."""
ACME_PATH: Final = "/.well-known/acme-challenge"
"""An authority fetches `ACME_PATH/TOKEN` without credentials; RFC 8555, section 8.3."""
PathType = Literal["exact", "prefix", "regex", "regex-prefix"]
Spelling = Literal["", "folded", "folded-text", "lenient", "ambiguous"]
Endpoint = tuple[str, int]


class FieldMatch(Struct, frozen=True):
    """A header or query parameter that a request must have."""

    name: str
    value: str
    regex: bool = False


class SessionPersistence(Struct, frozen=True, kw_only=True):
    """The session persistence of one backend of an HTTPRoute's rule.

    Clients hold a token in the cookie `name`, or in the header `name` if `header` is set.

    Attributes:
        path: The cookie's `Path`.
        backend: Hex digits with which the tokens of this backend begin.
        absolute_ms: How long a session lasts; 0 means no limit, as in `idle_ms`.
        permanent: Whether the cookie outlasts the browser's session.
    """

    name: str
    header: bool
    path: str
    backend: str
    absolute_ms: int
    idle_ms: int
    permanent: bool


class RequestMatch(Struct, frozen=True, kw_only=True):
    """The conditions under which a routing rule applies to an HTTP request.

    Attributes:
        host: A name, `*.` and a domain, or "" for all.
        one_label: Whether `*` is one label, as in an Ingress, or any number, as in Gateway API.
        except_hosts: The hostnames of more specific listeners, which do not match.
        path_type: A prefix counts by path elements; `regex-prefix` ignores case, as ingress-nginx.
        path: A checked regular expression, or else in canonical spelling (`path_regex.py`).
        below: For traffic splits: the request's random number (under `ALL`) must be less.
        session: The request must have a valid token of this session.
        needs_endpoint: The rule applies only while its backend has an endpoint.
        fallback: The rule is a default backend, and comes after the others of its host.
        closes_host: The rule stands for protected paths that are left out, and comes first.
        any_service: The path names only a gRPC method, and comes after those that name a service.
        spelling: Marks a guard of `protection/path_spellings.py`. `folded` compares folded paths,
            and `folded-text` their start. `lenient` needs a `;` or a backslash in the path, and
            `ambiguous` a path whose segments depend on the reader.
    """

    host: str = ""
    one_label: bool = False
    except_hosts: tuple[str, ...] = ()
    path_type: PathType = "prefix"
    path: str = "/"
    method: str = ""
    headers: tuple[FieldMatch, ...] = ()
    query: tuple[FieldMatch, ...] = ()
    below: int = ALL
    session: SessionPersistence | None = None
    needs_endpoint: bool = False
    fallback: bool = False
    closes_host: bool = False
    any_service: bool = False
    spelling: Spelling = ""


class UrlRewrite(Struct, frozen=True):
    r"""A URL rewrite: `target` replaces the path, and `\1` in it is a group of `pattern`.

    `query` may use groups too, and is put before the request's own query; "" removes that query.
    """

    pattern: str
    target: str
    query: str | None = None


class Redirect(Struct, frozen=True, kw_only=True):
    """An HTTP redirect, to `location` or else to the request's URL with other parts.

    `location` may contain nginx variables. `scheme`, `host` and `port` replace those of the
    request; port 0 is the scheme's default.
    """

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
    """A rule's CORS settings: allowed `origins` as a regex ("" for all), and response headers."""

    origins: str
    headers: tuple[HeaderChange, ...]


class BasicAuth(Struct, frozen=True):
    """A rule's HTTP basic authentication: the realm, and (user, password hash) pairs."""

    realm: str
    users: tuple[tuple[str, str], ...]


class ForwardAuth(Struct, frozen=True, kw_only=True):
    """External authentication (`auth-url`): a subrequest that must get 2xx before proxying.

    The subrequest has the client's headers, and no body.

    Attributes:
        to: How to reach the auth server; only the action's backend fields are used.
        host: May contain nginx variables, as may `path`, the values of `headers`, and `signin`.
        response_headers: Those that the backend gets from the server, and never from the client.
        signin: Where the client is sent at 401.
    """

    to: "RoutingAction"
    host: str
    method: str
    path: str
    headers: tuple[tuple[str, str], ...]
    response_headers: tuple[str, ...]
    signin: str


class BackendTls(Struct, frozen=True):
    """The name that a backend's certificate must have, and its CAs in PEM; "" for the image's."""

    hostname: str
    ca_pem: str


class RoutingAction(Struct, frozen=True, kw_only=True):
    """What HAProxy does with a request that matches a routing rule.

    The steps run in the order of the fields; 0 and "" leave a step out.

    Attributes:
        satisfy_any: An allowed address needs no authentication, and others may authenticate.
        acme: A request for an ACME token needs no authentication.
        thumbprint: An ACME account's thumbprint, with which HAProxy answers HTTP-01 challenges.
        service: The Service and port of `endpoints`. Without it, two Services without endpoints
            would share a backend, and the first pod of either would need a reload.
        outside: A host and port that are not of a Service, in place of `endpoints`.
        server_name: The name by which the user named the backend, if not as a Service.
        stream: It forwards a TCP connection; a `status` then closes that connection.
    """

    https_only: bool = False
    deny: tuple[str, ...] = ()
    allow: tuple[str, ...] = ()
    satisfy_any: bool = False
    requests_per_s: int = 0
    requests_per_min: int = 0
    requests_at_once: int = 0
    body_bytes: int = 0
    cors: Cors | None = None
    auth: BasicAuth | None = None
    forward: ForwardAuth | None = None
    acme: bool = False
    thumbprint: str = ""
    status: int = 0
    rewrite: UrlRewrite | None = None
    redirect: Redirect | None = None
    request_headers: tuple[HeaderChange, ...] = ()
    cookie: str = ""
    session: SessionPersistence | None = None
    service: str = ""
    endpoints: tuple[Endpoint, ...] = ()
    outside: Endpoint | None = None
    server_name: str = ""
    tls: bool = False
    verify: BackendTls | None = None
    stream: bool = False
    http2: bool = False
    connect_ms: int = 0
    silence_ms: int = 0
    header_bytes: int = 0
    response_headers: tuple[HeaderChange, ...] = ()

    @property
    def restricts_access(self) -> bool:
        """Tell whether the action restricts access: by address, by login or by a fixed status."""
        return bool(self.allow or self.deny or self.auth or self.forward or self.status)


class Port(Struct, frozen=True, tag=True):
    """A port on which HAProxy listens.

    Attributes:
        tls: HAProxy terminates TLS.
        stream: The protocol, if HAProxy forwards connections and not requests.
        service_port: For a port of an own address, the number that clients use.
    """

    number: int
    tls: bool
    stream: Literal["", "TLS", "TCP"] = ""
    service_port: int = 0

    @property
    def public_number(self) -> int:
        """Return the number that clients use."""
        return self.service_port or self.number


class ListenerHosts(Struct, frozen=True, tag=True):
    """The hostnames of a port's HTTPS listeners, the least specific first.

    A request gets status 421 if its SNI belongs to one of them, and its host to another.
    """

    port: int
    hosts: tuple[str, ...]


class Certificate(Struct, frozen=True, tag=True):
    """A TLS key and chain in PEM for the SNI name `host`; with host "" for all other names."""

    owner: str
    port: int
    host: str
    pem: str


class Rule(Struct, frozen=True, tag=True):
    """A routing rule: requests on `port` that fit `match` get `action`.

    `owner` names the object that the rule comes from, such as `Ingress/shop/web`.
    `is_text_prefix` says that the author of `/admin` may also have meant `/admin.php`.
    """

    owner: str
    port: int
    match: RequestMatch
    action: RoutingAction
    is_text_prefix: bool = False


class TrustedProxies(Struct, frozen=True, tag=True):
    """The peers whose X-Forwarded-For and X-Forwarded-Proto are believed."""

    ranges: tuple[str, ...]


Entry = Port | Certificate | Rule | TrustedProxies | ListenerHosts
Table = tuple[Entry, ...]
STANDARD_PORTS: Final = (Port(HTTP, tls=False), Port(HTTPS, tls=True))


def owner_namespace(entry: Rule | Certificate) -> str:
    """Return the namespace of the object that an entry comes from."""
    return entry.owner.split("/")[1]


def sort_by_precedence(rules: Iterable[Rule]) -> list[Rule]:
    """Sort routing rules stably by Gateway API's precedence, which agrees with Ingress's."""

    def precedence_key(rule: Rule) -> tuple[int, ...]:
        match = rule.match
        return (
            *host_specificity(match.host),
            match.closes_host,
            not match.fallback,
            match.path_type == "exact",
            1 if match.any_service else len(match.path.rstrip("/")),
            bool(match.method),
            len(match.headers),
            len(match.query),
        )

    return sorted(rules, key=precedence_key, reverse=True)


def host_specificity(host: str) -> tuple[bool, int]:
    """Return a host's sort key: "" < `*.com` < `*.example.com` < any exact name, as `a.com`."""
    return host[:1] not in ("", "*"), len(host)


def pattern_covers_host(wider: str, host: str) -> bool:
    """Tell whether the hostname pattern `wider` covers `host`; `*` is one or more labels."""
    return wider in ("", host) or (wider.startswith("*.") and host.endswith(wider[1:]))


def validate_route_path(path_type: PathType, text: str) -> str:
    """Validate a route's path; return a regex unchanged, and any other path normalised.

    Raises:
        ValueError: `text` is an unsupported regular expression, or has an escaped NUL.
    """
    return (
        path_regex.validate_regex(text)
        if path_type.startswith("regex")
        else path_regex.normalize_path(text)
    )


def path_pattern(match: RequestMatch) -> str:
    """Return a regular expression, to be anchored at the start, for the paths of `match`."""
    if match.path_type == "exact":
        return f"{path_regex.escape_path_as_regex(match.path)}$"
    if match.path_type == "prefix":
        return f"{path_regex.escape_path_as_regex(match.path.rstrip('/'))}(/.*)?$"
    decoded = path_regex.regex_for_decoded_path(match.path)
    return f"(?:{decoded})$" if match.path_type == "regex" else f"(?i:{decoded})"
