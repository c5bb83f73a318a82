"""Publishes the names in this API server's certificate, so no node gets a certificate for them.

Each master has a certificate of its own, and the controller manager that signs may run on any of
them. So each API server keeps its own key in one ConfigMap, which
`controllers/certificates/approving.py` reads. The key stays when the API server stops: its clients
still trust these names.
"""

import asyncio
import logging
from pathlib import Path
from typing import Final

import orjson

from wherry.api.errors import NotFoundError, StatusError, UnavailableError
from wherry.api.exchange import PatchType
from wherry.api.kinds import CONFIG_MAP
from wherry.apiserver.verbs import ApiRequest, User, Verbs
from wherry.kinds.catalogue import BUILT_IN
from wherry.pki.certificates import hosts
from wherry.pki.reserved import NAMES_CONFIG_MAP, NAMES_NAMESPACE

log = logging.getLogger(__name__)
_SELF: Final = User("system:apiserver", ("system:masters",))
_ROW: Final = BUILT_IN[CONFIG_MAP]
_CHECK_S: Final = 5.0
_RETRY_S: Final = 1.0


async def keep_names(verbs: Verbs, address: str, port: int, certificate: Path | None) -> None:
    """Keep this API server's certificate names in the shared ConfigMap, until cancelled.

    The ConfigMap's key is made of `address` and `port`.
    """
    key, failure = f"{address.replace(':', '-')}_{port}", ""
    while True:
        try:
            await _publish(verbs, key, _lines(address, certificate))
            failure = ""
        except (StatusError, UnavailableError, OSError, ValueError) as error:
            if not failure:
                log.warning("cannot update the ConfigMap %s: %s", NAMES_CONFIG_MAP, error)
            failure = repr(error)
        await asyncio.sleep(_RETRY_S if failure else _CHECK_S)


def _lines(address: str, certificate: Path | None) -> str:
    """Return `address` and the host names in the serving certificate, one per line, sorted.

    The file is read each time, because the API server reloads a renewed certificate while it runs.
    """
    served = hosts(certificate.read_bytes()) if certificate else ()
    return "".join(f"{host}\n" for host in sorted({address, *served}))


async def _publish(verbs: Verbs, key: str, text: str) -> None:
    own = {"data": {key: text}}
    try:
        raw = await verbs.get(
            ApiRequest("get", _ROW, NAMES_NAMESPACE, NAMES_CONFIG_MAP, user=_SELF)
        )
    except NotFoundError:
        obj = {"metadata": {"name": NAMES_CONFIG_MAP}, **own}
        await verbs.create(ApiRequest("create", _ROW, NAMES_NAMESPACE, user=_SELF), obj)
        return
    if orjson.loads(raw).get("data", {}).get(key) != text:
        request = ApiRequest("patch", _ROW, NAMES_NAMESPACE, NAMES_CONFIG_MAP, user=_SELF)
        await verbs.patch(request, own, PatchType.MERGE)
