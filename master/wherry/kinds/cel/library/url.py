"""CEL functions for URLs, which must be absolute or an absolute path, as in Go. Pure.

The model is Go's `ParseRequestURI`.
"""

import re
from typing import Final, NamedTuple
from urllib.parse import parse_qs, quote

from wherry.kinds.cel.library.function import Table, succeeds

_URL: Final = re.compile(
    r"""(?: (?P<scheme>[a-zA-Z][-+.a-zA-Z0-9]*): | (?=/) )
    (?: // (?: (?P<user>[-\w.:~!$&'()*+,;=%@]*) @ )?
        (?P<host> (?P<name> \[[\w:.%]+\] | [^\ /?\#@:\[\]\\^`{|}]* ) (?: :(?P<port>[0-9]*) )? )
        (?=[/?\#]|$)
      | (?!//) )
    (?P<path>[^?\#]*) (?: \?(?P<query>[^\#]*) )? (?: \#(?P<fragment>.*) )?""",
    re.VERBOSE | re.ASCII,
)
_WRONG: Final = re.compile(r"[\x00-\x1f\x7f]|^[^?]*%(?![0-9a-fA-F]{2})")


class _URLParts(NamedTuple):
    scheme: str
    user: str
    host: str
    name: str
    port: str
    path: str
    query: str
    fragment: str


def _parse(text: str) -> _URLParts:
    found = None if _WRONG.search(text) else _URL.fullmatch(text)
    if found is None:
        raise ValueError(f'URL parse error during conversion from string: "{text}"')
    return _URLParts(**found.groupdict(""))


def _escaped_path(url: _URLParts) -> str:
    return quote(url.path, safe="/%!$&'()*+,;=:@[]") if url.path.startswith("/") else ""


is_url: Final = succeeds(_parse)
TABLE: Final[Table] = {
    "url(string) URL": _parse,
    "isURL(string) bool": is_url,
    "<URL>.getScheme() string": lambda url: url.scheme.lower(),
    "<URL>.getHost() string": lambda url: url.host,
    "<URL>.getHostname() string": lambda url: url.name.strip("[]"),
    "<URL>.getPort() string": lambda url: url.port,
    "<URL>.getEscapedPath() string": _escaped_path,
    "<URL>.getQuery() {[string]}": lambda url: parse_qs(url.query, keep_blank_values=True),
}
