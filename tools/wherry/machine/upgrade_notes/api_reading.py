"""Reads the objects for an upgrade's notes from this master's API server."""

import asyncio
from collections.abc import Sequence
from functools import cache, partial
from pathlib import Path
from typing import Final

from wherry.api.errors import NotFoundError
from wherry.api.families import join_host_port
from wherry.api.kinds import Kind
from wherry.client.api import Api
from wherry.machine.install.facts import DesiredInstallation
from wherry.machine.shared.settings_config_map import call_api_server
from wherry.machine.upgrade_notes.catalogue import cluster_notes
from wherry.machine.upgrade_notes.cluster_objects import ClusterObjects

_PAGE: Final = 500


def read_cluster_notes(wanted: DesiredInstallation, now: float) -> tuple[str, ...]:
    """Return the lines of the plan that name the cluster's objects; a node may not read those."""
    ports = [port for name, _, port in wanted.listeners if name == "secure"]
    if not (wanted.master and ports):
        return ()
    read = partial(_list_objects, wanted.data_dir, join_host_port(wanted.address, ports[0]))
    return tuple(cluster_notes(ClusterObjects(cache(read), now)))


def _list_objects(directory: Path, server: str, kind: Kind, namespace: str) -> Sequence[bytes]:
    async def list_pages(api: Api) -> list[bytes]:
        items: list[bytes] = []
        token = ""
        while True:
            try:
                page = await api.list(kind, namespace, limit=_PAGE, continue_token=token)
            except NotFoundError:
                return []
            items += page.items
            if not (token := page.continue_token):
                return items

    return asyncio.run(call_api_server(directory, server, list_pages))
