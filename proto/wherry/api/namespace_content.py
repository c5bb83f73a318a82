"""The objects of every new namespace: ServiceAccount `default`, ConfigMap `kube-root-ca.crt`.

The API server creates them in the transaction of the namespace, and controllers restore them when
somebody deletes them; both use this module. The ConfigMap holds the cluster's authority, by which
a pod verifies the API server.
"""

from typing import Any, Final

DEFAULT_ACCOUNT: Final = "default"
ROOT_CA: Final = "kube-root-ca.crt"
CA_KEY: Final = "ca.crt"
_DESCRIPTION: Final = {"kubernetes.io/description": "The authority of the cluster's API servers."}


def default_account(namespace: str) -> dict[str, Any]:
    """Return the ServiceAccount `default`, for pods that name none."""
    return {"metadata": {"name": DEFAULT_ACCOUNT, "namespace": namespace}}


def root_ca(namespace: str, ca: str) -> dict[str, Any]:
    """Return the ConfigMap `kube-root-ca.crt` for `namespace`, holding the PEM `ca`."""
    metadata = {"name": ROOT_CA, "namespace": namespace, "annotations": dict(_DESCRIPTION)}
    return {"metadata": metadata, "data": {CA_KEY: ca}}
