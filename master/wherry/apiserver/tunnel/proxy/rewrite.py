"""Rewrites the paths and headers of proxied requests and their responses. Pure.

Sources: apimachinery `util/proxy` (`UpgradeAwareHandler`, `Transport`) and Go's
`httputil.ReverseProxy`, whose rules for headers are those of RFC 9110, 7.6.1.
"""

import posixpath
import re
from collections.abc import Iterable, Sequence
from urllib.parse import quote, unquote, unquote_to_bytes, urlsplit, urlunsplit

from wherry.api.dialing import NODE_HEADER
from wherry.api.errors import InternalError
from wherry.apiserver.access.gate import PROTOCOL_TOKEN
from wherry.http.message import Request

Lines = Sequence[tuple[str, str]]

_HOP_BY_HOP = frozenset(
    {
        "connection",
        "proxy-connection",
        "keep-alive",
        "proxy-authenticate",
        "proxy-authorization",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
    }
)
_OURS = frozenset({"authorization", "content-length", "expect", "host", NODE_HEADER})
"""Headers that are not forwarded: credentials, and those that are set anew."""
_FORWARDED = ("x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-forwarded-uri")
_IMPERSONATE = "impersonate-"
_PROTOCOLS = "sec-websocket-protocol"
_ANSWERED_ANEW = frozenset(
    {
        "content-length",
        "date",
        "access-control-allow-credentials",
        "access-control-allow-headers",
        "access-control-allow-methods",
        "access-control-allow-origin",
    }
)
"""Not for the client: the server frames and dates each answer, and CORS is its own to grant."""
_PATH_SAFE = "/$&+,:;=@-_.~"
"""What Go's `URL.EscapedPath` leaves as it is."""
_WITH_BODY = ("POST", "PUT", "PATCH")
_LENGTH = re.compile(r"[0-9]{1,18}")


def split_path(path: str, *, namespaced: bool) -> tuple[str, str]:
    """Split a URL path after its segment `proxy`; the second part is "" or begins with "/".

    Neither part is decoded.
    """
    count = 7 if namespaced else 5
    parts = path.lstrip("/").split("/", count)
    rest = f"/{parts[count]}" if len(parts) > count else ""
    return "/" + "/".join(parts[:count]), rest


def backend_path(rest: str) -> str:
    """Return the normalised path for the backend: re-escaped, without dots and double slashes.

    `%2F`, which Python's client sends for `/`, is treated as a slash. An empty `rest` gives "".
    """
    if not rest:
        return ""
    decoded = unquote_to_bytes(rest)
    clean = posixpath.normpath(b"/" + decoded.lstrip(b"/"))
    if decoded.endswith(b"/") and not clean.endswith(b"/"):
        clean += b"/"
    return quote(clean, safe=_PATH_SAFE)


def forwarded_headers(request: Request, uri: str) -> list[tuple[str, str]]:
    """Return the headers with which to forward `request` to a backend (`request_headers`)."""
    return request_headers(
        request.header_lines,
        method=request.method,
        body_bytes=len(request.body),
        client=request.peer.address,
        uri=uri,
        upgrade=request.headers.get("upgrade", "") if request.upgrade else "",
    )


def request_headers(
    lines: Lines, *, method: str, body_bytes: int, client: str, uri: str, upgrade: str = ""
) -> list[tuple[str, str]]:
    """Return a proxied request's headers: no credentials or hop-by-hop ones, plus X-Forwarded-*.

    Args:
        lines: The client's headers, with names in lower case.
        method: The HTTP method.
        body_bytes: The length of the request's body.
        client: The client's IP address.
        uri: The path as the client sees it, for X-Forwarded-Uri.
        upgrade: The protocol to switch to, "" for none.
    """
    given = dict(reversed(lines))
    dropped = _HOP_BY_HOP | _OURS | {*_FORWARDED} | _connection_header_names(lines)
    host = given.get("host", "")
    headers = [("Host", host)]
    headers += [
        (name, value if name != _PROTOCOLS else _without_token(value))
        for name, value in lines
        if name not in dropped and not name.startswith(_IMPERSONATE)
        if name != _PROTOCOLS or _without_token(value)
    ]
    if body_bytes or method in _WITH_BODY:
        headers.append(("Content-Length", str(body_bytes)))
    before = [value for name, value in lines if name == "x-forwarded-for"]
    headers += [
        ("X-Forwarded-For", ", ".join([*before, client])),
        ("X-Forwarded-Host", host),
        ("X-Forwarded-Proto", "https"),
        ("X-Forwarded-Uri", uri),
    ]
    if upgrade:
        return [*headers, ("Connection", "Upgrade"), ("Upgrade", upgrade)]
    return [*headers, ("Connection", "close")]


def _without_token(protocols: str) -> str:
    """Return a Sec-WebSocket-Protocol value without the subprotocol that holds a bearer token."""
    words = [word.strip() for word in protocols.split(",")]
    return ", ".join(word for word in words if word and not word.startswith(PROTOCOL_TOKEN))


def _connection_header_names(lines: Iterable[tuple[str, str]]) -> set[str]:
    """Return the lower-case header names that the Connection header marks as hop-by-hop."""
    return {
        word.strip().lower()
        for name, value in lines
        if name.lower() == "connection"
        for word in value.split(",")
    }


def response_headers(lines: Lines) -> list[tuple[str, str]]:
    """Return a backend's response headers without hop-by-hop, CORS, Date and Content-Length."""
    dropped = _HOP_BY_HOP | _ANSWERED_ANEW | _connection_header_names(lines)
    return [(name, value) for name, value in lines if name.lower() not in dropped]


def body_length(lines: Lines) -> int | None:
    """Return a response's Content-Length; None if it is absent, invalid or the body is chunked."""
    given: dict[str, set[str]] = {}
    for name, value in lines:
        given.setdefault(name.lower(), set()).update(value.split(","))
    told = {value.strip() for value in given.get("content-length", ())}
    if "transfer-encoding" in given or len(told) != 1:
        return None
    (text,) = told
    return int(text) if _LENGTH.fullmatch(text) else None


def rewrite_url(url: str, prefix: str, hosts: Sequence[str]) -> str:
    """Rewrite a URL in a backend's response so that it leads through the proxy again.

    A relative URL, or one of another host, is left alone.

    Args:
        url: The URL as the backend sent it.
        prefix: The path up to and including `proxy`, as the client sent it.
        hosts: The names (`host:port`) by which the backend may refer to itself: its own address,
            and the client's Host header.

    Raises:
        InternalError: `url` cannot be parsed.
    """
    try:
        parts = urlsplit(url)
    except ValueError as error:
        raise InternalError(f"error trying to parse Location header: {error}") from error
    if (parts.netloc and parts.netloc not in hosts) or not parts.path.startswith("/"):
        return url
    path = parts.path
    if not f"{unquote(path)}/".startswith(f"{unquote(prefix)}/"):
        path = prefix + path
    return urlunsplit(("", "", path, parts.query, parts.fragment))


def rewrite_link(url: str, prefix: str, hosts: Sequence[str]) -> str:
    """Rewrite a link in a page to lead through the proxy; an invalid URL stays as it is."""
    try:
        return rewrite_url(url, prefix, hosts)
    except InternalError:
        return url
