"""Chooses the namespace that gives up its oldest changes when the history is full. Pure.

Dropping the oldest changes of all would let one namespace erase everybody's history: 300 rewrites
of a large ConfigMap fill the default size. So the largest namespace goes first, as in the log
archive. Only when none is large do the oldest changes of all go.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import accumulate
from typing import Final, NamedTuple

from wherry.apiserver.history.recorded_keys import locate_key

_LARGE: Final = 8
"""A namespace is large if it has more than this part of the history: an eighth."""
_STEP: Final = 16
"""One step frees this part of the history, or all of the namespace's changes."""


class BlockExtent(NamedTuple):
    """A block of the history: the time of its last change, one of its keys, and its size."""

    time: int
    key: str
    size_bytes: int


class NamespaceTrim(NamedTuple):
    """The changes to drop: those up to `horizon` in the store's `directories` of a namespace."""

    namespace: str
    directories: list[str]
    horizon: int


def choose_namespace_to_trim(
    extents: Iterable[BlockExtent], trimmed: Mapping[str, int], most_bytes: int
) -> NamespaceTrim | None:
    """Return the largest namespace's oldest changes; None if no namespace is large.

    What is older than a namespace's time in `trimmed` is its current objects, which must stay.
    """
    by_namespace: dict[str, list[BlockExtent]] = defaultdict(list)
    for extent in sorted(extents):
        place = locate_key(extent.key.encode())
        if place and place.namespace and extent.time > trimmed.get(place.namespace, 0):
            by_namespace[place.namespace].append(extent)
    sizes = {name: sum(each.size_bytes for each in own) for name, own in by_namespace.items()}
    largest = max(sizes, key=sizes.__getitem__, default="")
    if not largest or sizes[largest] * _LARGE <= most_bytes:
        return None
    own = by_namespace[largest]
    freed = accumulate(each.size_bytes for each in own)
    horizon = next(e.time for e, size in zip(own, freed, strict=True) if size * _STEP >= most_bytes)
    directories = sorted({each.key[: each.key.rfind("/") + 1] for each in own})
    return NamespaceTrim(largest, directories, horizon)
