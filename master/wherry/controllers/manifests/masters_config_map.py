"""Keys of the ConfigMap `wherry-masters`, where masters publish what must match. Pure.

    NAME.settings     written by `wherry up` (`wherry.machine.shared`)
    NAME.manifests    written by the controller manager (`fingerprint_exchange.py`)

Each writer patches its own key, and only when the value has changed. Secrets appear as HMACs under
the ServiceAccount key. All masters have that key and the store does not, so a copy of the ConfigMap
is no help in guessing a weak token, or a password in a manifest.
"""

import hmac
from typing import Final

CONFIG_MAP_NAME: Final = "wherry-masters"
CONFIG_MAP_NAMESPACE: Final = "kube-system"
SETTINGS: Final = "settings"
MANIFESTS: Final = "manifests"
_LONGEST_NAME: Final = 240  # a key has at most 253 characters
_DIGITS: Final = 16


def master_entry_key(master: str, part: str) -> str:
    """Return the key `MASTER.settings` or `MASTER.manifests` of the ConfigMap `wherry-masters`."""
    return f"{master[:_LONGEST_NAME]}.{part}"


def fingerprint(key: bytes, data: bytes = b"") -> str:
    """Return a short HMAC of `data` under the PEM `key`; without data it identifies the key."""
    return hmac.new(b"".join(key.split()), b"fingerprint\0" + data, "sha256").hexdigest()[:_DIGITS]
