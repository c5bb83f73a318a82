"""Publishes the names in this API server's certificate, so no node gets a certificate for them.

Each master has a certificate of its own, and the controller manager that signs may run on any of
them. So each API server keeps its own key in one ConfigMap, which
`controllers/certificates/approving.py` reads. The key stays when the API server stops: its clients
still trust these names. An API server that has moved removes its former key, once its certificate
no longer has that address.
"""

import asyncio
import logging
from collections.abc import Collection
from pathlib import Path
from typing import Final

import orjson

from wherry.api.errors import NotFoundError, StatusError, UnavailableError
from wherry.api.exchange import PatchType
from wherry.api.kinds import CONFIG_MAP
from wherry.apiserver.verbs import Verbs, own_request
from wherry.kinds.catalogue import BUILT_IN
from wherry.pki.certificates import certificate_hosts
from wherry.pki.reserved import NAMES_CONFIG_MAP, NAMES_NAMESPACE

log = logging.getLogger(__name__)
_ROW: Final = BUILT_IN[CONFIG_MAP]
_CHECK_S: Final = 5.0
_RETRY_S: Final = 1.0


async def sync_certificate_names(
    verbs: Verbs, address: str, port: int, certificate: Path | None
) -> None:
    """Keep this API server's certificate names in the shared ConfigMap, until cancelled.

    The ConfigMap's key is made of `address` and `port`.
    """
    key = _config_map_key(address, port)
    failure = ""
    while True:
        try:
            await _publish_names(verbs, key, address, _read_certificate_names(certificate))
            failure = ""
        except (StatusError, UnavailableError, OSError, ValueError) as error:
            if not failure:
                log.warning("cannot update the ConfigMap %s: %s", NAMES_CONFIG_MAP, error)
            failure = repr(error)
        await asyncio.sleep(_RETRY_S if failure else _CHECK_S)


def _read_certificate_names(certificate: Path | None) -> Collection[str]:
    """Read the file each time: the API server reloads a renewed certificate while it runs."""
    return certificate_hosts(certificate.read_bytes()) if certificate else ()


def is_from_earlier_address(
    key: str, listed: Collection[str], address: str, served: Collection[str]
) -> bool:
    """Tell whether an entry of the ConfigMap is from this API server at an earlier address.

    Its hosts are then those of our certificate, the master's name among them, with that address in
    place of ours.
    """
    former = {host for host in listed if host not in served}
    moved = address in served and address not in listed and len(listed) > 1
    return moved and [_config_map_key(host, key.rpartition("_")[2]) for host in former] == [key]


def _config_map_key(address: str, port: int | str) -> str:
    return f"{address.replace(':', '-')}_{port}"


async def _publish_names(verbs: Verbs, key: str, address: str, served: Collection[str]) -> None:
    text = "".join(f"{host}\n" for host in sorted({address, *served}))
    try:
        raw = await verbs.get(own_request("get", _ROW, NAMES_NAMESPACE, NAMES_CONFIG_MAP))
    except NotFoundError:
        obj = {"metadata": {"name": NAMES_CONFIG_MAP}, "data": {key: text}}
        await verbs.create(own_request("create", _ROW, NAMES_NAMESPACE), obj)
        return
    entries = orjson.loads(raw).get("data", {})
    if entries.get(key) != text:
        former = [
            k
            for k, lines in entries.items()
            if is_from_earlier_address(k, lines.split(), address, served)
        ]
        request = own_request("patch", _ROW, NAMES_NAMESPACE, NAMES_CONFIG_MAP)
        await verbs.patch(request, {"data": dict.fromkeys(former) | {key: text}}, PatchType.MERGE)
