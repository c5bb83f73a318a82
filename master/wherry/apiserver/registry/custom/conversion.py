"""Converts custom resources between the versions of their definition.

    read:   stored bytes -> prune and default by their own version -> convert -> prune
    write:  valid object of the request's version -> convert to the storage version -> prune

The result of a read is remembered by the stored bytes, so further lists and watchers neither
decode an unchanged object nor call the webhook for it.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Sequence
from random import Random
from typing import Final

import orjson

from wherry.api import Object
from wherry.api.errors import UnavailableError
from wherry.apiserver import status_errors
from wherry.apiserver.cache.entry_codec import decode, encode, with_revision
from wherry.apiserver.cpu_offload import split_into_batches
from wherry.apiserver.registry.custom import review
from wherry.apiserver.tunnel.webhook_https_client import OutboundClient
from wherry.kinds.custom.version import CustomVersion
from wherry.kinds.schema.type_errors import TypeCheckReport
from wherry.system.name import new_uid

_TIMEOUT_S: Final = 30
_REVIEW_BYTES: Final = 1 << 20
"""A list is converted in parts of this size: webhooks limit the size of requests."""
_STEP_OBJECTS: Final = 200
_REMEMBERED_BYTES: Final = 32 << 20


class CustomResourceConverter:
    """Converts custom resources between the versions of their CustomResourceDefinition.

    Every method raises `InternalError` if the conversion webhook fails.
    """

    def __init__(self, outbound: OutboundClient, rng: Random) -> None:
        self._outbound = outbound
        self._rng = rng
        self._shown: OrderedDict[tuple[CustomVersion, bytes], bytes] = OrderedDict()
        self._bytes = 0

    async def to_served_version(
        self, version: CustomVersion, stored: Sequence[bytes]
    ) -> list[bytes]:
        """Convert stored custom resources, as JSON with resourceVersion, to `version`."""
        shown: list[bytes] = []
        sizes = (len(stored), _REVIEW_BYTES) if version.webhook else (_STEP_OBJECTS,)
        for portion in split_into_batches(stored, *sizes):
            if shown:
                await asyncio.sleep(0)
            shown += await self._convert_batch(version, portion)
        return shown

    async def _convert_batch(self, version: CustomVersion, stored: Sequence[bytes]) -> list[bytes]:
        found = {raw: self._shown.get((version, raw), b"") for raw in stored}
        if missing := [raw for raw, known in found.items() if not known]:
            objects = [_decode_and_default(version, raw) for raw in missing]
            converted = await self.convert(version, objects, version.api_version)
            for raw, obj in zip(missing, converted, strict=True):
                made = with_revision(encode(obj), int(obj["metadata"]["resourceVersion"]))
                found[raw] = raw if made == raw else made  # shared with the watch cache
                self._cache_conversion(version, raw, found[raw])
        return [found[raw] for raw in stored]

    async def to_storage_version(self, version: CustomVersion, value: bytes) -> bytes:
        """Convert the JSON of a custom resource from `version` to the CRD's storage version."""
        if version.api_version == version.storage:
            return value
        [obj] = await self.convert(version, [decode(value)], version.storage)
        return encode(obj)

    async def convert(
        self, version: CustomVersion, objects: Sequence[Object], api_version: str
    ) -> list[Object]:
        """Convert custom resources from any versions of their CRD to `api_version`."""
        others = [obj for obj in objects if obj["apiVersion"] != api_version]
        if others and version.webhook is not None:
            others = await self.call_webhook(version.webhook, others, api_version)
        prune = version.schemas[api_version].prune
        made = (prune(obj, None, TypeCheckReport()) | {"apiVersion": api_version} for obj in others)
        return [obj if obj["apiVersion"] == api_version else next(made) for obj in objects]

    def clear_cache(self) -> None:
        """Clear the cache, which would keep the schemas of former definitions in memory."""
        self._shown.clear()
        self._bytes = 0

    async def call_webhook(
        self, webhook: Object, objects: list[Object], api_version: str
    ) -> list[Object]:
        """Return the webhook's conversion of `objects` to `api_version`, without pruning."""
        asked = review.build_conversion_review(webhook, objects, api_version, new_uid(self._rng))
        who = f"conversion webhook for {objects[0]['apiVersion']}, Kind={objects[0]['kind']}"
        try:
            answer = await self._outbound.post_to_webhook(
                webhook["clientConfig"], orjson.dumps(asked), timeout_s=_TIMEOUT_S
            )
            return review.read_converted_objects(asked, answer)
        except UnavailableError as error:
            raise status_errors.internal_error(f"{who} failed: {error}") from error
        except ValueError as error:
            raise status_errors.internal_error(f"{who} {error}") from error

    def _cache_conversion(self, version: CustomVersion, raw: bytes, shown: bytes) -> None:
        if (version, raw) not in self._shown:
            self._shown[version, raw] = shown
            self._bytes += max(len(raw), len(shown))
        while self._bytes > _REMEMBERED_BYTES:
            (_, raw), shown = self._shown.popitem(last=False)
            self._bytes -= max(len(raw), len(shown))


def _decode_and_default(version: CustomVersion, raw: bytes) -> Object:
    """Decode a stored custom resource, and prune and default it by its own version's schema.

    An object of a version that the CRD no longer has is returned as it is.
    """
    obj = decode(raw)
    if (schema := version.schemas.get(obj["apiVersion"])) is not None:
        obj = schema.apply_defaults(schema.prune(obj, None, TypeCheckReport()))
    return obj
