"""Packs versions of one resource's objects into a block: compressed together, then encrypted.

Consecutive versions of an object differ in a few bytes. Compressing them together costs a fraction
of compressing each against its predecessor, and reading one needs no chain of older ones.
"""

import zlib
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from wherry.apiserver.encryption.config import Encryption

BLOCK_BYTES: Final = 32 << 10
"""A block ends at this size before compression: zlib's window, and what reading one object costs."""
Version = tuple[bytes, bytes]
"""The stored object (empty for a deletion), and its stored author."""
_decode = msgspec.msgpack.Decoder(list[Version]).decode


class DamagedError(Exception):
    """The history's file is damaged for good, and has to be discarded."""


class Block(NamedTuple):
    """A compressed, possibly encrypted group of object versions in the history database.

    `resource` is the objects' key prefix in the store, and `provider` the encryption provider's
    prefix.
    """

    id: int
    resource: str
    provider: str
    data: bytes


def pack(encryption: Encryption, number: int, resource: str, versions: Sequence[Version]) -> Block:
    """Compress object versions into a history block, encrypted as `resource` is in the store."""
    return _sealed(encryption, number, resource, zlib.compress(msgspec.msgpack.encode(versions), 1))


def unpack(encryption: Encryption, block: Block) -> list[Version]:
    """Decrypt and decompress the object versions of a history block, or raise `DamagedError`."""
    try:
        return _decode(zlib.decompress(_opened(encryption, block)))
    except (zlib.error, msgspec.DecodeError) as error:
        raise DamagedError(f"a block of {block.resource}: {error}") from error


def encrypt_again(encryption: Encryption, block: Block) -> Block:
    """Re-encrypt a history block with the current provider, or raise `DamagedError`."""
    return _sealed(encryption, block.id, block.resource, _opened(encryption, block))


def is_stale(encryption: Encryption, resource: str, provider: str) -> bool:
    """Tell whether new history blocks of `resource` use another encryption than `provider`."""
    return provider.encode() != encryption.wanted(resource.encode())


def _sealed(encryption: Encryption, number: int, resource: str, data: bytes) -> Block:
    for provider in encryption.providers(resource.encode())[:1]:
        data = provider.encrypt(resource.encode(), data)
    return Block(number, resource, encryption.wanted(resource.encode()).decode(), data)


def _opened(encryption: Encryption, block: Block) -> bytes:
    if not block.provider:
        return block.data
    resource = block.resource.encode()
    for provider in encryption.providers(resource):
        if provider.prefix.decode() == block.provider:
            try:
                return provider.decrypt(resource, block.data)
            except ValueError as error:
                raise DamagedError(f"a block of {block.resource}: {error}") from error
    raise DamagedError(f"the encryption configuration lacks a key of {block.resource}")
