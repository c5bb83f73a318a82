"""Names the fenced namespaces, whose pods lose their way into the rest of the cluster. Pure."""

from collections.abc import Iterator

from wherry.api import Json
from wherry.api.kinds import NAMESPACE, POD
from wherry.api.objects import Meta, ObjectMeta, View, fence
from wherry.apiserver.admission.pod_security.fenced_pods import direct_volumes
from wherry.machine.upgrade_notes.cluster_objects import ClusterObjects


class _PodSpec(View, frozen=True):
    volumes: tuple[Json, ...] = ()


class _Pod(View, frozen=True):
    metadata: ObjectMeta = ObjectMeta()
    spec: _PodSpec = _PodSpec()


def fence_notes(objects: ClusterObjects) -> Iterator[str]:
    """Yield a line for each fenced namespace, and for each pod there that could not be replaced."""
    for namespace in objects.list(NAMESPACE, Meta):
        name = namespace.metadata.name
        if not fence.is_fenced(namespace.metadata.labels):
            continue
        yield (
            f"this upgrade closes other namespaces and the nodes to the fenced namespace {name}, "
            "except for published ports; a NetworkPolicy of the server can admit its pods"
        )
        for pod in objects.list(POD, _Pod, name):
            if volume := next(direct_volumes({"volumes": pod.spec.volumes}), None):
                yield (
                    f"this upgrade refuses new pods with the volume {volume} of pod "
                    f"{pod.metadata.key}; reserve a PersistentVolume for a PVC in its place"
                )
