"""The annotations of ingress-nginx that HAProxy can act on. Pure.

A protection decides who may reach what. If it is invalid or not supported, the Ingress is closed.
All else is tuning: if it is not understood, the Ingress is served without it, and an Event says so.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from wherry.addons.ingress import pattern, syntax, variables
from wherry.addons.ingress.authentication import basic_auth, forward_auth
from wherry.addons.ingress.cluster import Cluster
from wherry.addons.ingress.foreign import PREFIX, Foreign, parse_foreign
from wherry.addons.ingress.reader import Reader, one_of
from wherry.addons.ingress.table import (
    ALL,
    MAX_HEADER_BYTES,
    Action,
    Cors,
    Field,
    HeaderChange,
    Redirect,
    Rewrite,
)
from wherry.api.objects import ObjectMeta

_PROTECTING: Final = re.compile(
    r"auth-(?!realm|cache-|keepalive|always-set-cookie|method|signin|request-redirect|response-headers"
    r"|secret-type|tls-(?:verify-depth|error-page|pass-)).*"
    r"|.*-snippet|enable-modsecurity|enable-owasp-core-rules|ssl-passthrough"
    r"|proxy-ssl-(?:secret|verify)|global-rate-limit"
)
"""To ignore one of these could expose a backend that was meant to be protected."""
_CORS: Final = {
    "allow-methods": "GET, PUT, POST, DELETE, PATCH, OPTIONS",
    "allow-headers": "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,"
    "Content-Type,Range,Authorization",
    "expose-headers": "",
    "max-age": "1728000",
}
"""Defaults, by the suffix that follows both `cors-` and `Access-Control-`."""
_LONGEST_S: Final = 999_999


@dataclass(frozen=True, slots=True)
class Canary:
    """Which requests go to a canary Ingress: a share, and those that match a header.

    `below` is the share, out of `ALL`. `always` and `never` are the header values that force or
    prevent the canary.
    """

    below: int
    always: Field | None
    never: Field | None


@dataclass(frozen=True, slots=True)
class Options:
    """An Ingress's parsed annotations for one host; `warnings` are (reason, message) pairs."""

    action: Action
    foreign: Foreign
    regex: bool = False
    ssl_redirect: bool = False
    app_root: str = ""
    canary: Canary | None = None
    warnings: tuple[tuple[str, str], ...] = ()


def parse_options(meta: ObjectMeta, host: str, cluster: Cluster) -> Options:
    """Parse the ingress-nginx annotations of an Ingress, for its rules with `host`.

    If an access restriction is invalid or unsupported, the Ingress answers 503, or gets no requests
    if it is a canary.
    """
    take, foreign = Reader(meta.annotations), parse_foreign(meta.annotations)
    regex = take.flag("use-regex") or bool(take.left.get("rewrite-target"))
    canary = _canary(take) if take.flag("canary") else None
    ssl_redirect = take.flag("ssl-redirect", default=foreign.may_redirect and not foreign.http_only)
    app_root = take("app-root", syntax.target, "")
    try:
        action = _redirected(take, _protected(take, _tuned(take), meta.namespace, host, cluster))
        refusals = foreign.refusals + _unsupported(take.left)
    except ValueError as error:
        action, refusals = Action(), [str(error)]
    if refusals:
        why = ("InvalidAnnotation", f"{'; '.join(refusals)}; the Ingress is not served")
        canary = canary and Canary(0, None, None)
        return Options(Action(status=503), foreign, regex, canary=canary, warnings=(why,))
    ignored = [PREFIX + name for name, value in sorted(take.left.items()) if value]
    ignored += foreign.ignored
    problems = [f"no effect: {', '.join(ignored)}"] if ignored else []
    problems += take.invalid
    return Options(
        action=replace(action, https_only=action.https_only or foreign.https_only),
        foreign=foreign,
        regex=regex,
        ssl_redirect=ssl_redirect,
        app_root=app_root,
        canary=canary,
        warnings=(("IgnoredAnnotation", "; ".join(problems)),) if problems else (),
    )


def _unsupported(left: Mapping[str, str]) -> list[str]:
    if syntax.is_off(left.get("auth-tls-verify-client") or "on"):
        left = {name: value for name, value in left.items() if not name.startswith("auth-tls-")}
    asked = (name for name, value in sorted(left.items()) if not syntax.is_off(value))
    return [f"{PREFIX}{name} is not supported" for name in asked if _PROTECTING.fullmatch(name)]


def _protected(take: Reader, action: Action, namespace: str, host: str, cluster: Cluster) -> Action:
    newer = bool(take.left.get("allowlist-source-range"))
    older = take.guard("whitelist-source-range", syntax.ranges, (), needed=not newer)
    return replace(
        action,
        https_only=take.guard("force-ssl-redirect", syntax.boolean, default=False),
        allow=take.guard("allowlist-source-range", syntax.ranges, older, needed=not older),
        deny=take.guard("denylist-source-range", syntax.ranges, ()),
        requests_per_s=take.guard("limit-rps", _number, 0),
        requests_per_min=take.guard("limit-rpm", _number, 0),
        requests_at_once=take.guard("limit-connections", _number, 0),
        auth=basic_auth(take, namespace, cluster),
        forward=forward_auth(take, namespace, host, cluster),
        satisfy_any=take("satisfy", one_of("all", "any"), "all") == "any",
    )


def _tuned(take: Reader) -> Action:
    protocols = one_of("http", "https", "grpc", "grpcs", "auto_http")
    protocol = take("backend-protocol", protocols, "http")
    sticky = take("affinity", one_of("cookie"), "")
    silence_s = max(take(f"proxy-{way}-timeout", _seconds, 0) for way in ("read", "send"))
    headers = {
        "Host": take("upstream-vhost", _authority, ""),
        "X-Forwarded-Prefix": take("x-forwarded-prefix", syntax.line, ""),
    }
    return Action(
        body_bytes=take("proxy-body-size", _size, 0),
        header_bytes=min(take("proxy-buffer-size", _size, 0), MAX_HEADER_BYTES),
        cors=_cors(take) if take.flag("enable-cors") else None,
        request_headers=_setting(headers),
        cookie=take("session-cookie-name", syntax.name, "INGRESSCOOKIE") if sticky else "",
        tls=protocol.endswith("s"),
        http2=protocol.startswith("grpc"),
        connect_ms=1000 * take("proxy-connect-timeout", _seconds, 0),
        silence_ms=1000 * silence_s,
    )


def _redirected(take: Reader, action: Action) -> Action:
    """Return `action` with the `rewrite-target` and redirect annotations applied.

    An invalid one raises `ValueError`, because ignoring it could expose other paths of the backend.
    """
    rewrite, redirect = take.guard("rewrite-target", _rewrite, (None, None))
    for kind, usual in (("permanent", 301), ("temporal", 302)):
        if location := take.guard(f"{kind}-redirect", syntax.target, ""):
            code = take(f"{kind}-redirect-code", _code, usual)
            rewrite, redirect = None, Redirect(code=code, location=location)
    return replace(action, rewrite=rewrite, redirect=redirect)


def _rewrite(text: str) -> tuple[Rewrite | None, Redirect | None]:
    """Parse `rewrite-target` into a rewrite, and a redirect if it is a URL, as in nginx.

    The rewrite's pattern is left empty for the caller to fill in.
    """
    spelled = variables.template(
        syntax.checked(text, r"[!\"$-\[\]-~]+", "a path or URL"), groups=True
    )
    origin = re.match(r"(?:https?|\$\{scheme\})://(?:\$\{(?:http_)?host\}|[\w.:\[\]-])+", spelled)
    if not origin and re.match(r"[\w${}]+://", spelled):
        raise ValueError(f"{text[:80]!r} has no usable scheme and host")
    path, mark, query = spelled[origin.end() if origin else 0 :].partition("?")
    if path == "${request_uri}":
        path = "${uri}"
    if re.search(r"\$\{(?!uri\}|host\})", path):
        raise ValueError("a path may have only the variables $1 to $9, $uri and $host")
    rooted = path if path.startswith(("\\", "${uri}")) else f"/{path.removeprefix('/')}"
    redirect = Redirect(code=302, location=origin[0] + "${request_uri}") if origin else None
    return Rewrite("", rooted, query if mark else None), redirect


def _cors(take: Reader) -> Cors | None:
    """Parse the `cors-*` annotations; return None if `cors-allow-origin` is invalid.

    No CORS header is sent then, so browsers let no other site read the responses.
    """
    origins = take(
        "cors-allow-origin", _origins, None if take.left.get("cors-allow-origin") else ""
    )
    headers = {name: take(f"cors-{name}", _one_line, default) for name, default in _CORS.items()}
    if take.flag("cors-allow-credentials", default=True):
        headers["allow-credentials"] = "true"
    named = {f"access-control-{name}": value for name, value in headers.items()}
    return None if origins is None else Cors(origins, _setting(named))


def _origins(text: str) -> str:
    origins = syntax.items(_one_line(text))
    patterns = (re.escape(each).replace(r"\*", "[a-zA-Z0-9-]+", 1) for each in origins)
    return "" if "*" in origins else pattern.checked(f"(?:{'|'.join(patterns)})$")


def _canary(take: Reader) -> Canary:
    total = take("canary-weight-total", _number, 100) or 100
    below = min(ALL, ALL * take("canary-weight", _number, 0) // total)
    header = take("canary-by-header", syntax.name, "")
    if not header:
        return Canary(below, None, None)
    if value := take("canary-by-header-value", syntax.line, ""):
        return Canary(below, Field(header, value), None)
    return Canary(below, Field(header, "always"), Field(header, "never"))


def _setting(headers: Mapping[str, str]) -> tuple[HeaderChange, ...]:
    return tuple(HeaderChange("set", name, value) for name, value in headers.items() if value)


def _one_line(text: str) -> str:
    return syntax.line(" ".join(text.split()))


def _authority(text: str) -> str:
    return syntax.checked(text, r"[\w.:\[\]-]+", "a host without variables")


def _number(text: str) -> int:
    """Parse an annotation's integer as Go's `Atoi` does, and clamp it to 0..10^8.

    ingress-nginx takes a negative limit as no limit, and HAProxy counts in 32 bits.
    """
    return max(0, min(int(syntax.checked(text, r"[+-]?\d{1,19}", "a number")), 10**8))


def _code(text: str) -> int:
    return int(one_of("301", "302", "303", "307", "308")(str(_number(text))))


def _seconds(text: str) -> int:
    return min(_number(text.removesuffix("s")), _LONGEST_S)


def _size(text: str) -> int:
    size = syntax.checked(text.lower(), r"\d{1,15}b?|\d{1,9}[kmg]", "a size such as 8m")
    return int(size.rstrip("bkmg")) << {"k": 10, "m": 20, "g": 30}.get(size[-1], 0)
