"""The token of `wherry cluster link`. Pure.

It is no credential of the API server. It holds a WireGuard key that is good for one thing: to tell
the inviting cluster's gateway the public key of the cluster that accepts.
"""

import base64
import zlib
from typing import Annotated, Final

import msgspec

from wherry.api.errors import ConfigError
from wherry.api.objects.cluster_link import HostPort, Key, LinkId

MOST_ENDPOINTS: Final = 8
_PREFIX: Final = "wherry-link-1."


class Token(msgspec.Struct, frozen=True, array_like=True):
    """An invitation to link: `public_key` is the inviting cluster's; `expires` is in epoch seconds."""

    id: LinkId
    public_key: Key
    private_key: Key
    endpoints: Annotated[
        tuple[HostPort, ...], msgspec.Meta(min_length=1, max_length=MOST_ENDPOINTS)
    ]
    expires: Annotated[int, msgspec.Meta(ge=0, le=1 << 36)]

    @property
    def text(self) -> str:
        """Return one word that a shell leaves alone, with a checksum against damage in copying."""
        data = msgspec.msgpack.encode(self)
        return _PREFIX + base64.urlsafe_b64encode(_checksum(data) + data).decode().rstrip("=")


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4)


def parse(text: str) -> Token:
    """Read a token, also one that a terminal or a mail has broken into lines.

    Raises:
        ConfigError: it is none; the message never repeats it.
    """
    text = "".join(text.split())
    if not text.startswith(_PREFIX):
        raise ConfigError(f"this is no token of 'wherry cluster link', which begin with {_PREFIX}")
    try:
        data = base64.urlsafe_b64decode(text.removeprefix(_PREFIX) + "==")
        if data[:4] == _checksum(data[4:]):
            return msgspec.msgpack.decode(data[4:], type=Token)
    except (ValueError, msgspec.DecodeError):
        pass
    raise ConfigError("the token is damaged or incomplete: copy it again")
