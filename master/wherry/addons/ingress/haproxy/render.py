r"""Renders the ingress routing table as HAProxy's configuration files. Pure.

A port is a frontend, a rule a line `use_backend`, and an action a backend:

    acl 3f9c_0 var(txn.host) -m str -- shop.example
    acl 3f9c_1 var(txn.directory) -m beg -- /cart/
    use_backend Ingress_shop_web_0 if 3f9c_0 3f9c_1

Text of users appears only through `escaping.py`, only where HAProxy expects a value, and only in its
object's blocks (`blocks.py`). HAProxy starts in the directory that has its Unix sockets, with these
files in `files/`.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from wherry.addons.ingress.haproxy.backend import (
    AUTH_BACKEND,
    MERGE_LEADING_SLASHES,
    ca_file_name,
    render_backend,
)
from wherry.addons.ingress.haproxy.blocks import Block, config_files, join_lines
from wherry.addons.ingress.haproxy.escaping import escape_argument, short_hash
from wherry.addons.ingress.haproxy.object_config import (
    ANY_PATH_ACL,
    ObjectConfig,
    regex_steps,
    render_object,
)
from wherry.addons.ingress.pods.served_state import REPORT_PATH, report_name
from wherry.addons.ingress.reuse import ReuseCache
from wherry.addons.ingress.routing_table import (
    ALL,
    HTTPS,
    LONGEST_MS,
    MAX_HEADER_BYTES,
    STATUS_PORT,
    Certificate,
    ListenerHosts,
    Port,
    RoutingAction,
    Rule,
    Table,
    TrustedProxies,
    owner_namespace,
)

_HEADER_BYTES: Final = 64 << 10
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
# The backend must not see another path than the rules did. The URL Standard reads /a/..\admin and
# //a/admin as /admin, so a backslash is escaped, and leading slashes are merged. Other slashes and
# escapes stay as they are: S3 signs them, and %2F may be part of a name.
_FRONTEND: Final = rf"""
  http-request set-var(txn.late) stopping
  http-request allow if {{ var(txn.late) -m bool }}
  http-request return status 414 if {{ pathq -m len gt 16384 }}
  http-request deny status 400 if {{ path -m reg -i '%(00|(?![0-9a-f]{{2}}))' }}
  http-request normalize-uri percent-decode-unreserved strict if {{ path -m reg -i %(2[de]|[3-7]) }}
  http-request normalize-uri path-strip-dot
  http-request normalize-uri path-strip-dotdot full
  {MERGE_LEADING_SLASHES}
  http-request set-path '%[path,regsub("\x5c",%5C,g)]' if {{ path -m reg '\x5c' }}
  http-request set-var(txn.path) 'path,url_dec,regsub("//+",/,g)'
  http-request set-var(txn.directory) var(txn.path),concat(/)
  http-request deny status 400 if {{ var(txn.directory) -m sub /./ /../ }}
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


def render(table: Table, setup: HaproxySettings, cache: ReuseCache) -> dict[str, str]:
    """Render a routing table as HAProxy's files, and return their contents by file name.

    `haproxy.cfg`, which changes most often, comes last. Only the objects whose rules differ from
    those in `cache` are rendered.
    """
    files = {"default.pem": setup.default_pem}  # for run.sh
    rules = [each for each in table if isinstance(each, Rule)]
    proxies = [r for each in table if isinstance(each, TrustedProxies) for r in each.ranges]
    objects = _render_objects(rules, cache)
    header_bytes = max([_HEADER_BYTES, *(each.action.header_bytes for each in rules)])
    head = [_GLOBAL, f"  tune.bufsize {min(header_bytes, MAX_HEADER_BYTES)}", _COMMON]
    head += [
        "frontend auth",
        "  bind unix@auth.sock",
        f"  use_backend auth_%[req.fhdr({AUTH_BACKEND})]",
    ]
    if any(a.outside or (a.forward and a.forward.to.outside) for a in (r.action for r in rules)):
        source = f"nameserver given {setup.nameserver}" if setup.nameserver else "parse-resolv-conf"
        head += ["resolvers dns", f"  {source}", "  accepted_payload_size 4096"]
    parts: list[Block | str] = [*head, *_status_frontend_lines(setup)]
    routing = _routing_by_port(rules, objects)
    listeners = {each.port: each.hosts for each in table if isinstance(each, ListenerHosts)}
    bundles = dict.fromkeys(each.action.verify.ca_pem for each in rules if each.action.verify)
    files |= {ca_file_name(pem): pem for pem in bundles if pem}
    for port in (each for each in table if isinstance(each, Port)):
        if port.stream:
            parts += _stream_frontend_lines(port, setup)
        else:
            parts += _frontend_lines(port, setup, proxies, listeners.get(port.number, ()))
        parts += routing[port.number]
        if port.tls:
            files |= _certificate_files(port, table, setup.default_pem)
    parts += (each.backends for each in objects.values())
    userlists = {name: users for each in objects.values() for name, users in each.userlists.items()}
    for name, users in userlists.items():
        parts += [f"userlist {name}", users]
    parts += (each for each in _certificate_blocks(table) if each.file in files)
    # What `run.sh` puts before the blocks that it checks. An image that refuses the plain backend
    # would refuse those of all objects, and none of them would be the cause.
    plain = render_backend("plain", "", RoutingAction(endpoints=(("192.0.2.1", 80),)))
    files["check.cfg"] = join_lines([*head, *plain, *(f"userlist {name}" for name in userlists)])
    return files | config_files(parts)


def _render_objects(rules: Sequence[Rule], cache: ReuseCache) -> dict[str, ObjectConfig]:
    steps, by_owner = regex_steps(rules), defaultdict[str, list[tuple[Rule, int]]](list)
    for rule in rules:
        by_owner[rule.owner].append((rule, steps[rule.port, rule.match.host]))
    cache.begin_pass()
    return {
        owner: cache.compute(owner, own, partial(render_object, own))
        for owner, own in by_owner.items()
    }


def _routing_by_port(
    rules: Sequence[Rule], objects: Mapping[str, ObjectConfig]
) -> defaultdict[int, list[Block | str]]:
    """Return each port's ACLs, followed by its `use_backend` lines in the order of `rules`."""
    found = defaultdict[int, list[Block | str]](list)
    for each in objects.values():
        for port, acls in each.acls.items():
            found[port].append(acls)
    lines = {owner: iter(each.routing_lines) for owner, each in objects.items()}
    for rule in rules:
        found[rule.port].append(next(lines[rule.owner]))
    return found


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
    yield f"  http-request return content-type text/plain file files/report if {{ path {REPORT_PATH} }}"
    yield "  default_backend not_found"


def _frontend_lines(
    port: Port, setup: HaproxySettings, proxies: Sequence[str], listeners: Sequence[str]
) -> Iterator[str]:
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
    yield from (f"  {each}" for each in _misdirection_lines(port, listeners) if listeners)
    yield f"  http-request set-var(txn.scheme) str({'https' if port.tls else 'http'})"
    yield f"  http-request set-header X-Forwarded-Port {port.public_number}"
    yield from (f"  {each}" for each in _trusted_proxy_lines(proxies) if proxies)
    yield _FORWARDED.strip("\n")
    yield f"  http-request set-var(txn.random) rand({ALL})"
    yield "  http-request set-var(txn.now) date(0,ms)"
    yield f"  use_backend handover_{number} if {{ var(txn.late) -m bool }}"
    yield "  default_backend not_found"
    yield ANY_PATH_ACL


def _misdirection_lines(port: Port, listeners: Sequence[str]) -> Iterator[str]:
    """Yield the lines that answer 421 if SNI and host belong to different listeners.

    At the shared address only HTTP/2 gets it, whose clients reuse a connection for other hosts and
    know the status. Earlier releases served proxies there that send one SNI for all hosts.
    """
    for name, sample in (("by_sni", "ssl_fc_sni,lower"), ("by_host", "var(txn.host)")):
        for at, host in enumerate(listeners):
            digits = host.removeprefix("*").encode().hex().upper()  # no text of users in braces
            test = f"{'end' if host.startswith('*') else 'str'} {digits}" if host else "found"
            yield f"http-request set-var(txn.{name}) int({at}) if {{ {sample},hex -m {test} }}"
    when = "{ var(txn.by_sni),xor(txn.by_host) -m int gt 0 }"
    if not port.service_port:
        when += " { fc_http_major ge 2 }"
    yield f"http-request return status 421 if {when}"


def _stream_frontend_lines(port: Port, setup: HaproxySettings) -> Iterator[str]:
    """Yield the `frontend` of a TLS or TCP listener; it closes a connection that no rule takes."""
    number = port.number
    yield from (f"frontend port_{number}", "  mode tcp", "  no option idle-close-on-response")
    yield from _bind_lines(number, setup, f" ssl crt-list files/{number}.list" if port.tls else "")
    if setup.access_log:
        yield from ("  log fd@3 format raw local0 info", "  option tcplog", "  option dontlognull")
    if port.tls:
        yield "  tcp-request content set-var(txn.host) ssl_fc_sni,lower"
    elif port.stream == "TLS":
        yield "  tcp-request inspect-delay 10s"
        yield "  tcp-request content reject unless { req.ssl_hello_type 1 }"
        yield "  tcp-request content set-var(txn.host) req.ssl_sni,lower"
    yield f"  tcp-request content set-var(txn.random) rand({ALL})"
    yield "  acl any_path always_true"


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
    # The default one's names may also have a certificate with another type of key.
    has_sibling = len({e.pem for e in found if not e.host and e.owner == owners[""]}) > 1
    by_own_names = unnamed if has_sibling else unnamed[1:]
    listed = [
        ([*unnamed, default_pem][0], "!*"),
        *((each.pem, each.host) for each in found if each.host and owners[each.host] == each.owner),
        *((pem, "") for pem in by_own_names),
    ]
    names = {pem: f"{short_hash(pem)}.pem" for pem in dict(listed)}
    lines = (f"{names[pem]} {escape_argument(host)}".strip() for pem, host in listed)
    return {name: pem for pem, name in names.items()} | {f"{port.number}.list": join_lines(lines)}


def _certificate_blocks(table: Table) -> Iterator[Block]:
    for pem, each in {e.pem: e for e in table if isinstance(e, Certificate)}.items():
        yield Block(
            kind="certificate",
            namespace=owner_namespace(each),
            report_name=report_name(pem),
            file=f"{short_hash(pem)}.pem",
        )
