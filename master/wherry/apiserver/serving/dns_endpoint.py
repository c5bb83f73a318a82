"""Keeps the EndpointSlice that leads the Service kube-dns to the DNS server of each node.

Wherry's DNS is no pod, and kube-proxy and Cilium refuse packets to a Service without endpoints. The
slice therefore has one address, `DNS_ENDPOINT`, which every node has on its loopback interface. Any
proxy then sends a query to the node on which it was asked, and the slice never has to change.

The slice gives way to another DNS server. It is removed while the Service has a selector. An API
server with `--no-dns-service` removes it only once, at its start: while masters are being changed
one by one, the others still create it.
"""

import asyncio
import logging
from contextlib import suppress
from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.api.errors import AlreadyExistsError, NotFoundError, StatusError, UnavailableError
from wherry.api.families import DNS_ENDPOINT
from wherry.api.kinds import Kind
from wherry.api.objects.service import SERVICE_NAME_LABEL
from wherry.apiserver.verbs import DeleteOptions, Verbs, own_request
from wherry.kinds.catalogue import BUILT_IN

log = logging.getLogger(__name__)
SLICE_NAME: Final = "kube-dns-node-local"
_NAMESPACE: Final = "kube-system"
_PERIOD_S: Final = 5.0


def desired_slice(service: Object | None) -> Object | None:
    """Return the EndpointSlice for the Service kube-dns.

    The result is None if that Service is missing or has a selector.
    """
    if service is None or service["spec"].get("selector"):
        return None
    meta = service["metadata"]
    owner = {"apiVersion": "v1", "kind": "Service", "name": meta["name"], "uid": meta["uid"]}
    labels = {
        SERVICE_NAME_LABEL: meta["name"],
        "endpointslice.kubernetes.io/managed-by": "apiserver.wherry.io",
    }
    return {
        "metadata": {"name": SLICE_NAME, "labels": labels, "ownerReferences": [owner]},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [DNS_ENDPOINT], "conditions": {"ready": True}}],
        "ports": [
            {"name": "dns", "port": 53, "protocol": "UDP"},
            {"name": "dns-tcp", "port": 53, "protocol": "TCP"},
        ],
    }


async def sync_dns_endpoint(verbs: Verbs, *, enabled: bool) -> None:
    """Maintain the EndpointSlice of kube-dns until cancelled.

    If `enabled` is false, remove the EndpointSlice and return.
    """
    failure = ""
    while True:
        try:
            service = await _get(verbs, kinds.SERVICE, "kube-dns") if enabled else None
            await _reconcile(verbs, desired_slice(service))
        except (StatusError, UnavailableError) as error:
            if not failure:
                log.warning("cannot update the EndpointSlice %s: %s", SLICE_NAME, error)
            failure = repr(error)
        else:
            if not enabled:
                return
            failure = ""
        await asyncio.sleep(_PERIOD_S)


async def _reconcile(verbs: Verbs, desired: Object | None) -> None:
    row = BUILT_IN[kinds.ENDPOINT_SLICE]
    actual = await _get(verbs, kinds.ENDPOINT_SLICE, SLICE_NAME)
    with suppress(AlreadyExistsError, NotFoundError):  # another API server was faster
        if desired is not None and actual is None:
            await verbs.create(own_request("create", row, _NAMESPACE), desired)
        elif desired is None and actual is not None:
            await verbs.delete(own_request("delete", row, _NAMESPACE, SLICE_NAME), DeleteOptions())


async def _get(verbs: Verbs, kind: Kind, name: str) -> Object | None:
    try:
        raw = await verbs.get(own_request("get", BUILT_IN[kind], _NAMESPACE, name))
    except NotFoundError:
        return None
    found: Object = orjson.loads(raw)
    return found
