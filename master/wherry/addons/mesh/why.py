"""The mesh's part in `wherry why --from --to`; `explain.py` is loaded only for pods with a sidecar."""

from collections.abc import Sequence

from wherry.api import mesh
from wherry.control.explanation import Connection, Json, Read, Route, Step


def leave(connection: Connection, read: Read) -> Route | None:
    """Say what the client's sidecar does."""
    if not _concerns(connection, connection.client):
        return None
    from wherry.addons.mesh.explain import Explainer

    return Explainer(connection, read).leave()


def arrive(connection: Connection, read: Read) -> Sequence[Step]:
    """Say what the server's sidecar does."""
    if not _concerns(connection, connection.server or {}):
        return ()
    from wherry.addons.mesh.explain import Explainer

    return Explainer(connection, read).arrive()


def _concerns(connection: Connection, pod: Json) -> bool:
    spec = pod.get("spec", {})
    names = (
        [each["name"] for each in spec.get(key) or ()] for key in ("initContainers", "volumes")
    )
    return connection.protocol == "TCP" and mesh.has_sidecar(*names)
