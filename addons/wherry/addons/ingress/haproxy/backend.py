"""Renders a routing rule's action as a `backend` section of HAProxy's configuration. Pure."""

import base64
import re
from collections.abc import Iterator
from typing import Final

from wherry.addons.ingress import external_hosts
from wherry.addons.ingress.haproxy import session_persistence
from wherry.addons.ingress.haproxy.escaping import (
    bounded_regex,
    escape_argument,
    escape_log_format,
    short_hash,
    translate_nginx_template,
)
from wherry.addons.ingress.routing_table import (
    ACME_PATH,
    BasicAuth,
    Cors,
    Endpoint,
    ForwardAuth,
    HeaderChange,
    Redirect,
    RoutingAction,
    UrlRewrite,
)

AUTH_BACKEND: Final = "x-wherry-auth"
"""The header by which `actions.lua` chooses a backend of the frontend `auth`."""
MERGE_LEADING_SLASHES: Final = "http-request replace-path ^//+(.*) /\\1 if { path -m beg // }"
"""A parser that follows the URL Standard reads //x/admin as the path /admin of the host x."""
_HOPS: Final = "x-wherry-hops"
_MAX_HOPS: Final = 3
_BURST: Final = 5
"""A rate limit is averaged over this many of its periods, which allows short bursts."""
_LONGEST_CREDENTIALS: Final = 512
"""The longest Authorization header that is checked: hashing takes longer with the password's
length."""
_MAX_COOKIES: Final = 8
"""The most cookies that an auth server may set in one response; `actions.lua` has the same
number.
"""
_TRUSTED_FOR_SERVERS: Final = bytes.fromhex("300c 300a 0608 2b06010505070301")
"""What `openssl x509 -addtrust serverAuth` appends to a certificate's DER."""
_ACME_TOKEN: Final = (
    f"acl acme path -m reg -- {bounded_regex(f'^{re.escape(ACME_PATH)}/[A-Za-z0-9_-]+$')}"
)
"""The ACL for ACME challenges. It matches only a token: a backend may read `..;/admin` as
another path."""
_NEEDS_LUA: Final = re.compile(r"\$apr1\$|\{SHA\}")
_KEPT_ESCAPED: Final = (
    'regsub(%25,%2525,g),regsub(%3f,%253F,gi),regsub(%23,%2523,g),regsub("%(?=[01])",%25,g)'
)
_ESCAPED_AGAIN: Final = (
    "url_enc,regsub(%2F,/,g),regsub(%3A,:,g),regsub(%40,@,g),regsub(%3D,=,g),regsub(%26,&,g),"
    "regsub(%3B,;,g),regsub(%2B,+,g),regsub(%25,%,g)"
)


def render_backend(name: str, owner: str, action: RoutingAction) -> Iterator[str]:
    """Yield the lines of HAProxy's `backend` section for a routing `action`.

    `owner` identifies the Ingress or HTTPRoute that the action comes from.
    """
    yield f"backend {name}"
    if action.stream:
        yield from (f"  {line}" for line in _stream_lines(action))
        return
    steps = [session_persistence.save_token_lines(action.session)] if action.session else []
    steps += [_access_control_lines(owner, action), _filter_lines(action)]
    steps += [] if action.status or action.redirect else [render_servers(action)]
    yield from (f"  {line}" for lines in steps for line in lines)


def _stream_lines(action: RoutingAction) -> Iterator[str]:
    yield from ("mode tcp", "retry-on conn-failure")
    yield from (f"acl denied src {escape_argument(each)}" for each in action.deny)
    yield from (f"acl allowed src {escape_argument(each)}" for each in action.allow)
    if action.deny:
        yield "tcp-request content reject if denied"
    if action.allow:
        yield "tcp-request content reject unless allowed"
    yield from _endpoint_lines(action, _tls_options(action))


def _endpoint_lines(action: RoutingAction, options: str) -> Iterator[str]:
    """Yield a `server` line for each endpoint. No other line may depend on them (`servers.py`)."""
    if options:
        yield f"default-server{options}"
    for address, port in action.endpoints:
        at = escape_argument(f"{address}:{port}")
        name = session_persistence.server_name(at) if action.session else at
        yield f"server {name} {at}" + (f" cookie {short_hash(at)}" if action.cookie else "")


def ca_file_name(pem: str) -> str:
    """Return the name of the file with the CAs of a BackendTLSPolicy."""
    return f"{short_hash(pem)}.ca"


def render_ca_file(pem: str) -> str:
    """Return the CAs of a BackendTLSPolicy as a file in which OpenSSL trusts each by itself.

    Otherwise it would trust only roots, and a policy with just the issuing CA would verify nothing.
    """
    blocks = []
    for encoded in re.findall(r"-----BEGIN CERTIFICATE-----([^-]*)", pem):
        trusted = base64.encodebytes(base64.b64decode(encoded) + _TRUSTED_FOR_SERVERS).decode()
        blocks.append(
            f"-----BEGIN TRUSTED CERTIFICATE-----\n{trusted}-----END TRUSTED CERTIFICATE-----\n"
        )
    return "".join(blocks)


def _tls_options(action: RoutingAction) -> str:
    if verify := action.verify:
        cas = f"files/{ca_file_name(verify.ca_pem)}" if verify.ca_pem else "@system-ca"
        name = escape_argument(verify.hostname)
        return f" ssl verify required ca-file {cas} sni str({name}) verifyhost {name}"
    if action.tls and action.server_name:
        return f" ssl verify none sni str({escape_argument(action.server_name)})"
    return " ssl verify none" if action.tls else ""


def render_auth_backend(name: str, server: RoutingAction) -> Iterator[str]:
    """Yield the `backend` section through which `actions.lua` reaches an `auth-url` server."""
    yield f"backend auth_{name}"
    yield f"  http-request del-header {AUTH_BACKEND}"
    yield from (f"  {each}" for each in render_servers(server))


def userlist_name(auth: BasicAuth) -> str:
    """Return the name of a `userlist`, which all Ingresses with the same password file share."""
    return short_hash(repr(auth.users))


def render_users(auth: BasicAuth) -> Iterator[str]:
    """Yield the lines of HAProxy's `userlist` for basic auth, without hashes that need Lua."""
    for user, hashed in auth.users:
        if not _NEEDS_LUA.match(hashed):
            yield f"  user {escape_argument(user)} password {escape_argument(hashed)}"


def auth_backend_name(owner: str, forward: ForwardAuth) -> str:
    """Return an auth server's backend name, stable across reloads: old processes use it too."""
    return short_hash(f"{owner} {forward.host}")


def _access_control_lines(owner: str, action: RoutingAction) -> Iterator[str]:
    if action.https_only:
        to = "https://%[var(txn.host)]%[pathq]"
        yield (
            f"http-request redirect location {to} code 308 unless {{ var(txn.scheme) -m str https "
            "}"
        )
    yield from (f"acl denied src {escape_argument(each)}" for each in action.deny)
    yield from (f"acl allowed src {escape_argument(each)}" for each in action.allow)
    if action.deny:
        yield "http-request deny if denied"
    either = action.satisfy_any and bool(action.allow) and bool(action.auth or action.forward)
    if action.allow and not either:
        yield "http-request deny unless allowed"
    yield from _rate_limit_lines(action)
    if action.cors:
        yield from _cors_lines(action.cors)
    exempt = "allowed" if either else ""
    if action.acme and not either:  # otherwise the exemption would lift the address list too
        yield _ACME_TOKEN
        exempt = "acme"
    if action.auth:
        yield from _basic_auth_lines(action.auth, exempt)
    if action.forward:
        yield from _forward_auth_lines(owner, action.forward, exempt)
    if action.auth and not (action.forward and "authorization" in action.forward.response_headers):
        # Also for exempt requests: a browser sends the password that it remembers. If the auth
        # server sets this header, the client's is gone already.
        yield "http-request del-header authorization if { req.fhdr(authorization) -m beg -i basic }"
    if action.thumbprint:
        answer = f"%[path,field(4,/)].{escape_log_format(action.thumbprint)}"
        yield _ACME_TOKEN
        yield f"http-request return status 200 content-type text/plain lf-string {answer} if acme"
    if action.status:
        yield f"http-request deny status {action.status}"


def _rate_limit_lines(action: RoutingAction) -> Iterator[str]:
    counters = {
        "sc_http_req_rate": _BURST * action.requests_per_s,
        "sc_gpc0_rate": _BURST * action.requests_per_min,
        "sc_conn_cur": action.requests_at_once,
    }
    if any(counters.values()):
        stored = f"http_req_rate({_BURST}s),gpc0,gpc0_rate({_BURST}m),conn_cur"
        yield f"stick-table type ipv6 size 10k expire {2 * _BURST}m store {stored}"
        yield "http-request track-sc0 src"
        yield "http-request sc-inc-gpc0(0)"
    for counter, most in counters.items():
        if most:
            yield f"http-request deny status 429 if {{ {counter}(0) gt {most} }}"
    if most := action.body_bytes:
        yield f"http-request deny status 413 if {{ req.hdr_val(content-length) gt {most} }}"
        yield f"filter lua.body_limit {most}"


def _cors_lines(cors: Cors) -> Iterator[str]:
    origin, when = ("%[var(txn.origin)]", " if origin") if cors.origins else ("*", "")
    if cors.origins:
        yield "http-request set-var(txn.origin) req.fhdr(origin)"
        yield f"acl origin var(txn.origin) -m reg -- {bounded_regex(cors.origins)}"
        yield "http-after-response add-header vary Origin"
    yield f"http-after-response set-header access-control-allow-origin {origin}{when}"
    yield from (f"http-after-response {_header_directive(each)}{when}" for each in cors.headers)
    yield "http-request return status 204 if METH_OPTIONS"


def _basic_auth_lines(auth: BasicAuth, exempt: str) -> Iterator[str]:
    """Yield HAProxy's lines for basic authentication; requests that match `exempt` need none."""
    others = f" !{exempt}" if exempt else ""
    ask = f"http-request auth realm {escape_argument(auth.realm)} if{others}"
    yield f"{ask} {{ req.fhdr(authorization) -m len gt {_LONGEST_CREDENTIALS} }}"
    by_lua = [(user, hashed) for user, hashed in auth.users if _NEEDS_LUA.match(hashed)]
    for at, (user, hashed) in enumerate(by_lua):
        yield f"acl user{at} http_auth_user -m str -- {escape_argument(user)}"
        yield f"http-request set-var-fmt(txn.hash) {escape_log_format(hashed)} if user{at}"
    if by_lua:
        yield f"http-request lua.check_password if{others} {{ var(txn.hash) -m found }}"
    yield f"{ask} !{{ var(txn.known) -m bool }} !{{ http_auth({userlist_name(auth)}) }}"


def _forward_auth_lines(owner: str, forward: ForwardAuth, exempt: str) -> Iterator[str]:
    others = f" !{exempt}" if exempt else ""
    own = {
        "host": forward.host,
        "connection": "close",
        AUTH_BACKEND: auth_backend_name(owner, forward),
    }
    lines = [f"{name}: {value}\r\n" for name, value in (dict(forward.headers) | own).items()]
    head = f"{forward.method} {forward.path} HTTP/1.1\r\n{''.join(lines)}\r\n"
    wanted = [each.replace("_", "-") for each in forward.response_headers]
    yield f"http-request set-var-fmt(txn.auth_head) {translate_nginx_template(head)}"
    yield (
        "http-request set-var-fmt(txn.auth_wanted) "
        f"{escape_log_format(' '.join(['-', *wanted, '-']))}"
    )
    if others:  # as `actions.lua` does for the requests that it sees
        names = "|".join(re.escape(each).replace(r"\-", "[-_]") for each in wanted)
        yield f"http-request del-header {escape_argument(f'^({names})$')} -m reg if {exempt}"
    yield f"http-request lua.forward_auth{' if' if others else ''}{others}"
    for name in (f"txn.auth_cookie{n}" for n in range(1, _MAX_COOKIES + 1)):
        yield (
            f"http-after-response add-header set-cookie %[var({name})] if {{ var({name}) -m found "
            "}"
        )
    status = "var(txn.auth_status) -m int"
    challenge = "var(txn.auth_challenge)"
    if forward.signin:
        yield (
            f"http-request redirect location {translate_nginx_template(forward.signin)} if {{ "
            f"{status} 401 }}"
        )
    else:
        yield (
            f"http-request return status 401 content-type text/plain string Unauthorized\\n"
            f" hdr www-authenticate %[{challenge}] if {{ {status} 401 }}"
        )
    yield f"http-request deny status 403 if {{ {status} 403 }}"
    yield f"http-request deny status 500 if{others} !{{ {status} 200:299 }}"


def _filter_lines(action: RoutingAction) -> Iterator[str]:
    if action.rewrite:
        yield from _rewrite_lines(action.rewrite)
    if to := action.redirect:
        yield f"http-request redirect location {_redirect_location(to)} code {to.code}"
    else:
        yield from (f"http-request {_header_directive(each)}" for each in action.request_headers)
    yield from (
        f"http-after-response {_header_directive(each)}" for each in action.response_headers
    )


def _rewrite_lines(rewrite: UrlRewrite) -> Iterator[str]:
    """Yield the HAProxy lines that rewrite a request's path and query.

    The path is rewritten as the client escaped it if the pattern matches that, and else in decoded
    form.
    """
    pattern = bounded_regex(rewrite.pattern)
    yield f"acl rewritable path -m reg -- {pattern}"
    yield "acl decoded var(txn.decoded) -m found"
    decode = f'path,{_KEPT_ESCAPED},url_dec,regsub("/+",/,g)'
    yield f"http-request set-var(txn.decoded) '{decode}' unless rewritable"
    yield "http-request set-path %[var(txn.decoded)] if decoded"
    yield "http-request deny status 400 if decoded !rewritable"
    yield "http-request set-var(txn.query) query"
    if rewrite.query is not None:
        yield "http-request set-var(txn.before) path"
        yield f"http-request replace-path {pattern} /{translate_nginx_template(rewrite.query)}"
        yield f"http-request set-path '%[path,{_ESCAPED_AGAIN}]' if decoded"
        yield "http-request set-var(txn.added) path,bytes(1)"
        yield "http-request set-path %[var(txn.before)]"
    # The slash of its own keeps a target such as `\1` from being read as part of the host.
    yield (
        f"http-request replace-path {pattern} "
        f"/{translate_nginx_template(rewrite.target.removeprefix('/'))}"
    )
    if not rewrite.target.startswith("/"):
        yield r"http-request replace-path ^/(/.*) \1"
    yield f"http-request set-path '%[path,{_ESCAPED_AGAIN}]' if decoded"
    yield MERGE_LEADING_SLASHES  # the target /$1 makes //x/admin of /app//x/admin
    # A pattern such as /a(.*) makes a dot segment of /a../secret.
    yield "http-request deny status 400 if { path,concat(/) -m sub -i /../ /..%2f }"
    if rewrite.query == "":
        yield "http-request set-pathq %[path]"
    elif rewrite.query:
        yield "http-request set-pathq %[path]?%[var(txn.added)]"
        yield "http-request set-pathq %[pathq]&%[var(txn.query)] if { var(txn.query) -m len gt 0 }"


def _redirect_location(to: Redirect) -> str:
    host = escape_log_format(to.host) or "%[var(txn.host)]"
    port = f":{to.port}" if to.port else ""
    return (
        translate_nginx_template(to.location)
        or f"{escape_log_format(to.scheme)}://{host}{port}%[pathq]"
    )


def _header_directive(change: HeaderChange) -> str:
    return (
        f"{change.verb}-header {escape_argument(change.name)} {escape_log_format(change.value)}"
    ).rstrip()


def render_servers(action: RoutingAction) -> Iterator[str]:
    """Yield a HAProxy backend's `server` lines, with timeouts, TLS and session affinity."""
    yield "http-request disable-l7-retry unless METH_GET"
    if action.connect_ms:
        yield f"timeout connect {action.connect_ms}"
    if action.silence_ms:
        yield f"timeout server {action.silence_ms}"
        yield f"timeout tunnel {max(action.silence_ms, 3_600_000)}"
    if action.cookie:
        yield f"cookie {escape_argument(action.cookie)} insert indirect nocache httponly"
    options = _tls_options(action)
    if action.http2:
        options += " alpn h2" if action.tls else " proto h2"
    if action.server_name or action.outside:
        # The name may be one of this HAProxy, and each round would hold two more connections.
        hops = f"req.hdr_val({_HOPS})"
        yield f"http-request deny status 503 if {{ {hops} ge {_MAX_HOPS} }}"
        yield f"http-request set-var(txn.hops) {hops} if {{ {hops} ge 0 }}"
        yield f"http-request set-header {_HOPS} '%[var(txn.hops,0),add(1)]'"
    if action.outside:
        yield from _external_server_lines(action.outside, options)
    else:
        yield from _endpoint_lines(action, options)
    if action.session:
        is_outside = action.outside is not None
        yield from session_persistence.sticky_routing_lines(action.session, is_outside=is_outside)


def _external_server_lines(endpoint: Endpoint, options: str) -> Iterator[str]:
    """Yield the HAProxy lines for a backend outside the cluster, given as (host, port).

    A name is resolved for each request, so that forbidden addresses can be refused: HAProxy would
    not check the address of a `server` that is given by name.
    """
    host, port = endpoint
    if external_hosts.is_ip_address(host):
        yield f"server outside {escape_argument(host)}:{port}{options}"
        return
    yield f"http-request do-resolve(txn.address,dns,ipv4) str({escape_argument(host)})"
    yield "http-request deny status 503 unless { var(txn.address) -m found }"
    yield (
        "http-request deny status 503 if { var(txn.address) -m ip "
        f"{' '.join(external_hosts.FORBIDDEN)} }}"
    )
    yield "http-request set-dst var(txn.address)"
    yield f"server outside 0.0.0.0:{port}{options}"
