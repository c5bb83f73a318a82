"""ImageLocality: prefer nodes that have the pod's images already."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from wherry.scheduler.cache.node_info import NodeInfo, PodInfo
from wherry.scheduler.cache.node_set import NodeSet, Partition, merge_partitions, weighted_sum
from wherry.scheduler.framework import MAX_NODE_SCORE, ClusterView

LEAST_BYTES: Final = 23 * 1024 * 1024
MAX_BYTES: Final = 1000 * 1024 * 1024
"""A node that has this many bytes of the pod's images, per container, gets the best score."""


@dataclass(frozen=True, slots=True)
class ImageLocality:
    """Score nodes by the bytes that they need not pull.

    An image counts for the share of nodes that have it, so that the one node that pulled it
    first does not attract all other pods too.
    """

    name: str = "ImageLocality"
    local: bool = False

    def score(
        self, pod: PodInfo, nodes: Iterable[NodeInfo], cluster: ClusterView
    ) -> Sequence[int] | None:
        """Score each node by the bytes of the pod's images that it has; None if no node has any.

        Up to 23 MiB in total scores 0, and 1000 MiB per container scores 100.
        """
        found = [
            (cluster.image_sizes(image), share) for image, share in _images_on_nodes(pod, cluster)
        ]
        if not found:
            return None
        return [
            _score(sum(int(sizes.get(info.name, 0) * share) for sizes, share in found), pod)
            for info in nodes
        ]

    def score_sets(
        self, pod: PodInfo, nodes: NodeSet, cluster: ClusterView
    ) -> Partition[int] | None:
        """Score as `score` does, once for all nodes that have the same images."""
        found = _images_on_nodes(pod, cluster)
        if not found:
            return None
        sums = {0: nodes}
        for image, share in found:
            sizes = cluster.nodes_by_image_size(image).items()
            sums = weighted_sum(
                sums, merge_partitions((int(size * share), part) for size, part in sizes)
            )
        return merge_partitions((_score(size, pod), part) for size, part in sums.items())


def _images_on_nodes(pod: PodInfo, cluster: ClusterView) -> list[tuple[str, float]]:
    """Return the pod's images that any node has, each with the share of nodes that have it."""
    spec = pod.pod.spec
    images = [container.image for container in (*spec.init_containers, *spec.containers)]
    images += [volume.image.reference for volume in spec.volumes if volume.image]
    return [
        (image, len(sizes) / len(cluster.nodes))
        for image in map(_with_default_tag, images)
        if (sizes := cluster.image_sizes(image))
    ]


def _score(size: int, pod: PodInfo) -> int:
    most = MAX_BYTES * (len(pod.pod.spec.init_containers) + len(pod.pod.spec.containers))
    return (
        MAX_NODE_SCORE * (min(max(size, LEAST_BYTES), most) - LEAST_BYTES) // (most - LEAST_BYTES)
    )


def _with_default_tag(image: str) -> str:
    """Add the tag that a runtime reports for an image without one."""
    return image if ":" in image.rpartition("/")[2] else f"{image}:latest"
