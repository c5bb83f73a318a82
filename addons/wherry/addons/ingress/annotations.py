"""The annotations of ingress-nginx that HAProxy can act on. Pure.

A protection decides who may reach what. If it is invalid or not supported, the Ingress is closed.
All else is tuning: if it is not understood, the Ingress is served without it, and an Event says so.
"""

import difflib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from wherry.addons.ingress import input_validation, nginx_variables, path_regex
from wherry.addons.ingress.annotation_reader import AnnotationReader, choice_parser
from wherry.addons.ingress.authentication import parse_basic_auth, parse_forward_auth
from wherry.addons.ingress.cluster_view import IngressClusterView
from wherry.addons.ingress.foreign_annotations import PREFIX, ForeignAnnotations, parse_foreign
from wherry.addons.ingress.protection import keys
from wherry.addons.ingress.routing_table import (
    ALL,
    MAX_HEADER_BYTES,
    Cors,
    FieldMatch,
    HeaderChange,
    Redirect,
    RoutingAction,
    UrlRewrite,
)
from wherry.api.objects import ObjectMeta

_CORS: Final = {
    "allow-methods": "GET, PUT, POST, DELETE, PATCH, OPTIONS",
    "allow-headers": "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,"
    "Content-Type,Range,Authorization",
    "expose-headers": "",
    "max-age": "1728000",
}
"""Defaults, by the suffix that follows both `cors-` and `Access-Control-`."""
_ENFORCED: Final = tuple(
    PREFIX + name
    for name in (
        *("whitelist-source-range", "allowlist-source-range", "denylist-source-range"),
        *("auth-url", "auth-type", "auth-secret"),
    )
)
"""The protections that a message proposes for a key with a typing error."""
_LONGEST_S: Final = 999_999


@dataclass(frozen=True, slots=True)
class Canary:
    """Which requests go to a canary Ingress: a share, and those that match a header.

    `below` is the share, out of `ALL`. `always` and `never` are the header values that force or
    prevent the canary.
    """

    below: int
    always: FieldMatch | None
    never: FieldMatch | None


@dataclass(frozen=True, slots=True)
class AnnotationOptions:
    """An Ingress's parsed annotations for one host; `warnings` are (reason, message) pairs."""

    action: RoutingAction
    foreign: ForeignAnnotations
    regex: bool = False
    ssl_redirect: bool = False
    app_root: str = ""
    canary: Canary | None = None
    warnings: tuple[tuple[str, str], ...] = ()


def parse_options(
    meta: ObjectMeta, host: str, cluster: IngressClusterView, why_closed: str = ""
) -> AnnotationOptions:
    """Parse the ingress-nginx annotations of an Ingress, for its rules with `host`.

    If an access restriction is invalid or unsupported, the Ingress answers 503, or gets no requests
    if it is a canary. So it does with `why_closed`, which its class gives.
    """
    take = AnnotationReader(meta.annotations)
    foreign = parse_foreign(meta.annotations)
    regex = take.parse_boolean("use-regex") or bool(take.left.get("rewrite-target"))
    canary = _parse_canary(take) if take.parse_boolean("canary") else None
    ssl_redirect = take.parse_boolean(
        "ssl-redirect", default=foreign.may_redirect and not foreign.http_only
    )
    app_root = take("app-root", input_validation.validate_redirect_target, "")
    try:
        action = _apply_redirects(
            take,
            _apply_access_control(take, _parse_proxy_settings(take), meta, host, cluster),
        )
        refusals = _unsupported_annotations(meta, take, foreign)
    except ValueError as error:
        action = RoutingAction()
        refusals = [str(error)]
    if why_closed:
        refusals.append(why_closed)
    if refusals:
        why = ("InvalidAnnotation", f"{'; '.join(refusals)}; the Ingress is not served")
        canary = canary and Canary(0, None, None)
        return AnnotationOptions(
            RoutingAction(status=503), foreign, regex, canary=canary, warnings=(why,)
        )
    ignored = [PREFIX + name for name, value in sorted(take.left.items()) if value]
    ignored += foreign.ignored
    problems = [f"no effect: {', '.join(ignored)}"] if ignored else []
    problems += take.invalid
    return AnnotationOptions(
        action=replace(action, https_only=action.https_only or foreign.https_only),
        foreign=foreign,
        regex=regex,
        ssl_redirect=ssl_redirect,
        app_root=app_root,
        canary=canary,
        warnings=(("IgnoredAnnotation", "; ".join(problems)),) if problems else (),
    )


def parse_protections(
    meta: ObjectMeta, host: str, cluster: IngressClusterView
) -> tuple[RoutingAction, list[str]]:
    """Parse the access restrictions of a route of Gateway API; also return what has no effect.

    Raises:
        ValueError: one is invalid or not supported, so the route must be closed.
    """
    take = AnnotationReader(meta.annotations)
    foreign = parse_foreign(meta.annotations)
    action = _apply_access_control(take, RoutingAction(), meta, host, cluster)
    if refusals := _unsupported_annotations(meta, take, foreign):
        raise ValueError("; ".join(refusals))
    ignored = [f"no effect: {PREFIX}{name}" for name, value in sorted(take.left.items()) if value]
    https_only = action.https_only or foreign.https_only
    return replace(action, https_only=https_only), ignored + take.invalid


def _unsupported_annotations(
    meta: ObjectMeta, take: AnnotationReader, foreign: ForeignAnnotations
) -> list[str]:
    """Return a refusal for each annotation that asks for a protection, and has not been taken."""
    left = take.left
    if input_validation.is_off(left.get("auth-tls-verify-client") or "on"):
        left = {name: value for name, value in left.items() if not name.startswith("auth-tls-")}
    unread = {
        key: value
        for key, value in meta.annotations.items()
        if (
            key.removeprefix(PREFIX) in left
            if key.startswith(PREFIX)
            else key not in foreign.handled
        )
    }
    has_login = any(f"{PREFIX}auth-{each}" in meta.annotations for each in ("url", "type"))
    return [
        _describe_unsupported(key)
        for key in keys.protecting_keys(unread)
        if not (has_login and keys.is_login_switch(key))
    ]


def _describe_unsupported(key: str) -> str:
    if keys.names_entry_points(key):
        return f"{key}: only web and websecure are known"
    if key.startswith("ingress.kubernetes.io/"):
        return f"{key} is not supported; write nginx.{key}"
    for meant in difflib.get_close_matches(key[:320], _ENFORCED, 1, 0.96):
        if meant != key:
            return f"{key} is not supported; did you mean {meant}?"
    return keys.describe_unsupported([key])


def _apply_access_control(
    take: AnnotationReader,
    action: RoutingAction,
    meta: ObjectMeta,
    host: str,
    cluster: IngressClusterView,
) -> RoutingAction:
    newer = bool(take.left.get("allowlist-source-range"))
    older = take.parse_strictly(
        "whitelist-source-range", input_validation.parse_cidrs, (), needed=not newer
    )
    return replace(
        action,
        https_only=take.parse_strictly(
            "force-ssl-redirect", input_validation.parse_boolean, default=False
        ),
        allow=take.parse_strictly(
            "allowlist-source-range", input_validation.parse_cidrs, older, needed=not older
        ),
        deny=take.parse_strictly("denylist-source-range", input_validation.parse_cidrs, ()),
        requests_per_s=take.parse_strictly("limit-rps", _parse_integer, 0),
        requests_per_min=take.parse_strictly("limit-rpm", _parse_integer, 0),
        requests_at_once=take.parse_strictly("limit-connections", _parse_integer, 0),
        auth=parse_basic_auth(take, meta.namespace, cluster),
        forward=parse_forward_auth(take, meta, host, cluster),
        satisfy_any=take("satisfy", choice_parser("all", "any"), "all") == "any",
    )


def _parse_proxy_settings(take: AnnotationReader) -> RoutingAction:
    protocols = choice_parser("http", "https", "grpc", "grpcs", "auto_http")
    protocol = take("backend-protocol", protocols, "http")
    sticky = take("affinity", choice_parser("cookie"), "")
    silence_s = max(take(f"proxy-{way}-timeout", _parse_seconds, 0) for way in ("read", "send"))
    headers = {
        "Host": take("upstream-vhost", _parse_host_and_port, ""),
        "X-Forwarded-Prefix": take("x-forwarded-prefix", input_validation.validate_single_line, ""),
    }
    return RoutingAction(
        body_bytes=take("proxy-body-size", _parse_size, 0),
        header_bytes=min(take("proxy-buffer-size", _parse_size, 0), MAX_HEADER_BYTES),
        cors=_parse_cors(take) if take.parse_boolean("enable-cors") else None,
        request_headers=_set_header_changes(headers),
        cookie=take("session-cookie-name", input_validation.validate_field_name, "INGRESSCOOKIE")
        if sticky
        else "",
        tls=protocol.endswith("s"),
        http2=protocol.startswith("grpc"),
        connect_ms=1000 * take("proxy-connect-timeout", _parse_seconds, 0),
        silence_ms=1000 * silence_s,
    )


def _apply_redirects(take: AnnotationReader, action: RoutingAction) -> RoutingAction:
    """Return `action` with the `rewrite-target` and redirect annotations applied.

    An invalid one raises `ValueError`, because ignoring it could expose other paths of the backend.
    """
    rewrite, redirect = take.parse_strictly("rewrite-target", _parse_rewrite_target, (None, None))
    for kind, usual in (("permanent", 301), ("temporal", 302)):
        if location := take.parse_strictly(
            f"{kind}-redirect", input_validation.validate_redirect_target, ""
        ):
            code = take(f"{kind}-redirect-code", _parse_redirect_code, usual)
            rewrite = None
            redirect = Redirect(code=code, location=location)
    return replace(action, rewrite=rewrite, redirect=redirect)


def _parse_rewrite_target(text: str) -> tuple[UrlRewrite | None, Redirect | None]:
    """Parse `rewrite-target` into a rewrite, and a redirect if it is a URL, as in nginx.

    The rewrite's pattern is left empty for the caller to fill in.
    """
    spelled = nginx_variables.normalize_variables(
        input_validation.require_match(text, r"[!\"$-\[\]-~]+", "a path or URL"), groups=True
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
    return UrlRewrite("", rooted, query if mark else None), redirect


def _parse_cors(take: AnnotationReader) -> Cors | None:
    """Parse the `cors-*` annotations; return None if `cors-allow-origin` is invalid.

    No CORS header is sent then, so browsers let no other site read the responses.
    """
    origins = take(
        "cors-allow-origin", _parse_cors_origins, None if take.left.get("cors-allow-origin") else ""
    )
    headers = {
        name: take(f"cors-{name}", _parse_one_line, default) for name, default in _CORS.items()
    }
    if take.parse_boolean("cors-allow-credentials", default=True):
        headers["allow-credentials"] = "true"
    named = {f"access-control-{name}": value for name, value in headers.items()}
    return None if origins is None else Cors(origins, _set_header_changes(named))


def _parse_cors_origins(text: str) -> str:
    origins = input_validation.split_list(_parse_one_line(text))
    patterns = (re.escape(each).replace(r"\*", "[a-zA-Z0-9-]+", 1) for each in origins)
    return "" if "*" in origins else path_regex.validate_regex(f"(?:{'|'.join(patterns)})$")


def _parse_canary(take: AnnotationReader) -> Canary:
    total = take("canary-weight-total", _parse_integer, 100) or 100
    below = min(ALL, ALL * take("canary-weight", _parse_integer, 0) // total)
    header = take("canary-by-header", input_validation.validate_field_name, "")
    if not header:
        return Canary(below, None, None)
    if value := take("canary-by-header-value", input_validation.validate_single_line, ""):
        return Canary(below, FieldMatch(header, value), None)
    return Canary(below, FieldMatch(header, "always"), FieldMatch(header, "never"))


def _set_header_changes(headers: Mapping[str, str]) -> tuple[HeaderChange, ...]:
    return tuple(HeaderChange("set", name, value) for name, value in headers.items() if value)


def _parse_one_line(text: str) -> str:
    return input_validation.validate_single_line(" ".join(text.split()))


def _parse_host_and_port(text: str) -> str:
    return input_validation.require_match(text, r"[\w.:\[\]-]+", "a host without variables")


def _parse_integer(text: str) -> int:
    """Parse an annotation's integer as Go's `Atoi` does, and clamp it to 0..10^8.

    ingress-nginx takes a negative limit as no limit, and HAProxy counts in 32 bits.
    """
    return max(
        0, min(int(input_validation.require_match(text, r"[+-]?\d{1,19}", "a number")), 10**8)
    )


def _parse_redirect_code(text: str) -> int:
    return int(choice_parser("301", "302", "303", "307", "308")(str(_parse_integer(text))))


def _parse_seconds(text: str) -> int:
    return min(_parse_integer(text.removesuffix("s")), _LONGEST_S)


def _parse_size(text: str) -> int:
    size = input_validation.require_match(
        text.lower(), r"\d{1,15}b?|\d{1,9}[kmg]", "a size such as 8m"
    )
    return int(size.rstrip("bkmg")) << {"k": 10, "m": 20, "g": 30}.get(size[-1], 0)
