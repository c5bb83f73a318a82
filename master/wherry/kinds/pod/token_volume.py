"""The source of the volume `kube-api-access-*`, which admission adds to nearly every pod. Pure."""

from typing import Final

from wherry.api import Object
from wherry.api.namespace_content import CA_KEY, ROOT_CA

LIFETIME_S: Final = 3607
"""A little over an hour: the odd value marks the lifetime as the default (`tokens.EXTENDED_S`)."""
_MODE: Final = 0o644


def new_token_source() -> Object:
    """Return the volume's `projected`: the ServiceAccount's token, the CA and the namespace."""
    namespace = {
        "path": "namespace",
        "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"},
    }
    sources = [
        {"serviceAccountToken": {"expirationSeconds": LIFETIME_S, "path": "token"}},
        {"configMap": {"name": ROOT_CA, "items": [{"key": CA_KEY, "path": CA_KEY}]}},
        {"downwardAPI": {"items": [namespace]}},
    ]
    return {"sources": sources, "defaultMode": _MODE}


_UNCHANGED: Final = new_token_source()


def is_token_source(projected: Object) -> bool:
    """Tell whether a projected volume is exactly this one, which has no error or warning."""
    return projected == _UNCHANGED
