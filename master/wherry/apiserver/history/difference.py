"""Names the fields in which two versions of an object differ. Pure."""

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

_MAX_PATHS: Final = 8
_DEEPEST: Final = 8
_BOOKKEEPING: Final = frozenset(
    {
        "metadata.generation",
        "metadata.managedFields",
        "metadata.resourceVersion",
        "metadata.annotations.kubectl.kubernetes.io/last-applied-configuration",
    }
)


def changed_fields(old: Any, new: Any) -> tuple[str, ...]:
    """Return up to eight paths, like `spec.containers[0].image`, at which two objects differ."""
    return tuple(islice(_differing_paths(old, new, "", _DEEPEST), _MAX_PATHS))


def _differing_paths(old: Any, new: Any, path: str, depth: int) -> Iterator[str]:
    if old == new or path in _BOOKKEEPING:
        return
    if depth and isinstance(old, dict) and isinstance(new, dict):
        for name in {**new, **old}:
            below = f"{path}.{name}" if path else name
            yield from _differing_paths(old.get(name), new.get(name), below, depth - 1)
    elif depth and isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, pair in enumerate(zip(old, new, strict=True)):
            yield from _differing_paths(pair[0], pair[1], f"{path}[{index}]", depth - 1)
    else:
        yield path
