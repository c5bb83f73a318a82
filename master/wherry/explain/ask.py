"""From `pod/web` to an answer: finds the kind, reads the object, calls the kind's explainer. Pure."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

from wherry.api.errors import ConfigError, ForbiddenError, NotFoundError
from wherry.api.kinds import (
    CRON_JOB,
    DAEMON_SET,
    DEPLOYMENT,
    JOB,
    NAMESPACE,
    NODE,
    PERSISTENT_VOLUME_CLAIM,
    POD,
    POD_DISRUPTION_BUDGET,
    REPLICA_SET,
    REPLICATION_CONTROLLER,
    RESOURCE_QUOTA,
    SERVICE,
    STATEFUL_SET,
    Kind,
)
from wherry.api.objects import Meta, Node, ObjectMeta, Service, View
from wherry.api.objects.storage import PersistentVolumeClaim
from wherry.control.explanation import FINE
from wherry.controllers.job.views import CronJob, Job
from wherry.controllers.views import (
    DaemonSet,
    Deployment,
    DisruptionBudget,
    Namespace,
    ReplicaSet,
    ReplicationController,
    ResourceQuota,
    StatefulSet,
)
from wherry.explain.answer import Answer
from wherry.explain.deletion import dependents, held_by
from wherry.explain.missing import missing
from wherry.explain.other import (
    UNREPORTED,
    complaints,
    explain_any,
    explain_budget,
    explain_claim,
    explain_namespace,
    explain_node,
    explain_quota,
)
from wherry.explain.pod import explain_pod
from wherry.explain.reader import CachedReader
from wherry.explain.service import explain_service
from wherry.explain.views import AnyObject, Pod
from wherry.explain.workload import (
    explain_cron_job,
    explain_daemon_set,
    explain_deployment,
    explain_job,
    explain_replicas,
    explain_stateful_set,
)

_KNOWN: Final[Mapping[Kind, tuple[type[View], Callable[[Any, CachedReader], Answer]]]] = {
    POD: (Pod, explain_pod),
    DEPLOYMENT: (Deployment, explain_deployment),
    REPLICA_SET: (ReplicaSet, partial(explain_replicas, REPLICA_SET)),
    REPLICATION_CONTROLLER: (
        ReplicationController,
        partial(explain_replicas, REPLICATION_CONTROLLER),
    ),
    STATEFUL_SET: (StatefulSet, explain_stateful_set),
    DAEMON_SET: (DaemonSet, explain_daemon_set),
    JOB: (Job, explain_job),
    CRON_JOB: (CronJob, explain_cron_job),
    SERVICE: (Service, explain_service),
    PERSISTENT_VOLUME_CLAIM: (PersistentVolumeClaim, explain_claim),
    POD_DISRUPTION_BUDGET: (DisruptionBudget, explain_budget),
    NODE: (Node, explain_node),
    RESOURCE_QUOTA: (ResourceQuota, explain_quota),
    NAMESPACE: (Namespace, explain_namespace),
}
_HAS_OWN_DELETION: Final = (POD, NAMESPACE)
MOST_OWNERS: Final = 3
"""From a CronJob down to a pod; objects may also own each other in a circle."""


def parse_object(words: tuple[str, ...]) -> tuple[str, str]:
    """Return (type, name) of `pod/web` or `pod web`.

    Raises:
        ConfigError: it is neither.
    """
    parts = words[0].split("/") if len(words) == 1 else list(words)
    if len(parts) != 2 or not all(parts) or "/" in "".join(parts):
        raise ConfigError(f"cannot read {' '.join(words)!r}: expected TYPE/NAME, such as pod/web")
    return parts[0], parts[1]


def ask(
    kind: Kind,
    name: str,
    namespace: str,
    reader: CachedReader,
    *,
    depth: int = MOST_OWNERS,
    lint: bool = True,
) -> Answer:
    """Explain one object, following the objects that it owns `depth` levels deep.

    Without `lint`, the references of an object that is fine are not looked up.

    Raises:
        NotFoundError: there is none of that name.
    """
    view, explain = _KNOWN.get(kind, (AnyObject, partial(explain_any, kind)))
    obj: Any = reader.one(kind, view, name, namespace)
    if obj is None:
        raise NotFoundError(f'{kind.qualified} "{name}" not found{_elsewhere(kind, name, reader)}')
    if obj.metadata.deleting and kind not in _HAS_OWN_DELETION:
        held = _held(kind, obj.metadata, reader, depth)
        told = complaints(obj.conditions) if view is AnyObject else []
        return replace(held, cause="; ".join([held.cause, *told]))
    answer = explain(obj, reader)
    skip = obj.metadata.deleting or (answer.state == FINE and not lint)
    whole = None if skip else reader.json(kind, name, namespace)
    if whole is None or not (lacking := missing(kind, whole, reader)):
        return answer
    cause = "names what does not exist" if answer.cause == UNREPORTED else answer.cause
    reason = "BrokenReference" if answer.state == FINE else answer.reason
    return replace(answer, reason=reason, cause=cause, because=(*answer.because, *lacking))


def _held(kind: Kind, meta: ObjectMeta, reader: CachedReader, depth: int) -> Answer:
    """Explain why an object is not deleted yet, down to its dependents."""
    answer = held_by(kind, meta, reader)
    for other, below in dependents(kind, meta, reader)[:1] if depth else ():
        with suppress(NotFoundError):
            because = (ask(other, below.name, below.namespace, reader, depth=depth - 1),)
            return replace(answer, because=because)
    return answer


def _elsewhere(kind: Kind, name: str, reader: CachedReader) -> str:
    """Name a namespace that has such an object: `-n` is easily forgotten."""
    if not kind.namespaced:
        return ""
    try:
        found = reader.all(kind, Meta, fields=f"metadata.name={name}")
    except ForbiddenError:
        return ""
    return f"; there is one in namespace {found[0].metadata.namespace}" if found else ""
