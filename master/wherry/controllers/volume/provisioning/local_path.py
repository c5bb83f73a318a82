# ruff: noqa: ARG002 - LocalPath's arguments are those of the protocol
"""The local-path provisioner: a volume is a directory on the node of its first pod. Pure.

`wherry.api.local_path` has the protocol with the agents.
"""

from collections.abc import Iterable
from typing import Any, Final

from wherry.api import local_path
from wherry.api.kinds import DEPLOYMENT, NAMESPACE, NODE, STORAGE_CLASS
from wherry.api.kinds import PERSISTENT_VOLUME as VOLUME
from wherry.api.objects.storage import (
    IS_DEFAULT_CLASS,
    PROVISIONED_BY,
    PersistentVolume,
    default_class,
)
from wherry.api.products import LOCAL_PATH
from wherry.api.volumes.kept import ORIGIN, Origin
from wherry.control.framework import (
    NOTHING,
    Caches,
    Controller,
    Create,
    Environment,
    Patch,
    Result,
    Source,
)
from wherry.control.guarded import warning
from wherry.controllers.volume.provisioning.backend import (
    BackendError,
    ProvisionedVolume,
    ProvisionRequest,
    WrongNodeError,
)
from wherry.controllers.volume.provisioning.local_path_marks import (
    DisplacementMarker,
    MarkCourier,
    MarkFollower,
)
from wherry.controllers.volume.provisioning.local_path_origin import (
    OriginRecorder,
    origin_annotation,
)
from wherry.controllers.volume.provisioning.local_path_use import UseRecorder
from wherry.controllers.volume.provisioning.volume_controllers import (
    RETRY_S,
    build_lifecycle_controllers,
)

NAME: Final = "local-path-provisioner"
CLASS_NAME: Final = "local-path"
_HOSTNAME: Final = "kubernetes.io/hostname"


def local_path_controllers() -> tuple[Controller, ...]:
    """Return all controllers that make up the local-path provisioner."""
    return (
        *build_lifecycle_controllers(NAME, LocalPathBackend()),
        ReclaimRequestCleaner(),
        StorageClassPublisher(),
        OriginRecorder(NAME),
        UseRecorder(NAME),
        DisplacementMarker(NAME),
        MarkCourier(NAME),
        MarkFollower(NAME),
    )


def _reclaim_requests(node: Any) -> dict[str, str]:
    return {} if node is None else local_path.reclaims(node.metadata.annotations)


def _reclaim_annotation_patch(node: str, volumes: Iterable[str], state: str | None) -> Patch:
    annotations = {local_path.RECLAIM + volume: state for volume in volumes}
    return Patch(NODE, "", node, {"metadata": {"annotations": annotations}})


def _changed_reclaim_volume_keys(_caches: Caches, old: Any, new: Any) -> Iterable[str]:
    return sorted(
        volume for volume, _ in _reclaim_requests(old).items() ^ _reclaim_requests(new).items()
    )


class LocalPathBackend:
    """The `StorageBackend` whose volumes are directories on a node."""

    name = local_path.PROVISIONER
    indices = ()
    sources = (Source(NODE, _changed_reclaim_volume_keys),)

    def handles_provisioner(self, provisioner: str, caches: Caches) -> bool:
        """Tell whether `provisioner` is ours, or Rancher's local-path while that is absent."""
        if provisioner != local_path.RANCHER_PROVISIONER:
            return provisioner == self.name
        return not any(LOCAL_PATH.runs_in(d.spec.template) for d in caches[DEPLOYMENT].values())

    async def create(self, order: ProvisionRequest, env: Environment) -> ProvisionedVolume:
        """Choose the volume's directory on the selected node; the agent creates it on mount."""
        spec = order.claim.spec
        node = order.node
        if spec.volume_mode == "Block":
            raise BackendError("a directory cannot be a block volume")
        if not set(spec.access_modes) <= {"ReadWriteOnce", "ReadWriteOncePod"}:
            raise BackendError(
                "only the access modes ReadWriteOnce and ReadWriteOncePod are supported"
            )
        if order.storage_class.parameters:
            raise BackendError("the provisioner takes no parameters")
        if node is None:
            raise BackendError("the class needs volumeBindingMode: WaitForFirstConsumer")
        directory = node.annotations.get(local_path.DIRECTORY, "")
        if not directory.startswith("/") or _HOSTNAME not in node.labels:
            raise WrongNodeError(f'the agent of node "{node.name}" offers no local-path volumes')
        origin = await origin_annotation(order.claim.metadata, order.storage_class, Origin(), env)
        return ProvisionedVolume(
            {"local": {"path": f"{directory.rstrip('/')}/{order.name}"}},
            order.claim.requested_bytes,
            [{_HOSTNAME: node.labels[_HOSTNAME]}],
            {local_path.OWNER: node.name, PROVISIONED_BY: self.name, ORIGIN: origin},
        )

    async def delete(self, volume: PersistentVolume, env: Environment) -> Result | None:
        """Ask the node's agent to delete the directory; None once it or the Node is gone."""
        meta = volume.metadata
        owner = local_path.owner(volume.metadata.annotations)
        node = env.caches[NODE].get(owner)
        if node is None:
            return Result(again_s=RETRY_S) if owner and await env.fetch(NODE, owner) else None
        ask = _reclaim_annotation_patch(owner, [meta.name], local_path.REQUESTED)
        match _reclaim_requests(node).get(meta.name):
            case None:
                return Result([ask])
            case local_path.REQUESTED:
                return NOTHING
            case local_path.DONE:
                return None
            case failure:
                event = warning(VOLUME, meta, "VolumeFailedDelete", f'node "{owner}": {failure}')
                return Result([event, ask], pause_s=4 * RETRY_S)

    async def expand(
        self, volume: PersistentVolume, size_bytes: int, env: Environment
    ) -> tuple[int, bool]:
        """Accept any size: a local-path directory is limited only by its file system."""
        return size_bytes, False


def _node_keys_with_reclaims(_caches: Caches, _old: Any, new: Any) -> Iterable[str]:
    return (new.metadata.name,) if _reclaim_requests(new) else ()


def _owner_node_keys(_caches: Caches, old: Any, new: Any) -> Iterable[str]:
    return filter(None, [local_path.owner((new or old).metadata.annotations)])


class ReclaimRequestCleaner:
    """Removes a Node's directory deletion requests for volumes that are gone or to be kept."""

    name = f"{NAME}-cleaner"
    indices = ()
    sources = (Source(NODE, _node_keys_with_reclaims), Source(VOLUME, _owner_node_keys))

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Remove the stale local-path reclaim annotations from the Node `key`."""
        found = {
            name: env.caches[VOLUME].get(name)
            for name in _reclaim_requests(env.caches[NODE].get(key))
        }
        stale = [name for name, volume in found.items() if volume is None or not volume.reclaimable]
        return Result([_reclaim_annotation_patch(key, stale, None)]) if stale else NOTHING


def _storage_class_keys(_caches: Caches, old: Any, new: Any) -> Iterable[str]:
    """Return the key `local-path` when that StorageClass or the namespace kube-system changes.

    kube-system appears in the cache at every start, so the class is checked then too.
    """
    return (CLASS_NAME,) if (new or old).metadata.name in ("kube-system", CLASS_NAME) else ()


class StorageClassPublisher:
    """Creates the StorageClass `local-path` if missing; as the default unless one exists."""

    name = f"{NAME}-class"
    indices = ()
    sources = (Source(NAMESPACE, _storage_class_keys), Source(STORAGE_CLASS, _storage_class_keys))

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Create the StorageClass `key` if it is missing; an existing one is never changed."""
        classes = env.caches[STORAGE_CLASS]
        if classes.get(key) is not None:
            return NOTHING
        default = "false" if default_class(classes.values()) else "true"
        body = {
            "metadata": {"name": key, "annotations": {IS_DEFAULT_CLASS[0]: default}},
            "provisioner": local_path.PROVISIONER,
            "reclaimPolicy": "Delete",
            "volumeBindingMode": "WaitForFirstConsumer",
            "allowVolumeExpansion": True,
        }
        return Result([Create(STORAGE_CLASS, "", body, exists_ok=True)])
