"""Parses ingress-nginx's `auth-*` annotations: basic auth and external authentication. Pure."""

import re
from typing import Final
from urllib.parse import parse_qs, urlsplit

from msgspec.structs import replace

from wherry.addons.ingress import external_hosts, input_validation, nginx_variables, secret_parsing
from wherry.addons.ingress.annotation_reader import AnnotationReader, choice_parser
from wherry.addons.ingress.cluster_view import IngressClusterView
from wherry.addons.ingress.routing_table import (
    HTTP,
    HTTPS,
    BackendTls,
    BasicAuth,
    ForwardAuth,
    RoutingAction,
)
from wherry.api.objects import ObjectMeta

CA_SECRET: Final = "wherry.io/auth-ca-secret"  # noqa: S105
"""Names a Secret whose `ca.crt` verifies the server of `auth-url`, in place of the image's CAs."""
_HEADERS: Final = {
    "x-original-url": "${scheme}://${http_host}${request_uri}",
    "x-original-uri": "${request_uri}",
    "x-original-method": "${request_method}",
    "x-forwarded-uri": "${request_uri}",
    "x-forwarded-method": "${request_method}",
    "x-scheme": "${scheme}",
}
"""The headers that describe the original request to the auth server. It decides by them, so they
always replace the client's."""
_MAX_SNIPPET: Final = 8192
_SET_HEADER: Final = re.compile(r"""proxy_set_header\s+([\w-]+)\s+(["']?)([^;"'\\]*)\2\s*;""")


def parse_basic_auth(
    take: AnnotationReader, namespace: str, cluster: IngressClusterView
) -> BasicAuth | None:
    """Parse `auth-type: basic` with `auth-secret` and `auth-realm`; None if it is not set.

    Raises:
        ValueError: an annotation or the Secret is invalid, so the Ingress must not be served.
    """
    if not take.parse_strictly("auth-type", choice_parser("basic"), "", needed=True):
        return None
    take.parse_strictly("auth-secret-type", choice_parser("auth-file"), "")
    name = take.parse_strictly("auth-secret", str, "").removeprefix(f"{namespace}/")
    realm = take("auth-realm", input_validation.validate_single_line, "Authentication Required")
    quoted = re.sub(r'["\\]', r"\\\g<0>", realm)
    return BasicAuth(quoted, cluster.read_secret(namespace, name, secret_parsing.parse_htpasswd))


def parse_forward_auth(
    take: AnnotationReader, meta: ObjectMeta, host: str, cluster: IngressClusterView
) -> ForwardAuth | None:
    """Parse `auth-url` and its related annotations for `host`; None if it is not set.

    Raises:
        ValueError: an annotation is invalid, so the Ingress must not be served.
    """

    def resolve_auth_url(text: str) -> tuple[str, str, RoutingAction]:
        url = input_validation.validate_url(text)
        authority, path, to = _resolve_auth_server(url, meta.namespace, host, cluster)
        return authority, path, replace(to, verify=_verification(to, meta, cluster))

    server = take.parse_strictly("auth-url", resolve_auth_url, None, needed=True)
    if server is None:
        return None
    authority, path, to = server
    returning = take(
        "auth-request-redirect", input_validation.validate_redirect_target, "${request_uri}"
    )
    headers = _HEADERS | {"x-auth-request-redirect": returning}
    headers |= take.parse_strictly("auth-snippet", _parse_auth_snippet, dict[str, str]())
    parameter = take("auth-signin-redirect-param", input_validation.validate_field_name, "rd")
    return ForwardAuth(
        to=to,
        host=headers.pop("host", authority),
        method=take("auth-method", _parse_http_method, "GET"),
        path=path,
        headers=tuple(headers.items()),
        response_headers=take.parse_strictly("auth-response-headers", _parse_header_names, ()),
        signin=_signin_url_with_return(
            take("auth-signin", input_validation.validate_redirect_target, ""), parameter
        ),
    )


def _resolve_auth_server(
    url: str, namespace: str, host: str, cluster: IngressClusterView
) -> tuple[str, str, RoutingAction]:
    """Split an `auth-url` into its authority, its path, and the action that reaches the server.

    Raises `ValueError` if a variable would let a request choose the server.
    """
    found = re.fullmatch(r"(https?)://((?:\$\{(?:http_)?host\}|[^/?#$@])+)([^#]*)(#.*)?", url)
    if found is None or not re.match(r"[/?]|$|\$\{request_uri\}", found[3]):
        raise ValueError("it needs a scheme and a host without variables other than $host")
    if "$" in found[2] and host[:1] in ("", "*"):
        raise ValueError("$host needs rules with a host that is not a wildcard")
    authority = nginx_variables.VARIABLE.sub(lambda _: host, found[2])
    tls = found[1] == "https"
    parts = urlsplit(f"//{authority}")
    name = parts.hostname or ""
    port = parts.port or (HTTPS if tls else HTTP)
    to = cluster.resolve_host_backend(namespace, name, port).apply_to_action(RoutingAction(tls=tls))
    return authority, found[3] if found[3][:1] in ("/", "$") else f"/{found[3]}", to


def _verification(
    server: RoutingAction, meta: ObjectMeta, cluster: IngressClusterView
) -> BackendTls | None:
    """Return how an auth server's certificate is verified; None for a Service without `CA_SECRET`.

    A host that posed as a server outside the cluster would get the cookies, and decide the logins.
    """
    secret = meta.annotations.get(CA_SECRET, "").strip()
    if not server.tls or not (server.outside or secret):
        return None
    name = server.outside[0] if server.outside else server.server_name
    if external_hosts.is_ip_address(name):
        raise ValueError("https needs a host name, by which the server's certificate is verified")
    if not secret:
        return BackendTls(name, "")
    return BackendTls(
        name, cluster.read_secret(meta.namespace, secret, secret_parsing.parse_ca_secret)
    )


def _parse_auth_snippet(text: str) -> dict[str, str]:
    """Parse an `auth-snippet` into request headers; only `proxy_set_header` is accepted.

    That is what the manuals of authentication servers put there.
    """
    if len(text) > _MAX_SNIPPET:
        raise ValueError(f"it has more than {_MAX_SNIPPET} characters")
    code = re.sub(r"(?m)^[^\S\n]*#.*", "", text)
    if _SET_HEADER.sub("", code).strip():
        raise ValueError("only proxy_set_header is supported")
    return {
        input_validation.validate_changeable_header(
            name.lower()
        ): nginx_variables.normalize_variables(
            value and input_validation.validate_single_line(value)
        )
        for name, _, value in _SET_HEADER.findall(code)
    }


def _parse_http_method(text: str) -> str:
    return choice_parser("get", "head", "post", "put", "patch", "delete", "options")(text).upper()


def _parse_header_names(text: str) -> tuple[str, ...]:
    listed = input_validation.require_match(
        text, r"[\s\S]{1,1000}", "a list of at most 1,000 characters"
    )
    return tuple(
        input_validation.validate_changeable_header(each.lower())
        for each in input_validation.split_list(listed)
    )


def _signin_url_with_return(signin: str, parameter: str) -> str:
    """Add the original URL to the sign-in URL as a query parameter, as ingress-nginx does."""
    query = signin.partition("?")[2]
    if not signin or parameter in parse_qs(query):
        return signin
    back = "${scheme}://${http_host}${escaped_request_uri}"
    return f"{signin.removesuffix('?')}{'&' if query else '?'}{parameter}={back}"
