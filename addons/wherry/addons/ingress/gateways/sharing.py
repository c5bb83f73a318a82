"""The annotation that chooses an address, and the warning for those who share one. Pure."""

from collections.abc import Sequence
from ipaddress import ip_address
from typing import Final

from wherry.api.kinds import Kind
from wherry.api.objects import ObjectMeta

ANNOTATION: Final = "wherry.io/address"
SHARED: Final = "shared"
OWN: Final = "own"
CONDITION: Final = "wherry.io/Address"
"""A Gateway's condition whose reason records where it is served: one of the next three."""
AT_OWN: Final = "Own"
AT_SHARED: Final = "Shared"
AT_SHARED_WITH_OTHERS: Final = "SharedAddress"
"""Also the reason of the Warning."""
HOW_TO_PART: Final = (
    f"annotate the private one with {ANNOTATION}={OWN}, which needs a pool of addresses; if "
    f"sharing is intended, annotate each with {ANNOTATION}={SHARED}"
)
HOW_TO_GET_ONE: Final = (
    "add a free address to the pool, the key addresses of ConfigMap "
    "kube-system/wherry-load-balancer (with a first pool, defaultClass=wherry.io/nodes keeps other "
    f"Services at their addresses); or annotate it with {ANNOTATION}={SHARED}, which serves its "
    "routes at the shared address"
)
SETTLING: Final = (
    "it gets the shared address in a few seconds, unless another Gateway or IngressClass appears"
)


def parse_ip(text: str) -> str:
    """Return an IP address in its usual spelling; raise ValueError if `text` is not one."""
    if "%" in text:
        raise ValueError(f"{text[:80]!r} is not an IP address")
    return str(ip_address(text[:80]))


def annotated_addresses(meta: ObjectMeta) -> tuple[str, ...]:
    """Return the IP address that the annotation asks for, if any; raise ValueError if invalid."""
    text = meta.annotations.get(ANNOTATION, OWN)
    try:
        return () if text in (OWN, SHARED) else (parse_ip(text),)
    except ValueError as error:
        raise ValueError(
            f"the annotation {ANNOTATION} must be {OWN}, {SHARED} or an IP address"
        ) from error


def describe_exposure(kind: Kind, sharers: Sequence[ObjectMeta]) -> str:
    """Say what it exposes that these objects are at the shared address; "" if all ask for that."""
    if len(sharers) < 2 or all(each.annotations.get(ANNOTATION) == SHARED for each in sharers):
        return ""
    keys = sorted(each.key for each in sharers)
    names = ", ".join(keys[:5]) + (" and others" if keys[5:] else "")
    return (
        f"the {kind.plural} {names} share one address, so whoever reaches one of them also reaches "
        "the routes and certificates of the others"
    )
