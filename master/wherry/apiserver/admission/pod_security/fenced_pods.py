"""What a fence asks of a pod beyond the level `baseline`. Pure.

`baseline` leaves a container the runtime's default capability NET_RAW, with which it can send under
another pod's address. It also lets a pod name any NFS export or iSCSI target, which the node then
mounts with its own address and so with its own rights.
"""

from collections.abc import Iterator
from typing import Final

from wherry.api import Object
from wherry.apiserver.admission.pod_security.checks import RESTRICTED_VOLUME_TYPES

_RAW: Final = "NET_RAW"
_LISTS: Final = ("initContainers", "containers", "ephemeralContainers")


def without_raw_sockets(pod: Object, old: Object | None) -> Object:
    """Return `pod` with NET_RAW dropped by each container that is new since its version `old`.

    A container that had dropped it keeps that, so the manifest of a pod can be applied again.
    """
    exempt = _names_with_raw_sockets(old)
    lists = {
        field: [each if each.get("name") in exempt else _dropping_raw(each) for each in containers]
        for field in _LISTS
        if (containers := pod.get("spec", {}).get(field))
    }
    return {**pod, "spec": {**pod["spec"], **lists}} if lists else pod


def added_raw_sockets(pod: Object, old: Object | None) -> list[str]:
    """Return the containers that may open raw sockets, and are new since the version `old`."""
    return sorted(_names_with_raw_sockets(pod) - _names_with_raw_sockets(old))


def direct_volumes(spec: Object) -> Iterator[str]:
    """Yield each volume that names its storage itself, as `data (nfs)`."""
    for volume in spec.get("volumes", ()):
        for source in sorted(volume.keys() - {"name"} - RESTRICTED_VOLUME_TYPES):
            yield f"{volume['name']} ({source})"


def _names_with_raw_sockets(pod: Object | None) -> set[str]:
    spec = pod.get("spec", {}) if pod else {}
    containers = (each for field in _LISTS for each in spec.get(field, ()))
    return {each.get("name", "") for each in containers if _has_raw_sockets(each)}


def _has_raw_sockets(container: Object) -> bool:
    context = container.get("securityContext", {})
    capabilities = context.get("capabilities", {})
    added = {name.upper().removeprefix("CAP_") for name in capabilities.get("add", ())}
    is_added = bool(context.get("privileged") or added & {_RAW, "ALL"})
    return is_added or not {_RAW, "ALL"} & set(capabilities.get("drop", ()))


def _dropping_raw(container: Object) -> Object:
    context = container.get("securityContext", {})
    capabilities = context.get("capabilities", {})
    dropped = capabilities.get("drop", [])
    if _RAW in dropped or "ALL" in dropped:
        return container
    capabilities = {**capabilities, "drop": [*dropped, _RAW]}
    return {**container, "securityContext": {**context, "capabilities": capabilities}}
