"""Parses ingress-nginx's `auth-*` annotations: basic auth and external authentication. Pure."""

import re
from typing import Final
from urllib.parse import parse_qs, urlsplit

from wherry.addons.ingress import secret, syntax, variables
from wherry.addons.ingress.cluster import Cluster
from wherry.addons.ingress.reader import Reader, one_of
from wherry.addons.ingress.table import HTTP, HTTPS, Action, BasicAuth, ForwardAuth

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


def basic_auth(take: Reader, namespace: str, cluster: Cluster) -> BasicAuth | None:
    """Parse `auth-type: basic` with `auth-secret` and `auth-realm`; None if it is not set.

    Raises:
        ValueError: an annotation or the Secret is invalid, so the Ingress must not be served.
    """
    if not take.guard("auth-type", one_of("basic"), "", needed=True):
        return None
    take.guard("auth-secret-type", one_of("auth-file"), "")
    name = take.guard("auth-secret", str, "").removeprefix(f"{namespace}/")
    realm = take("auth-realm", syntax.line, "Authentication Required")
    quoted = re.sub(r'["\\]', r"\\\g<0>", realm)
    return BasicAuth(quoted, cluster.secret(namespace, name, secret.users))


def forward_auth(take: Reader, namespace: str, host: str, cluster: Cluster) -> ForwardAuth | None:
    """Parse `auth-url` and its related annotations for `host`; None if it is not set.

    Raises:
        ValueError: an annotation is invalid, so the Ingress must not be served.
    """

    def resolve(text: str) -> tuple[str, str, Action]:
        return _server(syntax.url(text), namespace, host, cluster)

    server = take.guard("auth-url", resolve, None, needed=True)
    if server is None:
        return None
    authority, path, to = server
    returning = take("auth-request-redirect", syntax.target, "${request_uri}")
    headers = _HEADERS | {"x-auth-request-redirect": returning}
    headers |= take.guard("auth-snippet", _snippet, dict[str, str]())
    parameter = take("auth-signin-redirect-param", syntax.name, "rd")
    return ForwardAuth(
        to=to,
        host=headers.pop("host", authority),
        method=take("auth-method", _method, "GET"),
        path=path,
        headers=tuple(headers.items()),
        response_headers=take.guard("auth-response-headers", _names, ()),
        signin=_returning(take("auth-signin", syntax.target, ""), parameter),
    )


def _server(url: str, namespace: str, host: str, cluster: Cluster) -> tuple[str, str, Action]:
    """Split an `auth-url` into its authority, its path, and the action that reaches the server.

    Raises `ValueError` if a variable would let a request choose the server.
    """
    found = re.fullmatch(r"(https?)://((?:\$\{(?:http_)?host\}|[^/?#$@])+)([^#]*)(#.*)?", url)
    if found is None or not re.match(r"[/?]|$|\$\{request_uri\}", found[3]):
        raise ValueError("it needs a scheme and a host without variables other than $host")
    if "$" in found[2] and host[:1] in ("", "*"):
        raise ValueError("$host needs rules with a host that is not a wildcard")
    authority, tls = variables.VARIABLE.sub(lambda _: host, found[2]), found[1] == "https"
    parts = urlsplit(f"//{authority}")
    name, port = parts.hostname or "", parts.port or (HTTPS if tls else HTTP)
    to = cluster.named_backend(namespace, name, port).into(Action(tls=tls))
    return authority, found[3] if found[3][:1] in ("/", "$") else f"/{found[3]}", to


def _snippet(text: str) -> dict[str, str]:
    """Parse an `auth-snippet` into request headers; only `proxy_set_header` is accepted.

    That is what the manuals of authentication servers put there.
    """
    if len(text) > _MAX_SNIPPET:
        raise ValueError(f"it has more than {_MAX_SNIPPET} characters")
    code = re.sub(r"(?m)^[^\S\n]*#.*", "", text)
    if _SET_HEADER.sub("", code).strip():
        raise ValueError("only proxy_set_header is supported")
    return {
        syntax.header_to_change(name.lower()): variables.template(value and syntax.line(value))
        for name, _, value in _SET_HEADER.findall(code)
    }


def _method(text: str) -> str:
    return one_of("get", "head", "post", "put", "patch", "delete", "options")(text).upper()


def _names(text: str) -> tuple[str, ...]:
    listed = syntax.checked(text, r"[\s\S]{1,1000}", "a list of at most 1,000 characters")
    return tuple(syntax.header_to_change(each.lower()) for each in syntax.items(listed))


def _returning(signin: str, parameter: str) -> str:
    """Add the original URL to the sign-in URL as a query parameter, as ingress-nginx does."""
    query = signin.partition("?")[2]
    if not signin or parameter in parse_qs(query):
        return signin
    back = "${scheme}://${http_host}${escaped_request_uri}"
    return f"{signin.removesuffix('?')}{'&' if query else '?'}{parameter}={back}"
