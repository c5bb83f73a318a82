"""Finds the annotations in which a tool has copied a Secret with its values. Pure."""

from typing import Final

_PACKED_COPIES: Final = ("objectset.rio.cattle.io/applied", "banzaicloud.com/last-applied")
"""Annotations with a compressed copy of their object."""


def may_be_copy(name: str, text: str) -> bool:
    """Tell whether the annotation `name` with value `text` may hold a copy of its Secret.

    `kubectl apply`, kapp and others keep their copies as JSON, so every JSON object counts.
    """
    return text.lstrip().startswith("{") or name in _PACKED_COPIES or "last-applied" in name
