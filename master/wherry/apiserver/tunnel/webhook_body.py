"""Turns the body of a webhook's answer into JSON, as leniently as client-go reads it. Pure.

With `failurePolicy: Ignore`, an answer that cannot be read admits the object. So each answer that
kube-apiserver understands must be understood here. Like kube-apiserver, this ignores Content-Type.
"""

import gzip
import io
import zlib
from collections.abc import Sequence
from typing import Final

import msgspec

from wherry.api import yaml_text
from wherry.api.errors import BadGatewayError, UnavailableError, UnreadableError
from wherry.apiserver.bodies.unicode import repair_json_unicode

_MAX_YAML_BYTES: Final = 3 << 20
"""As for a request's body: YAML is slow to parse."""


def decompress(body: bytes, headers: Sequence[tuple[str, str]], most_bytes: int) -> bytes:
    """Undo `Content-Encoding: gzip`, which some servers use unasked because Go always asks.

    Raises:
        BadGatewayError: the data is damaged, or expands to more than `most_bytes`.
    """
    is_labelled = any((k.lower(), v.lower()) == ("content-encoding", "gzip") for k, v in headers)
    if not (is_labelled and body.startswith(b"\x1f\x8b")):
        return body
    try:
        plain = gzip.GzipFile(fileobj=io.BytesIO(body)).read(most_bytes + 1)
    except (OSError, EOFError, zlib.error) as error:
        raise BadGatewayError(f"gzip: {error}") from error
    if len(plain) > most_bytes:
        raise BadGatewayError(f"the answer is longer than {most_bytes} bytes")
    return plain


def to_json(body: bytes) -> bytes:
    """Return JSON with valid Unicode. What does not begin with a brace is read as YAML.

    That includes JSON behind a byte order mark. An unreadable body is returned for the caller's
    decoder to refuse.

    Raises:
        UnavailableError: the body is too long for YAML.
    """
    if body.lstrip().startswith(b"{"):
        return repair_json_unicode(body)
    if len(body) > _MAX_YAML_BYTES:
        raise UnavailableError(f"the answer is not JSON, and longer than {_MAX_YAML_BYTES} bytes")
    try:
        documents = yaml_text.decode_all(body)
    except UnreadableError:
        return body
    return msgspec.json.encode(documents[0].value) if documents else body
