"""Finds and rewrites values that are not encrypted as the EncryptionConfiguration asks.

The search covers the store's current values, and its log and snapshot files.

Objects are rewritten through an API server and never directly. So the store gets no value that the
running servers cannot read, and a server that has not been restarted with the new file is noticed.
"""

import re
from collections import Counter
from collections.abc import AsyncIterator
from mmap import mmap
from typing import Final

import orjson
from msgspec.structs import replace

from wherry.api.errors import ConfigError, StatusError
from wherry.api.kinds import Kind
from wherry.apiserver.cache.entry_codec import HEAD
from wherry.apiserver.encryption.config import REGISTRY, EncryptionPolicy, resource_of_store_key
from wherry.apiserver.encryption.providers import ENCRYPTED, describe_prefix, encryption_prefix
from wherry.apiserver.encryption.store import COMPRESSED, decode
from wherry.client.api import Api
from wherry.store.kv import KeyValue, Range, RangeResult, Store, prefix_end
from wherry.store.paging import iter_pages

_BEFORE_VALUE: Final = re.compile(rb"(?:\xa5value)?(?:\xc4.|\xc5..|\xc6....)", re.DOTALL)
"""What msgpack puts between a key and its value: the field's name in a snapshot, and a length."""


def _needs_reencryption(encryption: EncryptionPolicy, key: bytes, value: bytes) -> bool:
    is_object = value.startswith((HEAD, ENCRYPTED, COMPRESSED))
    return is_object and encryption_prefix(value) != encryption.write_prefix(key)


async def stale_values(store: Store, encryption: EncryptionPolicy) -> AsyncIterator[KeyValue]:
    """Yield the stored objects that are not encrypted with the configuration's first provider."""

    async def read_latest_page(request: Range) -> RangeResult:
        """Read each page at the current revision: a rewrite may outlast a compaction."""
        return await store.range(replace(request, revision=0))

    async for page in iter_pages(read_latest_page, REGISTRY, prefix_end(REGISTRY)):
        for kv in page.kvs:
            if _needs_reencryption(encryption, kv.key, kv.value):
                yield kv


async def reencrypt_stale_objects(store: Store, api: Api, encryption: EncryptionPolicy) -> int:
    """Re-encrypt each stale object by an empty patch through `api`; return their number.

    An object is stale if it is not stored with the configuration's first provider.

    Raises:
        ConfigError: the API server refuses the patch, or encrypts with another provider.
    """
    count = 0
    async for kv in stale_values(store, encryption):
        key = kv.key.decode(errors="replace")
        resource = resource_of_store_key(kv.key)
        if resource is None:
            continue
        obj = orjson.loads(decode(encryption, kv).value)
        name = obj["metadata"]["name"]
        namespace = obj["metadata"].get("namespace", "")
        version = obj["apiVersion"].rpartition("/")[2]
        kind = Kind(resource[0], version, obj["kind"], resource[1], bool(namespace))
        try:
            await api.patch(kind, name, b"{}", namespace)
            why = "restart every API server with this --encryption-provider-config"
        except StatusError as error:  # no matter if the object was deleted meanwhile
            why = f"the API server refuses an empty patch in version {version}: {error}"
        for now in (await store.range(Range(kv.key))).kvs:
            if _needs_reencryption(encryption, now.key, now.value):
                raise ConfigError(
                    f"{key} is still stored {describe_prefix(encryption_prefix(now.value))}: {why}"
                )
        count += 1
    return count


def count_stale_in_file(data: bytes | mmap, encryption: EncryptionPolicy) -> Counter[bytes]:
    """Count the values in a store's log segment or snapshot that need re-encryption.

    The counts are by provider prefix. The bytes are searched and not replayed, which also finds
    truncated entries and values in unfinished or damaged files.
    """
    found = Counter[bytes]()
    at = 2
    while (at := data.find(REGISTRY, at + 1)) >= 0:
        length = data[at - 1] + (0 if data[at - 2] == 0xC4 else data[at - 2] << 8)  # bin 8, bin 16
        if between := _BEFORE_VALUE.match(data, at + length):
            value = data[between.end() : between.end() + 256]
            if _needs_reencryption(encryption, data[at : at + length], value):
                found[encryption_prefix(value)] += 1
    return found
