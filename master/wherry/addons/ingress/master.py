"""The ingress controller on the masters, which passes HAProxy's files to its pods in Secrets.

A node may read the Secrets that its pods mount, and so only the keys and password hashes that are in
these files. An object holds 1 MiB at most, so the archive is cut into parts. The DaemonSet owns them,
so the garbage collector deletes the keys with the add-on.
"""

import asyncio
import base64
from collections import Counter
from collections.abc import Iterator, Mapping
from random import Random
from typing import Final

import msgspec

from wherry.addons.ingress.cluster_view import NAME, NAMESPACE
from wherry.addons.ingress.controller import Controller, DeliveryResult
from wherry.addons.ingress.haproxy.archive import (
    SCRIPT,
    generate_default_certificate,
    pack_config_archive,
)
from wherry.addons.ingress.haproxy.render import HaproxySettings
from wherry.addons.ingress.mesh_sidecar import SidecarController
from wherry.addons.ingress.routing_table import Certificate, Entry, Rule, Table
from wherry.addons.ingress.views import Secret, SecretData
from wherry.api.clock import Clock
from wherry.api.kinds import DAEMON_SET, SECRET
from wherry.api.objects import Decoder, Meta, ObjectMeta
from wherry.client.api import Api
from wherry.control.framework import Apply
from wherry.control.manager import run_controllers

PARTS: Final = 8
"""The number of Secrets that carry HAProxy's configuration; `manifests/haproxy.yaml` mounts as
many."""
PART_BYTES: Final = 768 << 10


async def lead(api: Api, clock: Clock, rng: Random) -> None:
    """Run the ingress controller and the controller of its mesh sidecar until cancelled."""
    pods = SecretDelivery(
        api, HaproxySettings(default_pem=generate_default_certificate(clock.now()))
    )
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(Controller(api, pods.deliver, clock=clock, rng=rng).run())
        tasks.create_task(run_controllers(api, [SidecarController()], clock=clock, rng=rng))


class SecretDelivery:
    """Delivers the routing table to the HAProxy pods on all nodes, through Secrets."""

    def __init__(self, api: Api, setup: HaproxySettings, part_bytes: int = PART_BYTES) -> None:
        self._api = api
        self._setup = setup
        self._part_bytes = part_bytes
        self._table: Table | None = None
        self._data = b""
        self._refused: dict[Entry, str] = {}

    async def deliver(self, table: Table, secrets: Mapping[str, Secret]) -> DeliveryResult:
        """Return the writes that update the Secrets with HAProxy's files to `table`.

        Raises:
            NotFoundError: there is no DaemonSet; the driver tries again.
        """
        if table != self._table:
            self._data, self._refused = self._pack_within_limit(table)
            self._table = table
        changed = dict(self._outdated_secrets(secrets))
        if not changed:
            return DeliveryResult(self._refused)
        owner = Decoder(Meta)(await self._api.get(DAEMON_SET, NAME, NAMESPACE)).metadata
        return DeliveryResult(
            self._refused, [_apply_secret_action(*each, owner) for each in changed.items()]
        )

    def _pack_within_limit(self, table: Table) -> tuple[bytes, dict[Entry, str]]:
        """Pack `table` for HAProxy's Secrets; return the archive, and dropped entries with why.

        The largest namespaces are dropped until the archive fits, so that the others still get
        updates.
        """
        refused: dict[Entry, str] = {}
        most = PARTS * self._part_bytes
        while len(data := pack_config_archive(table, self._setup).data) > most:
            owned = {e: e.owner.split("/")[1] for e in table if isinstance(e, Rule | Certificate)}
            sizes = Counter[str]()
            for entry, namespace in owned.items():
                sizes[namespace] += len(msgspec.msgpack.encode(entry))
            ((largest, _),) = sizes.most_common(1)
            why = (
                f"rules and certificates exceed {most} bytes, and namespace {largest} has the most"
            )
            refused |= {entry: why for entry, namespace in owned.items() if namespace == largest}
            table = tuple(each for each in table if each not in refused)
        return data, refused

    def _outdated_secrets(self, secrets: Mapping[str, Secret]) -> Iterator[tuple[str, SecretData]]:
        for number in range(PARTS):
            name, at = f"{NAME}-{number}", number * self._part_bytes
            desired = SecretData(
                part=base64.b64encode(self._data[at : at + self._part_bytes]).decode() or None,
                script=None if number else base64.b64encode(SCRIPT).decode(),
            )
            if secrets.get(f"{NAMESPACE}/{name}", Secret()).data != desired:
                yield name, desired


def _apply_secret_action(name: str, desired: SecretData, owner: ObjectMeta) -> Apply:
    data = {key: text for key, text in msgspec.to_builtins(desired).items() if text}
    owners = [{"apiVersion": "apps/v1", "kind": "DaemonSet", "name": owner.name, "uid": owner.uid}]
    meta = {"name": name, "namespace": NAMESPACE, "ownerReferences": owners}
    body = {"apiVersion": "v1", "kind": "Secret", "metadata": meta, "data": data}
    return Apply(SECRET, NAMESPACE, name, body)
