"""What a search must know of a pod, kept beside its logs because the pod may be deleted. Pure."""

from collections.abc import Callable

import msgspec

from wherry.agent.spec.views import Pod
from wherry.api.log_search import ALL_NAMESPACES, LogQuery
from wherry.api.selectors import parse_labels
from wherry.api.times import parse_time


class Description(msgspec.Struct, frozen=True):
    """A pod; `owners` are `Kind/name`, and `created` is in seconds since 1970."""

    namespace: str
    name: str
    uid: str
    created: float
    labels: dict[str, str]
    owners: tuple[str, ...]


def describe(pod: Pod, now: float) -> Description:
    """Describe a pod; a static pod counts as created `now`, as it also runs in a new namespace."""
    meta = pod.metadata
    stamp = None if pod.static else meta.creation_timestamp
    created = parse_time(stamp) if stamp else now
    return Description(meta.namespace, meta.name, meta.uid, created, meta.labels, pod.owners)


def selection(
    namespace: str, namespace_created: float, query: LogQuery
) -> Callable[[Description], bool]:
    """Return the test for the pods of a search.

    A pod that is older than its namespace belonged to an earlier namespace of that name.
    """
    labels = parse_labels(query.labels)
    return lambda pod: (
        namespace in (pod.namespace, ALL_NAMESPACES)
        and pod.created >= namespace_created
        and query.owner in ("", f"Pod/{pod.name}", *pod.owners)
        and labels.matches(pod.labels)
    )
