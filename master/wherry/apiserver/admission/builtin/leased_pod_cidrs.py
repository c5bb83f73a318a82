"""The part of NodeRestriction that keeps a SubnetLease off the podCIDR of another Node.

A Node has a podCIDR without a lease if it has run another network plug-in, and its pods may still
have addresses from it. The overlay of another node cannot see that, because a node reads only its
own Node. It chooses again when its lease is refused with `Conflict`.
"""

from contextlib import suppress
from ipaddress import ip_network

from wherry.api import Object, kinds
from wherry.api.families import IpNetwork
from wherry.apiserver import status_errors
from wherry.apiserver.admission.chain import AdmissionAttempt
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.kinds.catalogue import BUILT_IN


async def refuse_foreign_pod_cidr(attempt: AdmissionAttempt, view: AdmissionView) -> None:
    """Raise `ConflictError` if a new SubnetLease overlaps the podCIDR of another Node."""
    name = attempt.object["metadata"].get("name", "")
    holder = attempt.object.get("node", "")
    leased = _parse_subnets(name.replace("-", "/").split("&"))
    await view.wait_for_cache_sync()
    nodes = dict(view.list_parsed(BUILT_IN[kinds.NODE], _name_and_pod_cidrs))
    for subnet in leased:
        if subnet in nodes.get(holder, ()):
            continue
        for node, pod_cidrs in nodes.items():
            overlaps = any(subnet[0] in each or each[0] in subnet for each in pod_cidrs)
            if overlaps and node != holder:
                why = f'{subnet} overlaps the podCIDR of node "{node}"'
                raise status_errors.conflict(attempt.request.resource, name, why)


def _name_and_pod_cidrs(node: Object) -> tuple[str, list[IpNetwork]]:
    return node["metadata"]["name"], _parse_subnets(node.get("spec", {}).get("podCIDRs", []))


def _parse_subnets(texts: list[str]) -> list[IpNetwork]:
    subnets = []
    for text in texts:
        with suppress(ValueError):  # validation reports it
            subnets.append(ip_network(text, strict=False))
    return subnets
