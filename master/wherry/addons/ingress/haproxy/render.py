r"""Renders the ingress routing table as HAProxy's configuration files. Pure.

A port is a frontend, a rule a line `use_backend`, and an action a backend:

    acl a0 var(txn.host) -m str -- shop.example
    acl a1 var(txn.directory) -m beg -- /cart/
    use_backend Ingress_shop_web_0 if a0 a1

Text of users appears only through `escaping.py`, and only where HAProxy expects a value. HAProxy starts
in the directory that has its Unix sockets, with these files in `files/`.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import unquote_to_bytes

from wherry.addons.ingress.haproxy import session_persistence
from wherry.addons.ingress.haproxy.backend import (
    AUTH_BACKEND,
    auth_backend_name,
    render_backend,
    render_servers,
    render_userlist,
)
from wherry.addons.ingress.haproxy.escaping import (
    MAX_STEPS,
    bounded_regex,
    escape_argument,
    short_hash,
)
from wherry.addons.ingress.routing_table import (
    ALL,
    HTTPS,
    LONGEST_MS,
    MAX_HEADER_BYTES,
    STATUS_PORT,
    Certificate,
    FieldMatch,
    Port,
    RequestMatch,
    RoutingAction,
    Rule,
    Table,
    TrustedProxies,
    path_pattern,
)

CONFIG: Final = "haproxy.cfg"
_HEADER_BYTES: Final = 64 << 10
_STEPS_OF_A_HOST: Final = 50_000
"""The regular expressions of one host share this many match steps, since one request may be
compared with all of them."""
_MAX_PROXIES: Final = 4
"""The most trusted proxies between a client and HAProxy that X-Forwarded-For is searched for."""
_GLOBAL: Final = """\
global
  fd-hard-limit 40000
  noreuseport
  stats socket unix@admin.sock level user expose-fd listeners
  expose-experimental-directives
  crt-base files
  ssl-default-bind-options ssl-min-ver TLSv1.2
  ssl-load-extra-files none
  .if version_atleast(3.1)
  tune.lua.bool-sample-conversion normal
  .endif
  lua-load-per-thread files/actions.lua"""
_COMMON: Final = """\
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
backend undecided
  http-request return status 400 content-type text/plain string "the path is too long for a regular expression of this host\\n"
"""
# Rules see a path as a backend may understand it, or /a/../admin, //admin and /%61dmin would get past
# the rule that protects /admin.
_FRONTEND: Final = r"""
  http-request set-var(txn.late) stopping
  http-request allow if { var(txn.late) -m bool }
  http-request return status 414 if { pathq -m len gt 16384 }
  http-request deny status 400 if { path -m reg -i '%(00|(?![0-9a-f]{2}))' }
  http-request normalize-uri percent-decode-unreserved strict if { path -m reg -i %(2[de]|[3-7]) }
  http-request normalize-uri path-strip-dot
  http-request normalize-uri path-strip-dotdot full
  http-request set-var(txn.path) 'path,url_dec,regsub("//+",/,g)'
  http-request set-var(txn.directory) var(txn.path),concat(/)
  http-request deny status 400 if { var(txn.directory) -m sub /./ /../ }
  http-request set-var(txn.host) 'req.fhdr(host),lower,regsub("[.]?(:[0-9]*)?$",)'
  http-request set-var(txn.domain) 'var(txn.host),regsub("^[^.]+",*)'
"""
_FORWARDED: Final = """
  http-request del-header Forwarded
  http-request del-header Proxy
  http-request set-header X-Forwarded-For %[src]
  http-request set-header X-Real-IP %[src]
  http-request set-header X-Forwarded-Host %[req.fhdr(host)]
  http-request set-header X-Forwarded-Proto %[var(txn.scheme)]
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class HaproxySettings:
    """The HAProxy settings that are not in the routing table; the defaults suit a pod.

    Attributes:
        default_pem: Certificate and key for hosts that have none.
        addresses: Where to listen; none means all.
        moved: Ports of the table, and the status port, that have another number on this host.
        nameserver: `ADDRESS:PORT`, in place of those in /etc/resolv.conf.
    """

    default_pem: str
    addresses: Sequence[str] = ()
    moved: Mapping[int, int] = field(default_factory=dict)
    access_log: bool = True
    nameserver: str = ""


def render(table: Table, setup: HaproxySettings) -> dict[str, str]:
    """Render a routing table as HAProxy's files, and return their contents by file name.

    `haproxy.cfg`, which changes most often, comes last.
    """
    files = {"default.pem": setup.default_pem}  # for run.sh
    rules = [each for each in table if isinstance(each, Rule)]
    proxies = [r for each in table if isinstance(each, TrustedProxies) for r in each.ranges]
    backends = _backend_names(rules)
    header_bytes = max([_HEADER_BYTES, *(action.header_bytes for _, action in backends)])
    lines = [_GLOBAL, f"  tune.bufsize {min(header_bytes, MAX_HEADER_BYTES)}", _COMMON]
    lines += _status_frontend_lines(setup)
    for port in (each for each in table if isinstance(each, Port)):
        lines += _frontend_lines(port, setup, proxies)
        lines += _routing_lines([each for each in rules if each.port == port.number], backends)
        if port.tls:
            files |= _certificate_files(port, table, setup.default_pem)
    for (owner, action), name in backends.items():
        lines += render_backend(name, owner, action)
    for auth in {action.auth.users: action.auth for _, action in backends if action.auth}.values():
        lines += render_userlist(auth)
    lines += _auth_sections(backends)
    if any(each.outside or (each.forward and each.forward.to.outside) for _, each in backends):
        source = f"nameserver given {setup.nameserver}" if setup.nameserver else "parse-resolv-conf"
        lines += ["resolvers dns", f"  {source}", "  accepted_payload_size 4096"]
    return files | {CONFIG: "\n".join(lines) + "\n"}


def _backend_names(rules: Iterable[Rule]) -> dict[tuple[str, RoutingAction], str]:
    """Return a HAProxy backend name for each (owner, action), such as `Ingress_shop_web_0`.

    The name shows the object in logs and metrics.
    """
    names, counts = {}, Counter[str]()
    for owner, action in dict.fromkeys((each.owner, each.action) for each in rules):
        name = re.sub("[^a-zA-Z0-9.-]", "_", owner)
        names[owner, action] = f"{name}_{counts[name]}"
        counts[name] += 1
    return names


def _bind_lines(port: int, setup: HaproxySettings, options: str = "") -> Iterator[str]:
    number = setup.moved.get(port, port)
    for address in setup.addresses or ["0.0.0.0"]:  # noqa: S104
        yield f"  bind {escape_argument(address)}:{number}{' v6only' if ':' in address else ''}{options}"
    if not setup.addresses:
        yield from ("  .if defined(HAS_IPV6)", f"  bind :::{number} v6only{options}", "  .endif")


def _status_frontend_lines(setup: HaproxySettings) -> Iterator[str]:
    yield "frontend status"
    yield from _bind_lines(STATUS_PORT, setup)
    yield "  option httpclose"
    yield "  monitor-uri /healthz"
    yield "  http-request use-service prometheus-exporter if { path /metrics }"
    yield "  default_backend not_found"


def _auth_sections(backends: Iterable[tuple[str, RoutingAction]]) -> Iterator[str]:
    """Yield the HAProxy sections through which `actions.lua` reaches the `auth-url` servers."""
    yield "frontend auth"
    yield "  bind unix@auth.sock"
    yield f"  use_backend auth_%[req.fhdr({AUTH_BACKEND})]"
    wanted = {
        auth_backend_name(owner, a.forward): a.forward.to for owner, a in backends if a.forward
    }
    for name, action in wanted.items():
        yield f"backend auth_{name}"
        yield f"  http-request del-header {AUTH_BACKEND}"
        yield from (f"  {each}" for each in render_servers(action))


def _frontend_lines(port: Port, setup: HaproxySettings, proxies: Sequence[str]) -> Iterator[str]:
    """Yield HAProxy's `frontend` section for `port`, without the routing rules.

    After a reload, the old process hands further requests of its open connections to its successor
    through a Unix socket, so that no request is routed by an outdated table.
    """
    number = port.number
    yield f"backend handover_{number}"
    yield "  option http-server-close"
    yield "  retry-on conn-failure"
    yield from (f"  timeout {each} {LONGEST_MS}" for each in ("server", "tunnel"))
    yield f"  server successor unix@{number}.sock send-proxy-v2"
    yield f"frontend port_{number}"
    tls = f" ssl crt-list files/{number}.list alpn h2,http/1.1" if port.tls else ""
    yield from _bind_lines(number, setup, tls)
    yield f"  bind unix@{number}.sock accept-proxy"
    if setup.access_log:
        yield from ("  log fd@3 format raw local0 info", "  option httplog", "  option dontlognull")
    yield _FRONTEND.strip("\n")
    yield "  http-request capture var(txn.host) len 253"  # `wherry why` reads it in the access log
    yield f"  http-request set-var(txn.scheme) str({'https' if port.tls else 'http'})"
    yield f"  http-request set-header X-Forwarded-Port {number}"
    yield from (f"  {each}" for each in _trusted_proxy_lines(proxies) if proxies)
    yield _FORWARDED.strip("\n")
    yield f"  http-request set-var(txn.random) rand({ALL})"
    yield "  http-request set-var(txn.now) date(0,ms)"
    yield f"  use_backend handover_{number} if {{ var(txn.late) -m bool }}"
    yield "  default_backend not_found"


def _trusted_proxy_lines(proxies: Sequence[str]) -> Iterator[str]:
    """Yield HAProxy lines that take client address and scheme from trusted `proxies`' headers.

    X-Forwarded-For is read from its right end, since the client may have written the rest itself.
    """
    yield from (f"acl proxy src {escape_argument(each)}" for each in proxies)
    secure = "proxy { req.hdr(x-forwarded-proto,-1) -m str -i https wss }"
    yield f"http-request set-header X-Forwarded-Port {HTTPS} if {secure} {{ var(txn.scheme) -m str http }}"
    yield f"http-request set-var(txn.scheme) str(https) if {secure}"
    when = "proxy"
    for sample in (f"req.hdr_ip(x-forwarded-for,-{n + 1})" for n in range(_MAX_PROXIES)):
        when += f" {{ {sample} -m found }}"
        yield f"http-request set-src {sample} if {when}"


def _certificate_files(port: Port, table: Table, default_pem: str) -> dict[str, str]:
    """Return HAProxy's crt-list for a TLS `port`, and the PEM files, by file name.

    The list's first line is the default certificate. If several objects name a host, the first
    wins.
    """
    found = [each for each in table if isinstance(each, Certificate) and each.port == port.number]
    unnamed = [each.pem for each in found if not each.host]
    owners = {each.host: each.owner for each in reversed(found)}
    listed = [
        ([*unnamed, default_pem][0], "!*"),
        *((each.pem, each.host) for each in found if each.host and owners[each.host] == each.owner),
        *((pem, "") for pem in unnamed[1:]),  # for the names in the certificate itself
    ]
    lines = (
        f"{short_hash(pem)}.pem {escape_argument(host)}".strip() + "\n" for pem, host in listed
    )
    return {f"{short_hash(pem)}.pem": pem for pem, _ in listed} | {
        f"{port.number}.list": "".join(lines)
    }


def _routing_lines(
    rules: Sequence[Rule], backends: Mapping[tuple[str, RoutingAction], str]
) -> Iterator[str]:
    """Yield HAProxy's `acl` and `use_backend` lines that route requests by `rules`.

    A regular expression that gives up does not match, and a later rule would get a request that this
    one is to protect. So a second line refuses the request unless the opposite expression matches.
    """
    names: dict[tuple[str, ...], str] = {}
    patterns = Counter(each.match.host for each in rules for _ in range(_count_regexes(each.match)))
    for rule in rules:
        match = rule.match
        steps = max(1, min(MAX_STEPS, _STEPS_OF_A_HOST // (patterns[match.host] or 1)))
        terms: list[tuple[str, tuple[str, ...]]] = [
            ("", (each,)) for each in _acl_tests(match, steps)
        ]
        if match.except_hosts:
            terms.append(
                ("!", tuple(_host_acl(each, one_label=False) for each in match.except_hosts))
            )
        uses = {backends[rule.owner, rule.action]: terms}
        if match.path_type.startswith("regex"):
            test, pattern = "var(txn.path) -m reg --", path_pattern(match)
            uses["undecided"] = [
                *terms,
                ("!", (f"{test} {bounded_regex(f'(?!{pattern})', steps)}",)),
            ]
            terms.append(("", (f"{test} {bounded_regex(pattern, steps)}",)))
        for name, all_of in uses.items():
            for _, any_of in all_of:
                if any_of not in names:
                    names[any_of] = f"a{len(names)}"
                    yield from (f"  acl {names[any_of]} {each}" for each in any_of)
            yield f"  use_backend {name} if {' '.join(sign + names[of] for sign, of in all_of)}"


def _count_regexes(match: RequestMatch) -> int:
    fields = sum(each.regex for each in (*match.headers, *match.query))
    return match.path_type.startswith("regex") + 4 * fields  # a query may repeat a parameter


def _acl_tests(match: RequestMatch, steps: int) -> Iterator[str]:
    if match.host:
        yield _host_acl(match.host, one_label=match.one_label)
    path = unquote_to_bytes(match.path)
    if match.path_type == "exact":
        yield f"var(txn.path) -m str -- {escape_argument(path)}"
    elif match.path_type == "prefix":
        yield f"var(txn.directory) -m beg -- {escape_argument(path.rstrip(b'/'))}/"
    if match.method:
        yield f"method -- {escape_argument(match.method)}"
    for each in match.headers:
        yield _field_acl(
            f"req.fhdr({escape_argument(each.name)}{',1' if each.regex else ''})", each, steps
        )
    for each in match.query:
        yield _field_acl(f"url_param({escape_argument(each.name)}),url_dec(1)", each, steps)
    if match.session:
        yield from session_persistence.valid_token_acls(match.session)
    if match.below < ALL:
        yield f"var(txn.random) -m int lt {match.below}"


def _host_acl(host: str, *, one_label: bool) -> str:
    if not host.startswith("*"):
        return f"var(txn.host) -m str -- {escape_argument(host)}"
    if one_label:
        return f"var(txn.domain) -m str -- {escape_argument(host)}"
    return f"var(txn.host) -m end -- {escape_argument(host[1:])}"


def _field_acl(sample: str, wanted: FieldMatch, steps: int) -> str:
    if wanted.regex:
        return f"{sample} -m reg -- {bounded_regex(f'(?:{wanted.value})$', steps)}"
    return f"{sample} -m str -- {escape_argument(wanted.value)}"
