"""Runs the tracking of field managers, with the calls of a conversion webhook that it needs."""

from collections.abc import Callable
from functools import partial
from typing import TypeVar

from wherry.api.errors import InternalError
from wherry.apiserver.apply.custom_versions import ConversionNeededError, CustomVersions
from wherry.apiserver.cpu_offload import offload_if_long
from wherry.apiserver.registry.custom.conversion import CustomResourceConverter
from wherry.apiserver.verbs import ApiRequest

T = TypeVar("T")


async def track_fields(
    converter: CustomResourceConverter,
    request: ApiRequest,
    track: Callable[[CustomVersions | None], T],
    *,
    long: bool,
) -> T:
    """Return the result of `track`, which is repeated after each conversion that it asks for.

    A server-side apply fails with the webhook, because it removes fields by their owners. Any other
    write goes on without it, so that objects can be edited while their operator is down.
    """
    custom = request.resource.custom
    if custom is None:
        return await offload_if_long(partial(track, None), long=long)
    versions = CustomVersions(custom)
    while True:
        try:
            return await offload_if_long(partial(track, versions), long=long)
        except ConversionNeededError as error:
            needed = error
        try:
            [converted] = await converter.call_webhook(
                custom.webhook or {}, [needed.object], needed.api_version
            )
        except InternalError:
            if request.applies:
                raise
            versions.ignore_webhook()
        else:
            versions.record_answer(needed, converted)
