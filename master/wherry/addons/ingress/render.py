r"""Renders the table as HAProxy's files. Pure.

A port is a frontend, a rule a line `use_backend`, and an action a backend:

    acl a0 var(txn.host) -m str -- shop.example
    acl a1 var(txn.directory) -m beg -- /cart/
    use_backend Ingress_shop_web_0 if a0 a1

Text of users appears only through `word` and `literal`, and only where HAProxy expects a value.
"""

import hashlib
import re
import string
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote

from wherry.addons.ingress.table import (
    ALL,
    LONGEST_MS,
    Action,
    Certificate,
    Cors,
    Field,
    HeaderChange,
    Match,
    Port,
    Redirect,
    Rule,
    Table,
    path_pattern,
)

CONFIG: Final = "haproxy.cfg"
_BURST_S: Final = 5
_COMMON: Final = """\
global
  fd-hard-limit 40000
  expose-experimental-directives
  ssl-default-bind-options ssl-min-ver TLSv1.2
  ssl-load-extra-files none
defaults
  mode http
  balance roundrobin
  option idle-close-on-response
  option redispatch 1
  retry-on conn-failure empty-response
  timeout connect 5s
  timeout http-request 60s
  timeout http-keep-alive 75s
  timeout client 60s
  timeout client-fin 30s
  timeout server 60s
  timeout tunnel 1h
backend not_found
  http-request return status 404 content-type text/plain string "404 page not found\\n"
"""
# Rules see a path as a backend may understand it, or /a/../admin and //admin would get past the
# rule that protects /admin.
_FRONTEND: Final = r"""
  http-request set-var(txn.late) stopping
  http-request allow if { var(txn.late) -m bool }
  http-request deny status 400 if { path -m reg -i '%(?![0-9a-f]{2})' }
  http-request normalize-uri percent-decode-unreserved strict if { path -m reg -i %(2[de]|[3-7]) }
  http-request normalize-uri path-strip-dot
  http-request normalize-uri path-strip-dotdot full
  http-request set-var(txn.path) 'path,regsub("(/|%2f)+",/,gi)'
  http-request set-var(txn.directory) var(txn.path),concat(/)
  http-request deny status 400 if { var(txn.directory) -m sub /./ /../ }
  http-request set-var(txn.host) 'req.fhdr(host),lower,regsub("[.]?(:[0-9]*)?$",)'
  http-request set-var(txn.domain) 'var(txn.host),regsub("^[^.]+",*)'
  http-request del-header Forwarded
  http-request del-header Proxy
  http-request set-header X-Forwarded-For %[src]
  http-request set-header X-Real-IP %[src]
  http-request set-header X-Forwarded-Host %[req.fhdr(host)]
"""


def word(text: str) -> str:
    """Return text as one argument, in which no quote, space, `#` or `$` means anything."""
    return re.sub(rb"[^\w/.:*-]", lambda found: b"\\x%02x" % found[0][0], text.encode()).decode()


def literal(text: str) -> str:
    """Return text as an argument that is a log format, where `%` would begin an expression."""
    return word(text.replace("%", "%%"))


@dataclass(frozen=True, slots=True)
class Bound:
    """The listening sockets of a port, as file descriptors.

    `handover` is a Unix socket at `handover_path`. A process that has been replaced sends further
    requests of its open connections there, so that no request is routed by an outdated table.
    """

    public: Sequence[int]
    handover: int
    handover_path: str


@dataclass(frozen=True, slots=True)
class Setup:
    """HAProxy's sockets and default certificate; `status` are the sockets of /healthz and /metrics."""

    ports: Mapping[int, Bound]
    status: Sequence[int]
    default_pem: str
    log_fd: int | None


def render(table: Table, setup: Setup) -> dict[str, str]:
    """Return the files by name."""
    files: dict[str, str] = {}
    rules = [each for each in table if isinstance(each, Rule)]
    backends = _backend_names(rules)
    lines = [_COMMON, *_status(setup)]
    for port in (each for each in table if isinstance(each, Port)):
        lines += _frontend(port, setup)
        lines += _switching((each for each in rules if each.port == port.number), backends)
        if port.tls:
            files |= _certificates(port, table, setup.default_pem)
    for (_, action), name in backends.items():
        lines.append(f"backend {name}")
        lines += (
            f"  {each}" for each in (*_guards(action, name), *_changes(action), *_servers(action))
        )
        if action.auth:
            lines.append(f"userlist {name}")
            lines += (f"  user {word(user)} password {word(of)}" for user, of in action.auth.users)
    return files | {CONFIG: "\n".join(lines) + "\n"}


def _backend_names(rules: Iterable[Rule]) -> dict[tuple[str, Action], str]:
    """Name backends after their objects, for logs and metrics."""
    names, counts = {}, Counter[str]()
    for owner, action in dict.fromkeys((each.owner, each.action) for each in rules):
        name = re.sub("[^a-zA-Z0-9.-]", "_", owner)
        names[owner, action] = f"{name}_{counts[name]}"
        counts[name] += 1
    return names


def _status(setup: Setup) -> Iterator[str]:
    yield "frontend status"
    yield from (f"  bind fd@{each}" for each in setup.status)
    yield "  option httpclose"
    yield "  monitor-uri /healthz"
    yield "  http-request use-service prometheus-exporter if { path /metrics }"
    yield "  default_backend not_found"


def _frontend(port: Port, setup: Setup) -> Iterator[str]:
    bound = setup.ports[port.number]
    tls = f" ssl crt-list {port.number}.list alpn h2,http/1.1" if port.tls else ""
    yield f"backend handover_{port.number}"
    yield "  option http-server-close"
    yield "  retry-on conn-failure"
    yield from (f"  timeout {each} {LONGEST_MS}" for each in ("server", "tunnel"))
    yield f"  server successor unix@{word(bound.handover_path)} send-proxy-v2"
    yield f"frontend port_{port.number}"
    yield from (f"  bind fd@{each}{tls}" for each in bound.public)
    yield f"  bind fd@{bound.handover} accept-proxy"
    if setup.log_fd is not None:
        yield from (
            f"  log fd@{setup.log_fd} format raw local0 info",
            "  option httplog",
            "  option dontlognull",
        )
    yield _FRONTEND.strip("\n")
    yield f"  http-request set-header X-Forwarded-Proto {'https' if port.tls else 'http'}"
    yield f"  http-request set-header X-Forwarded-Port {port.number}"
    yield f"  http-request set-var(txn.random) rand({ALL})"
    yield f"  use_backend handover_{port.number} if {{ var(txn.late) -m bool }}"
    yield "  default_backend not_found"


def _certificates(port: Port, table: Table, default_pem: str) -> dict[str, str]:
    """Return the crt-list and its files. Its first line is the default, and a host's first wins."""
    found = [each for each in table if isinstance(each, Certificate) and each.port == port.number]
    unnamed = [each.pem for each in found if not each.host]
    owners = {each.host: each.owner for each in reversed(found)}
    listed = [
        ([*unnamed, default_pem][0], "!*"),
        *((each.pem, each.host) for each in found if each.host and owners[each.host] == each.owner),
        *((pem, "") for pem in unnamed[1:]),  # for the names in the certificate itself
    ]
    lines = (f"{_digest(pem)}.pem {word(host)}".strip() + "\n" for pem, host in listed)
    return {f"{_digest(pem)}.pem": pem for pem, _ in listed} | {
        f"{port.number}.list": "".join(lines)
    }


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def _switching(rules: Iterable[Rule], backends: Mapping[tuple[str, Action], str]) -> Iterator[str]:
    names: dict[tuple[str, ...], str] = {}
    for rule in rules:
        terms: list[tuple[str, tuple[str, ...]]] = [("", (each,)) for each in _tests(rule.match)]
        if rule.match.except_hosts:
            terms.append(
                ("!", tuple(_host(each, one_label=False) for each in rule.match.except_hosts))
            )
        for _, any_of in terms:
            if any_of not in names:
                names[any_of] = f"a{len(names)}"
                yield from (f"  acl {names[any_of]} {each}" for each in any_of)
        condition = " ".join(sign + names[any_of] for sign, any_of in terms)
        yield f"  use_backend {backends[rule.owner, rule.action]} if {condition}"


def _tests(match: Match) -> Iterator[str]:
    if match.host:
        yield _host(match.host, one_label=match.one_label)
    path = re.sub("/+", "/", quote(match.path, safe=string.punctuation))
    if match.path_type == "exact":
        yield f"var(txn.path) -m str -- {word(path)}"
    elif match.path_type == "prefix":
        yield f"var(txn.directory) -m beg -- {word(path.rstrip('/'))}/"
    else:
        yield f"var(txn.path) -m reg -- {word(path_pattern(match))}"
    if match.method:
        yield f"method -- {word(match.method)}"
    yield from (_field(f"req.fhdr({word(each.name)})", each) for each in match.headers)
    yield from (_field(f"url_param({word(each.name)}),url_dec(1)", each) for each in match.query)
    if match.below < ALL:
        yield f"var(txn.random) -m int lt {match.below}"


def _host(host: str, *, one_label: bool) -> str:
    if not host.startswith("*"):
        return f"var(txn.host) -m str -- {word(host)}"
    if one_label:
        return f"var(txn.domain) -m str -- {word(host)}"
    return f"var(txn.host) -m end -- {word(host[1:])}"


def _field(sample: str, field: Field) -> str:
    method, value = ("reg", f"^(?:{field.value})$") if field.regex else ("str", field.value)
    return f"{sample} -m {method} -- {word(value)}"


def _guards(action: Action, name: str) -> Iterator[str]:
    for acl, ranges, when in (("allowed", action.allow, "unless"), ("denied", action.deny, "if")):
        if ranges:
            yield from (f"acl {acl} src {word(each)}" for each in ranges)
            yield f"http-request deny {when} {acl}"
    if most := action.requests_per_s * _BURST_S:
        yield f"stick-table type ipv6 size 10k expire 1m store http_req_rate({_BURST_S}s)"
        yield "http-request track-sc0 src"
        yield f"http-request deny status 429 if {{ sc_http_req_rate(0) gt {most} }}"
    if most := action.body_bytes:
        yield f"http-request deny status 413 if {{ req.hdr_val(content-length) gt {most} }}"
    if action.cors:
        yield from _cors(action.cors)
    if action.auth:
        yield f"http-request auth realm {word(action.auth.realm)} unless {{ http_auth({name}) }}"
    if action.status:
        yield f"http-request deny status {action.status}"


def _cors(cors: Cors) -> Iterator[str]:
    origin, when = ("%[var(txn.origin)]", " if origin") if cors.origins else ("*", "")
    if cors.origins:
        yield "http-request set-var(txn.origin) req.fhdr(origin)"
        yield f"acl origin var(txn.origin) -m reg -- {word(cors.origins)}"
        yield "http-after-response add-header vary Origin"
    yield f"http-after-response set-header access-control-allow-origin {origin}{when}"
    yield from (f"http-after-response {_header(each)}{when}" for each in cors.headers)
    yield "http-request return status 204 if METH_OPTIONS"


def _changes(action: Action) -> Iterator[str]:
    if rewrite := action.rewrite:
        yield f"acl rewritable path -m reg -- {word(rewrite.pattern)}"
        yield "http-request set-path %[var(txn.path)] unless rewritable"
        # The slash of its own keeps a target such as `\1` from being read as part of the host.
        target = literal(rewrite.target.removeprefix("/"))
        yield f"http-request replace-path {word(rewrite.pattern)} /{target}"
        if not rewrite.target.startswith("/"):
            yield r"http-request replace-path ^/(/.*) \1"
        # A pattern such as /a(.*) makes a dot segment of /a../secret.
        yield "http-request deny status 400 if { path,concat(/) -m sub -i /../ /..%2f }"
    if to := action.redirect:
        yield f"http-request redirect location {_location(to)} code {to.code}"
    yield from (f"http-request {_header(each)}" for each in action.request_headers)
    yield from (f"http-after-response {_header(each)}" for each in action.response_headers)


def _location(to: Redirect) -> str:
    host, port = literal(to.host) or "%[var(txn.host)]", f":{to.port}" if to.port else ""
    return literal(to.location) or f"{literal(to.scheme)}://{host}{port}%[pathq]"


def _header(change: HeaderChange) -> str:
    return f"{change.verb}-header {word(change.name)} {literal(change.value)}".rstrip()


def _servers(action: Action) -> Iterator[str]:
    yield "http-request disable-l7-retry unless METH_GET"
    if action.connect_ms:
        yield f"timeout connect {action.connect_ms}"
    if action.silence_ms:
        yield f"timeout server {action.silence_ms}"
        yield f"timeout tunnel {max(action.silence_ms, 3_600_000)}"
    if action.cookie:
        yield f"cookie {word(action.cookie)} insert indirect nocache httponly"
    options = " ssl verify none" if action.tls else ""
    if action.http2:
        options += " alpn h2" if action.tls else " proto h2"
    for address, port in action.endpoints:
        at = word(f"{address}:{port}")
        yield f"server {at} {at}{options}" + (f" cookie {_digest(at)}" if action.cookie else "")
