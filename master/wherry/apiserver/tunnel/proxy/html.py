"""Rewrites URLs in proxied HTML, so that links lead through the proxy again. Pure.

A page at `/` may say `href="/style.css"`. Only values of attributes that hold URLs change, in tags
as they arrive; everything else passes byte for byte, comments, scripts and styles included. A tag
longer than `_MAX_TAG` is not changed, so that no page, however it is made, costs more than a few
looks at each byte.

Source of the attributes: apimachinery `util/proxy`'s `atomsToAttrs`. Upstream parses and writes
every tag anew; here the text is only searched.
"""

import re
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

from wherry.api.errors import BadGatewayError

_URLS: Mapping[bytes, Sequence[bytes]] = {
    b"a": (b"href",),
    b"applet": (b"codebase",),
    b"area": (b"href",),
    b"audio": (b"src",),
    b"base": (b"href",),
    b"blockquote": (b"cite",),
    b"body": (b"background",),
    b"button": (b"formaction",),
    b"command": (b"icon",),
    b"del": (b"cite",),
    b"embed": (b"src",),
    b"form": (b"action",),
    b"frame": (b"longdesc", b"src"),
    b"head": (b"profile",),
    b"html": (b"manifest",),
    b"iframe": (b"longdesc", b"src"),
    b"img": (b"longdesc", b"src", b"usemap"),
    b"input": (b"src", b"usemap", b"formaction"),
    b"ins": (b"cite",),
    b"link": (b"href",),
    b"object": (b"classid", b"codebase", b"data", b"usemap"),
    b"q": (b"cite",),
    b"script": (b"src",),
    b"source": (b"src",),
    b"video": (b"poster", b"src"),
}
_ATTRIBUTE = re.compile(
    rb"""(?<![^\s"'>/=])([^\s"'>/=]++)(\s*+=\s*+)("[^"]*+"|'[^']*+'|[^\s"'>]++)"""
)
_TAG = re.compile(rb"""<([A-Za-z][A-Za-z0-9]*+)(?=[\s/>])(?>[^>"']|"[^"]*+"|'[^']*+')*+>""")
_OTHER = re.compile(rb"<(?![A-Za-z])|<[A-Za-z][A-Za-z0-9]*+(?=[^A-Za-z0-9\s/>])")
"""Matches a `<` that cannot begin a tag of interest, whatever follows it."""
_BEGUN = re.compile(rb"<(?=[A-Za-z!]|\Z)")
_COMMENT = b"<!--"
_END_OF_COMMENT = re.compile(rb"-->")
_END_OF = {
    name: re.compile(rb"(?i)</%b[\s/>]" % name)
    for name in (b"script", b"style", b"textarea", b"title")
}
"""The closing tags of the HTML elements whose content is plain text."""
_LONGEST_END = len("</textarea>")
_MAX_TAG = 8 * 1024
_INFLATED = 256 * 1024
_ENCODINGS = ("", "identity", "gzip")


def is_rewritable_html(status: int, headers: Sequence[tuple[str, str]]) -> bool:
    """Tell whether a proxied response is a complete HTML page, plain or gzipped, to rewrite."""
    given = {name.lower(): value.lower() for name, value in headers}
    media = given.get("content-type", "").partition(";")[0].strip()
    return (
        media == "text/html"
        and status != 206
        and "location" not in given
        and given.get("content-encoding", "") in _ENCODINGS
    )


class HtmlUrlRewriter:
    """Rewrites the URLs of one HTML page as its body streams through; the output is not gzipped."""

    def __init__(self, rewrite: Callable[[str], str], *, gzipped: bool = False) -> None:
        """Set up with `rewrite`, which maps each URL in the page to its replacement."""
        self._rewrite = rewrite
        self._inflate = zlib.decompressobj(31) if gzipped else None
        self._held = b""
        self._until: re.Pattern[bytes] | None = None

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Take the next piece of the page's body, and yield the rewritten bytes.

        An incomplete tag at the end is held back until more data comes.

        Raises:
            BadGatewayError: the body is declared as gzip, and cannot be decompressed.
        """
        if self._inflate is None:
            yield self._rewrite_chunk(data)
            return
        try:
            while data:
                yield self._rewrite_chunk(self._inflate.decompress(data, _INFLATED))
                data = self._inflate.unconsumed_tail
        except zlib.error as error:
            raise BadGatewayError(f"the answer cannot be read: {error}") from error

    def flush_remainder(self) -> bytes:
        """Return the rest of the page, which was held back as a possible start of a tag."""
        return self._rewrite_chunk(b"", final=True)

    def _rewrite_chunk(self, data: bytes, *, final: bool = False) -> bytes:
        text = self._held + data
        at = 0
        out: list[bytes] = []

        def copy_until(to: int) -> None:
            nonlocal at
            out.append(text[at:to])
            at = to

        while at < len(text):
            if self._until is not None:
                end = self._until.search(text, at)
                if end is None:
                    copy_until(len(text) if final else max(at, len(text) - _LONGEST_END + 1))
                    break
                copy_until(end.start())
                self._until = None
            begun = _BEGUN.search(text, at)
            copy_until(begun.start() if begun else len(text))
            if begun is None or (len(text) - at < len(_COMMENT) and not final):
                break
            tag = _TAG.match(text, at, at + _MAX_TAG)
            if text.startswith(_COMMENT, at):
                self._until = _END_OF_COMMENT
            elif tag is not None:
                out.append(self._rewrite_tag(tag))
                at = tag.end()
                self._until = _END_OF.get(tag[1].lower())
            elif _OTHER.match(text, at):
                copy_until(at + 1)
            elif final or len(text) - at >= _MAX_TAG:
                copy_until(min(at + _MAX_TAG, len(text)))
            else:
                break
        self._held = text[at:]
        return b"".join(out)

    def _rewrite_tag(self, tag: re.Match[bytes]) -> bytes:
        names = _URLS.get(tag[1].lower())
        return (
            tag[0]
            if names is None
            else _ATTRIBUTE.sub(partial(self._rewrite_attribute, names), tag[0])
        )

    def _rewrite_attribute(self, names: Sequence[bytes], found: re.Match[bytes]) -> bytes:
        if found[1].lower() not in names:
            return found[0]
        value = found[3]
        quote = value[:1] if value[:1] in (b'"', b"'") else b""
        url = value[1:-1] if quote else value
        other = self._rewrite(url.decode("latin-1")).encode("latin-1")
        return found[1] + found[2] + quote + other + quote
