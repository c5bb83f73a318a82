"""Files for `--encryption-provider-config`."""

from base64 import b64encode
from pathlib import Path
from typing import Any

import yaml

IDENTITY: dict[str, Any] = {"identity": {}}


def key(name: str, secret: str = "", provider: str = "aesgcm") -> dict[str, Any]:
    """Return a provider with one key; its secret follows from its name unless one is given."""
    encoded = b64encode((secret or name).encode().ljust(32)).decode()
    return {provider: {"keys": [{"name": name, "secret": encoded}]}}


def write_config(directory: Path, *providers: Any, resources: str = "secrets") -> Path:
    """Write a file with one entry, for resources separated by blanks."""
    config = {
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{"resources": resources.split(), "providers": list(providers)}],
    }
    path = directory / "encryption.yaml"
    path.write_text(yaml.safe_dump(config))
    return path
