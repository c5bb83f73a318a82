r"""Replaces invalid UTF-8 and lone surrogates by U+FFFD, as Go's decoders do. Pure.

A Python or JavaScript client that cuts a string inside an emoji sends half a surrogate pair,
`"\ud83d"`; a file saved as Latin-1 has bytes that are not UTF-8. Clean ASCII is returned
after one scan.
"""

import re

_BAD_BYTE = re.compile("[\udc80-\udcff]")
_SURROGATE = re.compile(r"\\u[dD][89a-fA-F]")
_ESCAPES = re.compile(
    r"\\(?:\\|u(?i:d[89ab][0-9a-f]{2})\\u(?i:d[c-f][0-9a-f]{2})|(?P<lone>u(?i:d[89a-f][0-9a-f]{2})))"
)
"""An escaped backslash, which begins no further escape; a surrogate pair; half of one."""


def decode_with_replacement(data: bytes) -> str:
    """Decode UTF-8 with one U+FFFD for each invalid byte, as Go does.

    Python's own `errors="replace"` gives only one for a whole truncated sequence.
    """
    return _BAD_BYTE.sub("\ufffd", data.decode(errors="surrogateescape"))


def repair_json_unicode(data: bytes) -> bytes:
    """Return JSON text with U+FFFD for invalid UTF-8 and lone surrogates; positions are kept."""
    if data.isascii() and b"\\u" not in data:
        return data
    text = decode_with_replacement(data)
    if _SURROGATE.search(text):
        text = _ESCAPES.sub(lambda found: r"\ufffd" if found["lone"] else found[0], text)
    return text.encode()
