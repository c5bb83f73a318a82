"""The pod metadata that a log search needs, stored with the logs to outlive the pod. Pure."""

from collections.abc import Callable

import msgspec

from wherry.agent.spec.views import Pod
from wherry.api.log_search import ALL_NAMESPACES, LogQuery
from wherry.api.selectors import parse_labels
from wherry.api.times import parse_time


class PodLogMetadata(msgspec.Struct, frozen=True):
    """The metadata by which a log search selects a pod.

    `owners` are `Kind/name`, and `created` is in seconds since 1970.
    """

    namespace: str
    name: str
    uid: str
    created: float
    labels: dict[str, str]
    owners: tuple[str, ...]


def pod_log_metadata(pod: Pod, now: float) -> PodLogMetadata:
    """Return the metadata of `pod` that is stored with its logs.

    A static pod counts as created `now`, since it keeps running if its namespace is recreated.
    """
    meta = pod.metadata
    stamp = None if pod.is_static else meta.creation_timestamp
    created = parse_time(stamp) if stamp else now
    return PodLogMetadata(meta.namespace, meta.name, meta.uid, created, meta.labels, pod.owners)


def build_pod_filter(
    namespace: str, namespace_created: float, query: LogQuery
) -> Callable[[PodLogMetadata], bool]:
    """Return a predicate that tells whether a log search with `query` covers a pod.

    A pod that is older than its namespace belonged to an earlier namespace of that name.
    """
    labels = parse_labels(query.labels)
    return lambda pod: (
        namespace in (pod.namespace, ALL_NAMESPACES)
        and pod.created >= namespace_created
        and query.owner in ("", f"Pod/{pod.name}", *pod.owners)
        and labels.matches(pod.labels)
    )
