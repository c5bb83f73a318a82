"""Admission of a Service's `externalIPs`, with which any user could intercept any address.

That is CVE-2020-8554. `ClusterPortProtection` always protects the cluster itself, and the proxy
does the same for Services that exist (`proxy/external_ip_guard.py`). `DenyServiceExternalIPs` is
upstream's remedy.
"""

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.api.kinds import Kind
from wherry.api.objects.cluster_ports import cluster_ports
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.kinds.catalogue import BUILT_IN
from wherry.pki.reserved import NAMES_CONFIG_MAP, NAMES_NAMESPACE

_DNS: Final = frozenset({("TCP", 53), ("UDP", 53)})


class _ServiceWritePlugin(AdmissionPlugin):
    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        writes = (
            operation in (AdmissionOperation.CREATE, AdmissionOperation.UPDATE) and not subresource
        )
        return writes and kind == kinds.SERVICE


class DenyServiceExternalIPs(_ServiceWritePlugin):
    """Refuses new `externalIPs`; a Service may keep or drop those that it has.

    Source: kubernetes `plugin/pkg/admission/network/denyserviceexternalips`.
    """

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        if added_external_ips(attempt):
            raise attempt.forbidden_error("Use of external IPs is denied by admission control")


class ClusterPortProtection(_ServiceWritePlugin):
    """Refuses an external IP and port at which a master, a node or the cluster's DNS listens."""

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        addresses = _external_ips(attempt.object)
        ports = _service_ports(attempt.object)
        if not addresses:
            return
        old_addresses = _external_ips(attempt.old)
        old_ports = _service_ports(attempt.old)
        own_ports = cluster_ports(_api_server_ports(view))
        dns = _cached_object(view, kinds.SERVICE, "kube-system", "kube-dns").get("spec", {})
        for holders, reserved in (
            (_cluster_addresses(view), own_ports),
            (dns.get("clusterIPs", ()), _DNS),
        ):
            for address in sorted(addresses.intersection(map(_normalize_ip, holders))):
                kept = old_ports if address in old_addresses else set()
                for protocol, port in sorted((ports & reserved) - kept):
                    raise attempt.forbidden_error(
                        f"spec.externalIPs: the cluster itself listens on {address}, port "
                        f"{port}/{protocol}. Choose another address or port"
                    )


def added_external_ips(attempt: AdmissionAttempt) -> set[str]:
    """Return the external IPs that the request adds to a Service."""
    return _external_ips(attempt.object) - _external_ips(attempt.old)


def _external_ips(service: Object | None) -> set[str]:
    return set(map(_normalize_ip, (service or {}).get("spec", {}).get("externalIPs") or ()))


def _service_ports(service: Object | None) -> set[tuple[str, int]]:
    ports = (service or {}).get("spec", {}).get("ports") or ()
    return {(each.get("protocol", "TCP"), each.get("port", 0)) for each in ports}


def _normalize_ip(address: str) -> str:
    with suppress(ValueError):
        return str(ip_address(address))
    return address


def _cached_object(view: AdmissionView, kind: Kind, namespace: str, name: str) -> Object:
    entry = view.get_cached(BUILT_IN[kind], namespace, name)
    found: Object = orjson.loads(entry.object) if entry else {}
    return found


def _api_server_ports(view: AdmissionView) -> Iterator[int]:
    service = _cached_object(view, kinds.SERVICE, "default", "kubernetes")
    for each in service.get("spec", {}).get("ports", ()):
        if isinstance(each.get("targetPort"), int):
            yield each["targetPort"]


def _cluster_addresses(view: AdmissionView) -> Iterator[str]:
    """Yield the addresses of the nodes, and those in the API servers' certificates."""
    for entry in view.list_cached(BUILT_IN[kinds.NODE]):
        status = orjson.loads(entry.object).get("status", {})
        yield from (each.get("address", "") for each in status.get("addresses", ()))
    names = _cached_object(view, kinds.CONFIG_MAP, NAMES_NAMESPACE, NAMES_CONFIG_MAP)
    for lines in names.get("data", {}).values():
        yield from lines.split()
