"""CEL functions for URLs, which must be absolute or an absolute path, as in Go. Pure.

Kubernetes checks a text with Go's `ParseRequestURI`, to which `#` is an ordinary character, and
then splits it with `Parse`.
"""

import re
from ipaddress import IPv6Address
from typing import Final, NamedTuple
from urllib.parse import parse_qs, quote, unquote, unquote_to_bytes

from wherry.kinds.cel.library.function_overload import Table, parser_to_predicate

_PARTS: Final = re.compile(r"(?:([a-zA-Z][-+.a-zA-Z0-9]*):)?([^?]*)\??(.*)")
_AUTHORITY: Final = re.compile(
    r"""(?: (?P<user>[-\w.:~!$&'()*+,;=%@]*) @ )?
    (?P<host> (?P<name> \[[\w:.%]+\] | (?: [^\ %\#@:\[\\^`{|}] | %25 | %[89a-fA-F] )* )
        (?: :(?P<port>[0-9]*) )? )""",
    re.VERBOSE | re.ASCII,
)
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")
_BAD_ESCAPE: Final = re.compile("%(?![0-9a-fA-F]{2})")


class _URLParts(NamedTuple):
    scheme: str
    user: str
    host: str
    name: str
    port: str
    path: str
    query: str
    fragment: str


def _parse_error(text: str) -> ValueError:
    return ValueError(f'URL parse error during conversion from string: "{text}"')


def _split_url(text: str, *, as_request: bool = True) -> _URLParts:
    scheme, path, query = _PARTS.findall(text)[0]
    is_absolute = path.startswith("/")
    if _CONTROL.search(text) or not (scheme or is_absolute or text == "*"):
        raise _parse_error(text)
    if is_absolute and _BAD_ESCAPE.search(path):
        raise _parse_error(text)
    authority = ""
    if path.startswith("//") and (scheme or not (as_request or path.startswith("///"))):
        authority = path[2:].partition("/")[0]
        path = path[2 + len(authority) :]
    found = _AUTHORITY.fullmatch(authority)
    if found is None:
        raise _parse_error(text)
    user, host, name, port = map(unquote, found.groups(""))
    if name.startswith("[") and not parser_to_predicate(IPv6Address)(name[1:-1]):
        raise _parse_error(text)
    return _URLParts(scheme.lower(), user, host, name, port, path, query, "")


def _parse_url(text: str) -> _URLParts:
    _split_url(text)
    rest, _, fragment = text.partition("#")
    if _BAD_ESCAPE.search(fragment):
        raise _parse_error(text)
    return _split_url(rest, as_request=False)._replace(fragment=fragment)


def _escaped_path(url: _URLParts) -> str:
    """Return the path as it was written if that is a valid encoding, else encoded anew."""
    if url.scheme and not url.path.startswith("/"):
        return ""
    if quote(url.path, safe="/%!$&'()*+,;=:@[]") == url.path:
        return url.path
    return quote(unquote_to_bytes(url.path), safe="/$&+,;=:@")


def _parse_query(url: _URLParts) -> dict[str, list[str]]:
    pairs = (each for each in url.query.split("&") if not (";" in each or _BAD_ESCAPE.search(each)))
    return parse_qs("&".join(pairs), keep_blank_values=True)


is_url: Final = parser_to_predicate(_split_url)
TABLE: Final[Table] = {
    "url(string) URL": _parse_url,
    "isURL(string) bool": is_url,
    "<URL>.getScheme() string": lambda url: url.scheme,
    "<URL>.getHost() string": lambda url: url.host,
    "<URL>.getHostname() string": lambda url: url.name.strip("[]"),
    "<URL>.getPort() string": lambda url: url.port,
    "<URL>.getEscapedPath() string": _escaped_path,
    "<URL>.getQuery() {[string]}": _parse_query,
}
