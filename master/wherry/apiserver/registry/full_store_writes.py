"""Decides which writes are allowed while the store is out of space. Pure.

Allowed are the writes that free space, and those without which running workloads would suffer. None
of them creates an object, except Leases. The limit itself is in `store/quota/space.py`, and
`pacing.py` bounds how fast any of them is repeated.
"""

from typing import Final

from wherry.api import kinds
from wherry.apiserver.cache.entry_codec import decode
from wherry.apiserver.verbs import ApiRequest

_LEASES: Final = frozenset({kinds.LEASE, kinds.SUBNET_LEASE})
_KEPT_CURRENT: Final = frozenset({kinds.NODE, kinds.ENDPOINTS, kinds.ENDPOINT_SLICE})
"""Kinds that may be updated while the store is full: a healthy node with a stuck taint would
lose its pods."""
_STATUS_GROWTH_BYTES: Final = 4096


def is_allowed_when_store_full(request: ApiRequest, old: bytes, new: bytes | None) -> bool:
    """Tell whether a write is allowed while the store is full.

    `old` is empty for a new object, and `new` is None for a removal.
    """
    kind = request.resource.kind
    if new is None or kind in _LEASES:
        return True
    if not old:
        return False
    if kind in _KEPT_CURRENT or len(new) < len(old):  # without a finalizer or an owner, for example
        return True
    if request.subresource == "status" and len(new) - len(old) <= _STATUS_GROWTH_BYTES:
        return True  # Jobs and volumes record in their status what they are about to release
    return b'"deletionTimestamp"' in new and "deletionTimestamp" in decode(new)["metadata"]
