"""Packs of a restic repository, built as restic's `doc/design.rst` describes them."""

import hashlib
import struct
from typing import Final

import msgspec

from wherry.addons.backup.relay.repo_format import MasterKey

KEY: Final = msgspec.convert(
    {"mac": {"k": b"k" * 16, "r": b"r" * 16}, "encrypt": b"e" * 32}, MasterKey
)
DATA: Final = 0
TREE: Final = 1


def seal(plain: bytes) -> bytes:
    """Encrypt and sign `plain`, which adds 32 bytes."""
    return KEY.write_file(msgspec.Raw(plain), b"n" * 16, compress=False)


def pack_with(header: bytes, body: bytes = b"blob") -> bytes:
    sealed = seal(header)
    return body + sealed + len(sealed).to_bytes(4, "little")


def pack_of(*blobs: tuple[int, bytes]) -> bytes:
    """Return a pack of uncompressed blobs, each given by its type and content."""
    header = b"".join(
        struct.pack("<BI32s", kind, len(seal(plain)), hashlib.sha256(plain).digest())
        for kind, plain in blobs
    )
    return pack_with(header, b"".join(seal(plain) for _, plain in blobs))
