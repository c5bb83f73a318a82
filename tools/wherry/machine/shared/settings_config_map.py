"""Reads the ConfigMap in which the masters record their shared settings, and the ServiceCIDRs."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import Final, TypeVar, cast

import orjson

from wherry.api.errors import ConfigError, StatusError, UnavailableError
from wherry.api.exchange import EventType, WatchEvent
from wherry.api.kinds import CONFIG_MAP, SERVICE_CIDR, Kind
from wherry.client.api import Api
from wherry.client.credentials import StaticCredentials
from wherry.client.kubeconfig import ClientConfig
from wherry.client.rest import RestApi
from wherry.controllers.manifests.masters_config_map import CONFIG_MAP_NAME, CONFIG_MAP_NAMESPACE
from wherry.machine.process_plan import MachineConfig
from wherry.machine.settings.flag_merging import last_argument_value
from wherry.machine.shared.settings import SettingsRecords
from wherry.pki.tls import TlsFiles

ANSWER_S: Final = 5.0
_CONNECT_S: Final = 2.0
T = TypeVar("T")


async def read_settings_records(api: Api) -> SettingsRecords:
    """Read the masters' settings ConfigMap and the ServiceCIDRs from an API server's cache.

    The cache answers even while the store has no majority.
    """
    named = f"metadata.name={CONFIG_MAP_NAME}"
    found = await api.list(CONFIG_MAP, CONFIG_MAP_NAMESPACE, fields=named, cached=True)
    ranges = map(orjson.loads, (await api.list(SERVICE_CIDR, cached=True)).items)
    return SettingsRecords(
        (orjson.loads(found.items[0]).get("data") or {}) if found.items else {},
        {
            each["metadata"]["name"]: each["spec"]["cidrs"]
            for each in ranges
            if not each["metadata"].get("deletionTimestamp")
        },
    )


def own_api_server(machine: MachineConfig) -> str:
    """Return HOST:PORT of this master's API server."""
    given = last_argument_value(machine.extra_flags_for("apiserver"), "secure-port")
    return f"{machine.host.address}:{given or machine.ports['secure']}"


def master_client_config(directory: Path, server: str) -> ClientConfig:
    """Return how a master reaches the API server `HOST:PORT`."""
    tls = TlsFiles.for_identity(directory, "apiserver")
    return ClientConfig(
        f"https://{server}", tls.ca, StaticCredentials(certificate=tls.cert, key=tls.key)
    )


async def call_api_server(
    directory: Path, server: str, requests: Callable[[Api], Awaitable[T]]
) -> T:
    """Run `requests` against the API server `HOST:PORT`, with the certificates now on disk.

    Raises:
        UnavailableError: they failed, for whatever reason.
    """
    try:
        config = master_client_config(directory, server)
        async with RestApi(config, timeout_s=ANSWER_S, connect_s=_CONNECT_S) as api:
            return await requests(api)
    except (OSError, ConfigError, StatusError) as error:
        raise UnavailableError(f"{server}: {error}") from error


async def wait_for_change(
    directory: Path, server: str, watched: tuple[Kind, str, str], *, most_s: float
) -> None:
    """Return when an object (kind, namespace, name) changes or is missing, or after `most_s`.

    It also returns, after a second, if the API server does not answer.
    """
    kind, namespace, name = watched
    fields = f"metadata.name={name}"

    async def watch(api: Api) -> None:
        found = await api.list(kind, namespace, fields=fields)
        if found.items:
            batches = api.watch(kind, namespace, fields=fields, revision=found.revision)
            async with aclosing(cast("AsyncGenerator[Sequence[WatchEvent], None]", batches)):
                async for batch in batches:
                    if any(event.type is not EventType.BOOKMARK for event in batch):
                        return
        await asyncio.sleep(1)

    try:
        async with asyncio.timeout(most_s):
            await call_api_server(directory, server, watch)
    except TimeoutError:
        pass
    except UnavailableError:
        await asyncio.sleep(1)
