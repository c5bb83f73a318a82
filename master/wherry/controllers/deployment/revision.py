"""Revisions of a Deployment: one ReplicaSet for each pod template. Pure.

The ReplicaSet of a template is found by comparing templates, never by name; so a template
that comes back (`kubectl rollout undo`) finds its old ReplicaSet again, whose revision is
then raised above all others. Annotations are kubectl's interface to the history.
Source: kubernetes `pkg/controller/deployment/util/deployment_util.go`.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from wherry.api import Json
from wherry.api.kinds import DEPLOYMENT, REPLICA_SET
from wherry.control.framework import controller_reference
from wherry.controllers.views import Deployment, ReplicaSet, to_dict
from wherry.controllers.workload.template import HASH_LABEL, find_matching_template, template_hash

REVISION: Final = "deployment.kubernetes.io/revision"
REVISION_HISTORY: Final = "deployment.kubernetes.io/revision-history"
DESIRED_REPLICAS: Final = "deployment.kubernetes.io/desired-replicas"
MAX_REPLICAS: Final = "deployment.kubernetes.io/max-replicas"
LAST_COMPLETE: Final = "wherry.io/last-complete"
ROLLED_BACK: Final = "wherry.io/rolled-back"
"""The annotation that marks an automatic rollback, on the ReplicaSet and the Deployment."""

_NOT_COPIED: Final = frozenset(
    (
        "kubectl.kubernetes.io/last-applied-configuration",
        REVISION,
        REVISION_HISTORY,
        DESIRED_REPLICAS,
        MAX_REPLICAS,
        LAST_COMPLETE,
        ROLLED_BACK,
        "deprecated.deployment.rollback.to",
    )
)
_LONGEST_NAME: Final = 253
_HISTORY_LIMIT: Final = 2000


def find_new_replica_set(d: Deployment, sets: Iterable[ReplicaSet]) -> ReplicaSet | None:
    """Return the ReplicaSet with the Deployment's current pod template, or None.

    Among several exact matches the oldest wins; among inexact ones, the highest revision.
    """
    same, exactly = find_matching_template(d.spec.template, sets, lambda rs: rs.spec.template)
    return min(same, key=age_sort_key) if exactly else max(same, key=revision_of, default=None)


def age_sort_key(rs: ReplicaSet) -> tuple[str, str]:
    """Return a sort key that orders ReplicaSets by `creationTimestamp`, then by name."""
    return rs.metadata.creation_timestamp or "", rs.metadata.name


def revision_of(rs: ReplicaSet) -> int:
    """Return the ReplicaSet's `deployment.kubernetes.io/revision` annotation, 0 if it has none."""
    return integer_annotation(rs, REVISION, default=0)


def integer_annotation(rs: ReplicaSet, annotation: str, *, default: int) -> int:
    """Return the number in a ReplicaSet's annotation; `default` if a user wrote anything else."""
    text = rs.metadata.annotations.get(annotation, "")
    return int(text) if re.fullmatch(r"[0-9]{1,19}", text) else default  # int64


def next_revision(old: Sequence[ReplicaSet]) -> int:
    """Return the highest revision among the `old` ReplicaSets, plus one."""
    return max(map(revision_of, old), default=0) + 1


def new_replica_set_annotations(
    d: Deployment, rs: ReplicaSet | None, revision: int
) -> dict[str, str]:
    """Return the annotations that the new ReplicaSet should have.

    The Deployment's own are copied (kubectl reads `kubernetes.io/change-cause` there). A
    ReplicaSet that gets a higher revision remembers the one that it had.
    """
    wanted = {k: v for k, v in d.metadata.annotations.items() if k not in _NOT_COPIED}
    have = {} if rs is None else rs.metadata.annotations
    result = {**have, **wanted}
    if rs is None or revision_of(rs) < revision:
        result[REVISION] = str(revision)
        if have.get(REVISION):
            past = [p for p in have.get(REVISION_HISTORY, "").split(",") if p]
            history = ",".join([*past, have[REVISION]])
            while len(history) > _HISTORY_LIMIT:
                history = history.partition(",")[2]
            result[REVISION_HISTORY] = history
    return result


def replica_annotations(d: Deployment, max_surge: int) -> dict[str, str]:
    """Return a ReplicaSet's `desired-replicas` and `max-replicas` annotations.

    They record the Deployment's size, for later proportional scaling.
    """
    return {DESIRED_REPLICAS: str(d.replicas), MAX_REPLICAS: str(d.replicas + max_surge)}


def replica_set_name(d: Deployment) -> str:
    """Return the new ReplicaSet's name: the Deployment's, cut to fit, plus the template hash."""
    ending = f"-{_pod_template_hash(d)}"
    return d.metadata.name[: _LONGEST_NAME - len(ending)].rstrip(".") + ending


def _pod_template_hash(d: Deployment) -> str:
    return template_hash(d.spec.template, d.status.collision_count or 0)


def new_replica_set(d: Deployment, replicas: int, annotations: Mapping[str, str]) -> Json:
    """Build the ReplicaSet of the current template."""
    text = _pod_template_hash(d)
    template = dict(d.spec.template)
    meta = dict(template.get("metadata") or {})
    meta["labels"] = {**(meta.get("labels") or {}), HASH_LABEL: text}
    template["metadata"] = meta
    selector = to_dict(d.spec.selector)
    selector = {k: v for k, v in selector.items() if v}
    selector["matchLabels"] = {**d.spec.selector.match_labels, HASH_LABEL: text}
    return {
        "apiVersion": REPLICA_SET.api_version,
        "kind": REPLICA_SET.kind,
        "metadata": {
            "name": replica_set_name(d),
            "namespace": d.metadata.namespace,
            "labels": meta["labels"],
            "annotations": dict(annotations),
            "ownerReferences": [controller_reference(DEPLOYMENT, d.metadata)],
        },
        "spec": {
            "replicas": replicas,
            "minReadySeconds": d.spec.min_ready_seconds,
            "selector": selector,
            "template": template,
        },
    }
