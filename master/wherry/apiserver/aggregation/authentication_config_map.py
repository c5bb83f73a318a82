"""Publishes this API server's CAs and header names in `extension-apiserver-authentication`."""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

import orjson

from wherry.api import kinds
from wherry.api.clock import Clock
from wherry.api.errors import NotFoundError, StatusError
from wherry.apiserver.aggregation.front_proxy import CONFIG_MAP, merge_config_map_entries
from wherry.apiserver.registry.local_api import LocalApi
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.tunnel.webhook_https_client import API_SERVER
from wherry.apiserver.verbs import OWN_MANAGER
from wherry.client.api import Api
from wherry.client.backoff import Backoff

log = logging.getLogger(__name__)
_NAMESPACE: Final = "kube-system"
_FIRST_S: Final = 0.1
_AGAIN_S: Final = 10.0


async def sync_authentication_config_map(
    registry: Registry, own: Mapping[str, str], clock: Clock
) -> None:
    """Keep the authentication ConfigMap current; retry quickly until the first success."""
    api = LocalApi(registry, API_SERVER, OWN_MANAGER)
    published = False
    backoff = Backoff(None, first_s=_FIRST_S, most_s=_AGAIN_S)
    while True:
        pause_s = _AGAIN_S if published else backoff.next_s()
        await asyncio.sleep(pause_s)
        try:
            await _update_config_map(api, own, clock.now())
            published = True
        except StatusError as error:
            level = logging.WARNING if pause_s == _AGAIN_S else logging.DEBUG
            log.log(level, "cannot write ConfigMap %s: %s", CONFIG_MAP, error)


async def _update_config_map(api: Api, own: Mapping[str, str], now_s: float) -> None:
    try:
        old = orjson.loads(await api.get(kinds.CONFIG_MAP, CONFIG_MAP, _NAMESPACE))
    except NotFoundError:
        new = {"metadata": {"name": CONFIG_MAP}, "data": merge_config_map_entries({}, own, now_s)}
        await api.create(kinds.CONFIG_MAP, orjson.dumps(new), _NAMESPACE)
        return
    new = {**old, "data": merge_config_map_entries(old.get("data", {}), own, now_s)}
    if new != old:
        await api.update(kinds.CONFIG_MAP, CONFIG_MAP, orjson.dumps(new), _NAMESPACE)
