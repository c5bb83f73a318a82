r"""Renders the ingress routing table as HAProxy's configuration files. Pure.

A port is a frontend, and an action a backend. A rule is an entry of a map (`route_map.py`), or else
a line `use_backend`:

    acl 3f9c_0 var(txn.host) -m str -- shop.example
    acl 3f9c_1 method -- POST
    use_backend Ingress_shop_web_0 if 3f9c_0 3f9c_1

Text of users appears only through `escaping.py`, only where HAProxy expects a value, and only in
its object's blocks (`blocks.py`). HAProxy starts in the directory that has its Unix sockets, with
these files in `files/`.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from wherry.addons.ingress.haproxy import timeouts
from wherry.addons.ingress.haproxy.backend import (
    AUTH_BACKEND,
    MERGE_LEADING_SLASHES,
    ca_file_name,
    render_backend,
    render_ca_file,
)
from wherry.addons.ingress.haproxy.blocks import Block, config_files, join_lines
from wherry.addons.ingress.haproxy.escaping import escape_argument, short_hash
from wherry.addons.ingress.haproxy.folded_paths import SET_FOLDED_PATH
from wherry.addons.ingress.haproxy.forwarded_headers import forwarded_header_lines
from wherry.addons.ingress.haproxy.object_config import (
    ANY_PATH_ACL,
    ObjectConfig,
    PlacedRule,
    regex_steps,
    render_object,
)
from wherry.addons.ingress.haproxy.route_map import (
    SET_PATH_KEY,
    RuleGroup,
    group_rules,
    map_routing_line,
    render_map,
)
from wherry.addons.ingress.pods.served_state import REPORT_PATH, report_name
from wherry.addons.ingress.reuse import ReuseCache
from wherry.addons.ingress.routing_table import (
    ALL,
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
_RESERVE_BYTES: Final = 32 << 10
"""Room for the headers that HAProxy adds. A large body fills all the rest of a buffer."""
# An upload by HTTP/2 moves one window in a round trip. 1 MiB is what Go's servers offer.
_GLOBAL: Final = """\
global
  fd-hard-limit 40000
  noreuseport
  stats socket unix@admin.sock level user expose-fd listeners
  .if defined(RUNTIME_DIRECTORY)
  stats socket "unix@${RUNTIME_DIRECTORY}/admin.sock" level admin
  .endif
  expose-experimental-directives
  crt-base files
  ssl-default-bind-options ssl-min-ver TLSv1.2
  ssl-load-extra-files none
  .if version_atleast(3.1)
  tune.lua.bool-sample-conversion normal
  .endif
  .if version_atleast(2.8)
  tune.h2.fe.initial-window-size 1048576
  .endif
  tune.http.maxhdr 1000
  lua-load files/servers.lua
  lua-load-per-thread files/actions.lua"""
_DEFAULTS: Final = """\
defaults
  mode http
  balance roundrobin
  option idle-close-on-response
  option redispatch 1
  retry-on conn-failure empty-response"""
_REFUSING_BACKENDS: Final = """\
backend not_found
  http-request return status 404 content-type text/plain string "404 page not found\\n"
backend undecided
  http-request return status 400 content-type text/plain string "the path is too long for a regular expression of this host\\n"
"""  # noqa: E501
# Rules see a path as a backend may understand it, or /a/../admin, //admin and /%61dmin would get
# past the rule that protects /admin.
# The backend must not see another path than the rules did. The URL Standard reads /a/..\admin and
# //a/admin as /admin, so a backslash is escaped, and leading slashes are merged. Other slashes and
# escapes stay as they are: S3 signs them, and %2F may be part of a name. The query is set aside
# while HAProxy decodes, because it would decode that too.
_NORMALIZATION: Final = rf"""
  http-request return status 414 if {{ pathq -m len gt 16384 }}
  http-request deny status 400 if {{ path -m reg -i '%(00|(?![0-9a-f]{{2}}))' }}
  http-request set-var(req.escaped) bool(1) if {{ path -m reg -i %(2[de]|[3-7]) }}
  acl escaped var(req.escaped) -m found
  http-request set-var(req.query) query if escaped
  http-request set-pathq %[path] if escaped
  http-request normalize-uri percent-decode-unreserved strict if escaped
  http-request set-pathq %[path]?%[var(req.query)] if {{ var(req.query) -m found }}
  http-request normalize-uri path-strip-dot
  http-request normalize-uri path-strip-dotdot full
  {MERGE_LEADING_SLASHES}
  http-request set-path '%[path,regsub("\x5c",%5C,g)]' if {{ path -m reg '\x5c' }}
  http-request set-var(txn.path) 'path,url_dec,regsub("//+",/,g)'
  http-request set-var(txn.directory) var(txn.path),concat(/)
  http-request deny status 400 if {{ var(txn.directory) -m sub /./ /../ }}
  http-request set-var(txn.host) 'req.fhdr(host),lower,regsub("[.]?(:[0-9]*)?$",)'
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class HaproxySettings:
    """The HAProxy settings that are not in the routing table; the defaults suit a pod.

    Attributes:
        default_pem: Certificate and key for hosts that have none.
        addresses: Where to listen; none means all.
        moved: Ports of the table, and the status port, that have another number on this host.
        nameserver: `ADDRESS:PORT`, in place of those in /etc/resolv.conf.
        max_default_timeout_ms: Shortens the timeouts that no route sets.
        max_draining_kib: The memory that the old processes may hold together after reloads.
    """

    default_pem: str
    addresses: Sequence[str] = ()
    moved: Mapping[int, int] = field(default_factory=dict)
    access_log: bool = True
    nameserver: str = ""
    max_default_timeout_ms: int = LONGEST_MS
    max_draining_kib: int = 256 << 10


def render(table: Table, setup: HaproxySettings, cache: ReuseCache) -> dict[str, str]:
    """Render a routing table as HAProxy's files, and return their contents by file name.

    The files that change most often come last. Only the objects whose rules differ from those in
    `cache` are rendered.
    """
    files = {"default.pem": setup.default_pem, "draining-kib": f"{setup.max_draining_kib}\n"}
    rules = [each for each in table if isinstance(each, Rule)]
    proxies = [r for each in table if isinstance(each, TrustedProxies) for r in each.ranges]
    groups = group_rules(rules)
    objects = _render_objects(rules, groups, cache)
    head = _shared_sections(rules, setup)
    parts: list[Block | str] = [*head, *_status_frontend_lines(setup)]
    routing, maps = _render_routing(rules, groups, objects)
    listeners = {each.port: each.hosts for each in table if isinstance(each, ListenerHosts)}
    servers = [each.action for each in rules]
    servers += [each.action.forward.to for each in rules if each.action.forward]
    bundles = dict.fromkeys(each.verify.ca_pem for each in servers if each.verify)
    files |= {ca_file_name(pem): render_ca_file(pem) for pem in bundles if pem}
    rules_by_port = defaultdict[int, list[Rule]](list)
    for rule in rules:
        rules_by_port[rule.port].append(rule)
    for port in (each for each in table if isinstance(each, Port)):
        if port.stream:
            parts += _stream_frontend_lines(port, setup)
        else:
            parts += _frontend_lines(port, setup, proxies, listeners.get(port.number, ()))
            parts += _optional_variable_lines(rules_by_port[port.number])
            timeout_lines, timeout_maps = timeouts.render_client_timeouts(
                port.number, rules_by_port[port.number], setup.max_default_timeout_ms
            )
            parts += [*timeout_lines, *_first_routing_lines(port)]
            maps |= timeout_maps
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
    return files | maps | config_files(parts)


def _shared_sections(rules: Sequence[Rule], setup: HaproxySettings) -> list[str]:
    """Return the sections `global` and `defaults`, and those that any backend may refer to."""
    header_bytes = max([_HEADER_BYTES, *(each.action.header_bytes for each in rules)])
    head = [
        _GLOBAL,
        f"  tune.bufsize {min(header_bytes, MAX_HEADER_BYTES) + _RESERVE_BYTES}",
        f"  tune.maxrewrite {_RESERVE_BYTES}",
        _DEFAULTS,
        *timeouts.default_timeout_lines(setup.max_default_timeout_ms),
        _REFUSING_BACKENDS,
    ]
    head += [
        "frontend auth",
        "  bind unix@auth.sock",
        f"  use_backend auth_%[req.fhdr({AUTH_BACKEND})]",
    ]
    if any(a.outside or (a.forward and a.forward.to.outside) for a in (r.action for r in rules)):
        source = f"nameserver given {setup.nameserver}" if setup.nameserver else "parse-resolv-conf"
        head += ["resolvers dns", f"  {source}", "  accepted_payload_size 4096"]
    return head


def _render_objects(
    rules: Sequence[Rule], groups: Mapping[int, Sequence[RuleGroup]], cache: ReuseCache
) -> dict[str, ObjectConfig]:
    steps = regex_steps(rules)
    in_maps = {index for of_port in groups.values() for each in of_port for index in each.in_map}
    by_owner = defaultdict[str, list[PlacedRule]](list)
    for index, rule in enumerate(rules):
        placed = PlacedRule(rule, steps[rule.port, rule.match.host], index in in_maps)
        by_owner[rule.owner].append(placed)
    cache.begin_pass()
    return {
        owner: cache.compute(owner, own, partial(render_object, own))
        for owner, own in by_owner.items()
    }


def _render_routing(
    rules: Sequence[Rule],
    groups: Mapping[int, Sequence[RuleGroup]],
    objects: Mapping[str, ObjectConfig],
) -> tuple[defaultdict[int, list[Block | str]], dict[str, str]]:
    """Return each port's ACLs followed by its `use_backend` lines, and the maps by file name."""
    lines = defaultdict[int, list[Block | str]](list)
    for each in objects.values():
        for port, acls in each.acls.items():
            lines[port].append(acls)
    by_owner = {owner: iter(each.routing) for owner, each in objects.items()}
    routing = [next(by_owner[rule.owner]) for rule in rules]
    maps = {}
    for port, of_port in groups.items():
        for number, group in enumerate(of_port):
            if group.in_map:
                name = f"{port}-{number}.map"
                maps[name] = render_map((rules[at].match, routing[at]) for at in group.in_map)
                lines[port].append(map_routing_line(group.host_kind, name))
            lines[port] += (routing[at] for at in group.in_lines)
    return lines, maps


def _bind_lines(port: int, setup: HaproxySettings, options: str = "") -> Iterator[str]:
    number = setup.moved.get(port, port)
    for address in setup.addresses or ["0.0.0.0"]:  # noqa: S104
        yield (
            f"  bind {escape_argument(address)}:{number}{' v6only' if ':' in address else ''}"
            f"{options}"
        )
    if not setup.addresses:
        yield from ("  .if defined(HAS_IPV6)", f"  bind :::{number} v6only{options}", "  .endif")


def _status_frontend_lines(setup: HaproxySettings) -> Iterator[str]:
    yield "frontend status"
    yield from _bind_lines(STATUS_PORT, setup)
    yield "  option httpclose"
    yield "  monitor-uri /healthz"
    yield "  http-request use-service prometheus-exporter if { path /metrics }"
    yield f"  http-request use-service lua.report if {{ path {REPORT_PATH} }}"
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
    yield "  http-request set-var(txn.late) stopping"
    yield from timeouts.handover_timeout_lines()
    yield "  http-request allow if { var(txn.late) -m bool }"
    yield _NORMALIZATION.strip("\n")
    yield "  http-request capture var(txn.host) len 253"  # `wherry why` reads it in the access log
    yield from (f"  {each}" for each in _misdirection_lines(port, listeners) if listeners)
    yield from (f"  {each}" for each in forwarded_header_lines(port, proxies))
    yield SET_PATH_KEY


def _optional_variable_lines(rules: Sequence[Rule]) -> Iterator[str]:
    """Yield the lines that set those variables which only some rules read; each costs CPU time."""
    hosts = (host for each in rules for host in (each.match.host, *each.match.except_hosts))
    if any(host.startswith("*") for host in hosts):
        yield """  http-request set-var(txn.domain) 'var(txn.host),regsub("^[^.]+",*)'"""
    if any(each.match.spelling for each in rules):
        yield SET_FOLDED_PATH
    if any(each.match.below < ALL for each in rules):
        yield f"  http-request set-var(txn.random) rand({ALL})"
    if any(each.match.session or each.action.session for each in rules):
        yield "  http-request set-var(txn.now) date(0,ms)"


def _first_routing_lines(port: Port) -> Iterator[str]:
    yield f"  use_backend handover_{port.number} if {{ var(txn.late) -m bool }}"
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
