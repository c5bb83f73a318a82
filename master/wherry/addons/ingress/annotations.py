"""The annotations of ingress-nginx that HAProxy can act on. Pure."""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Final, TypeVar

from wherry.addons.ingress import secret, syntax
from wherry.addons.ingress.cluster import Cluster
from wherry.addons.ingress.table import ALL, Action, BasicAuth, Cors, Field, HeaderChange, Redirect
from wherry.api.objects import ObjectMeta

PREFIX: Final = "nginx.ingress.kubernetes.io/"
_PROTECTING: Final = re.compile(r"auth-.*|.*-snippet|.*modsecurity.*|proxy-ssl-.*|ssl-passthrough")
"""To ignore one of these could expose a backend that was meant to be protected."""
_CORS: Final = {
    "allow-methods": "GET, PUT, POST, DELETE, PATCH, OPTIONS",
    "allow-headers": "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,"
    "Content-Type,Range,Authorization",
    "allow-credentials": "true",
    "expose-headers": "",
    "max-age": "1728000",
}
"""Defaults, by the suffix that follows both `cors-` and `Access-Control-`."""
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Canary:
    """Which requests a canary takes over: those with the `always` header, and a share."""

    below: int
    always: Field | None
    never: Field | None


@dataclass(frozen=True, slots=True)
class Options:
    """The parsed annotations of one Ingress; `ignored` names those without an effect."""

    action: Action
    regex: bool = False
    rewrite_target: str = ""
    ssl_redirect: bool = False
    force_ssl_redirect: bool = False
    app_root: str = ""
    canary: Canary | None = None
    ignored: tuple[str, ...] = ()


class _Reader:
    """Hands out each annotation once, so that the unused ones are left over."""

    def __init__(self, annotations: Mapping[str, str]) -> None:
        ours = (key for key in annotations if key.startswith(PREFIX))
        self.left = {key.removeprefix(PREFIX): annotations[key].strip() for key in ours}

    def __call__(self, name: str, parse: Callable[[str], T], default: T) -> T:
        try:
            return parse(self.left.pop(name)) if name in self.left else default
        except ValueError as error:
            raise ValueError(f"{PREFIX}{name}: {error}") from error

    def flag(self, name: str, *, default: bool = False) -> bool:
        return self(name, _one_of("true", "false"), str(default).lower()) == "true"


def parse_options(meta: ObjectMeta, cluster: Cluster) -> Options:
    """Read the annotations of an Ingress.

    Raises:
        ValueError: one is invalid, or is a protection that cannot be provided.
    """
    take = _Reader(meta.annotations)
    options = Options(
        action=_action(take, meta.namespace, cluster),
        regex=take.flag("use-regex") or _uses_regex(meta),
        rewrite_target=take("rewrite-target", _target, ""),
        ssl_redirect=take.flag("ssl-redirect", default=True),
        force_ssl_redirect=take.flag("force-ssl-redirect"),
        app_root=take("app-root", syntax.path, ""),
        canary=_canary(take) if take.flag("canary") else None,
        ignored=tuple(PREFIX + name for name in sorted(take.left)),
    )
    for name, value in take.left.items():
        if _PROTECTING.fullmatch(name) and value not in ("false", "off"):
            raise ValueError(f"{PREFIX}{name} is not supported")
    return options


def closed(meta: ObjectMeta) -> Options:
    """Return the options that stand in for invalid ones: 503, or for a canary no requests."""
    canary = Canary(0, None, None) if _is_true(meta, "canary") else None
    return Options(Action(status=503), regex=_uses_regex(meta), canary=canary)


def _uses_regex(meta: ObjectMeta) -> bool:
    return _is_true(meta, "use-regex") or f"{PREFIX}rewrite-target" in meta.annotations


def _is_true(meta: ObjectMeta, name: str) -> bool:
    return meta.annotations.get(PREFIX + name, "").strip().lower() == "true"


def _action(take: _Reader, namespace: str, cluster: Cluster) -> Action:
    protocol = take("backend-protocol", _one_of("http", "https", "grpc", "grpcs"), "http")
    sticky = take("affinity", _one_of("cookie"), "")
    silence_s = max(take(f"proxy-{way}-timeout", _seconds, 0) for way in ("read", "send"))
    headers = {
        "Host": take("upstream-vhost", syntax.line, ""),
        "X-Forwarded-Prefix": take("x-forwarded-prefix", syntax.line, ""),
    }
    return Action(
        allow=take("allowlist-source-range", _ranges, take("whitelist-source-range", _ranges, ())),
        deny=take("denylist-source-range", _ranges, ()),
        requests_per_s=take("limit-rps", _number, 0),
        body_bytes=take("proxy-body-size", _size, 0),
        cors=_cors(take) if take.flag("enable-cors") else None,
        auth=_auth(take, namespace, cluster) if take("auth-type", _one_of("basic"), "") else None,
        redirect=_redirect(take, "temporal", "302") or _redirect(take, "permanent", "301"),
        request_headers=_setting(headers),
        cookie=take("session-cookie-name", syntax.name, "INGRESSCOOKIE") if sticky else "",
        tls=protocol.endswith("s"),
        http2=protocol.startswith("grpc"),
        connect_ms=1000 * take("proxy-connect-timeout", _seconds, 0),
        silence_ms=1000 * silence_s,
    )


def _redirect(take: _Reader, kind: str, code: str) -> Redirect | None:
    if location := take(f"{kind}-redirect", _url, ""):
        code = take(f"{kind}-redirect-code", _one_of("301", "302", "303", "307", "308"), code)
        return Redirect(code=int(code), location=location)
    return None


def _auth(take: _Reader, namespace: str, cluster: Cluster) -> BasicAuth:
    take("auth-secret-type", _one_of("auth-file"), "")
    name = take("auth-secret", str, "").removeprefix(f"{namespace}/")
    realm = take("auth-realm", syntax.line, "Authentication Required")
    quoted = re.sub(r'["\\]', r"\\\g<0>", realm)
    return BasicAuth(quoted, cluster.secret(namespace, name, secret.users))


def _cors(take: _Reader) -> Cors:
    origins = [each.strip() for each in take("cors-allow-origin", syntax.line, "*").split(",")]
    patterns = (re.escape(each).replace(r"\*", "[a-zA-Z0-9-]+", 1) for each in origins)
    headers = {
        f"access-control-{name}": take(f"cors-{name}", syntax.line, default)
        for name, default in _CORS.items()
    }
    return Cors("" if "*" in origins else f"^(?:{'|'.join(patterns)})$", _setting(headers))


def _canary(take: _Reader) -> Canary:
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


def _one_of(*words: str) -> Callable[[str], str]:
    return lambda text: syntax.checked(text.lower(), "|".join(words), " or ".join(words))


def _number(text: str) -> int:
    return int(syntax.checked(text, r"\d{1,6}", "a number below a million"))


def _seconds(text: str) -> int:
    return _number(text.removesuffix("s"))


def _size(text: str) -> int:
    size = syntax.checked(text.lower(), r"\d{1,15}|\d{1,9}[kmg]", "a size such as 8m")
    return int(size.rstrip("kmg")) << {"k": 10, "m": 20, "g": 30}.get(size[-1], 0)


def _ranges(text: str) -> tuple[str, ...]:
    parts = (syntax.checked(each.strip(), r"[\da-fA-F.:/]+", "a CIDR") for each in text.split(","))
    return tuple(str(ip_network(each, strict=False)) for each in parts)


def _url(text: str) -> str:
    return syntax.checked(text, r"https?://[!#%-~]+", "a URL without variables")


def _target(text: str) -> str:
    rooted = f"/{text.removeprefix('/')}"
    syntax.checked(syntax.path(rooted), r"([^$]|\$[1-9])*", "a path whose variables are $1 to $9")
    return (text if text.startswith("$") else rooted).replace("$", "\\")
