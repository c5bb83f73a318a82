"""Builds the pods of a Job, and reads their indexes, failures and finalizers. Pure.

A pod keeps the finalizer `batch.kubernetes.io/job-tracking` until it is counted, so it cannot
go unseen, whoever deletes it. The pod of an Indexed Job has its index in an annotation, a
label, its name, its host name and the environment of its containers.
Source: kubernetes `pkg/controller/job/indexed_job_utils.go`, `backoff_utils.go`.
"""

from collections.abc import Mapping
from typing import Any, Final

from wherry.api import Json
from wherry.api.conditions import find
from wherry.api.kinds import JOB, POD
from wherry.api.objects import Pod
from wherry.api.times import parse_time
from wherry.control.framework import Patch, controller_reference
from wherry.controllers.job.views import Job
from wherry.controllers.workload.template import generate_name

TRACKING: Final = "batch.kubernetes.io/job-tracking"
INDEX: Final = "batch.kubernetes.io/job-completion-index"
INDEX_FAILURES: Final = "batch.kubernetes.io/job-index-failure-count"
INDEX_IGNORED: Final = "batch.kubernetes.io/job-index-ignored-failure-count"
_INDEX_VARIABLE: Final = "JOB_COMPLETION_INDEX"
_LONGEST_PREFIX: Final = 58
"""The longest `generateName` of a Job's pod: the API server appends five characters, and a host
name has 63."""


def has_tracking_finalizer(pod: Pod) -> bool:
    """Tell whether the pod has the finalizer `batch.kubernetes.io/job-tracking`."""
    return TRACKING in pod.metadata.finalizers


def is_deleted_and_untracked(pod: Pod) -> bool:
    """Tell whether a terminating pod is counted already, or was stopped by its own Job."""
    return pod.metadata.deleting and not has_tracking_finalizer(pod)


def completion_index(pod: Pod) -> int | None:
    """Return the completion index, None where the pod has none."""
    text = pod.metadata.annotations.get(INDEX, "")
    return int(text) if text.isascii() and text.isdecimal() else None


def earlier_index_failures(pod: Pod) -> tuple[int, int]:
    """Return the (counted, ignored) earlier failures of the pod's index, from its annotations."""
    return _integer_annotation(pod, INDEX_FAILURES), _integer_annotation(pod, INDEX_IGNORED)


def _integer_annotation(pod: Pod, annotation: str) -> int:
    text = pod.metadata.annotations.get(annotation, "")
    return int(text) if text.isascii() and text.isdecimal() and len(text) <= 10 else 0


def finished_at(pod: Pod) -> float:
    """Return when the pod's last container ended, in epoch seconds, or the best estimate."""
    ends = [s.state.terminated or {} for s in pod.status.container_statuses]
    dates = [end.get("finishedAt") for end in ends]
    if dates and all(dates):
        return max(parse_time(date) for date in dates if date)
    ready = find(pod.status.conditions, "Ready")
    if ready is not None and ready.status == "False" and ready.last_transition_time:
        return parse_time(ready.last_transition_time)
    meta = pod.metadata
    if meta.deletion_timestamp is not None:
        return parse_time(meta.deletion_timestamp) - (meta.deletion_grace_period_seconds or 0)
    return parse_time(meta.creation_timestamp) if meta.creation_timestamp else 0.0


def remove_finalizer_patch(pod: Pod) -> Patch:
    """Return the patch that removes the pod's job-tracking finalizer, at its resourceVersion."""
    return tracking_finalizer_patch(pod, tracked=False)


def tracking_finalizer_patch(pod: Pod, *, tracked: bool) -> Patch:
    """Return the patch that adds (`tracked`) or removes the pod's job-tracking finalizer."""
    meta = pod.metadata
    others = [name for name in meta.finalizers if name != TRACKING]
    body = {"metadata": {"finalizers": [*others, *([TRACKING] if tracked else [])] or None}}
    return Patch(POD, meta.namespace, meta.name, body, uid=meta.uid, revision=meta.resource_version)


def new_pod(job: Job, index: int | None = None, failures: tuple[int, int] | None = None) -> Json:
    """Build a pod of the Job; the API server completes its name.

    Args:
        job: The Job.
        index: The completion index of an Indexed Job's pod.
        failures: See `earlier_index_failures`, where failures are counted for each index.
    """
    template = job.spec.template
    meta: Mapping[str, Any] = template.get("metadata") or {}
    spec: Json = template.get("spec") or {}
    labels = dict(meta.get("labels") or {})
    annotations = dict(meta.get("annotations") or {})
    prefix = generate_name(job.metadata.name)
    if index is not None:
        labels[INDEX] = annotations[INDEX] = str(index)
        spec = _with_hostname_and_index(spec, f"{job.metadata.name}-{index}")
        ending = f"-{index}-"
        prefix = job.metadata.name[: _LONGEST_PREFIX - len(ending)] + ending
    if failures is not None:
        counted, ignored = failures
        annotations[INDEX_FAILURES] = str(counted)
        if ignored:
            annotations[INDEX_IGNORED] = str(ignored)
    others = [name for name in meta.get("finalizers") or () if name != TRACKING]
    return {
        "apiVersion": POD.api_version,
        "kind": POD.kind,
        "metadata": {
            "generateName": prefix,
            "namespace": job.metadata.namespace,
            "labels": labels,
            "annotations": annotations,
            "finalizers": [*others, TRACKING],
            "ownerReferences": [controller_reference(JOB, job.metadata)],
        },
        "spec": spec,
    }


def _with_hostname_and_index(spec: Json, host_name: str) -> Json:
    """Return the pod's spec with its host name, and its index in every container's environment."""
    containers = {
        field: [_with_index_env_var(container) for container in spec[field]]
        for field in ("initContainers", "containers")
        if spec.get(field)
    }
    return {**spec, **containers, "hostname": host_name}


def _with_index_env_var(container: Json) -> Json:
    variables = container.get("env") or []
    if any(variable.get("name") == _INDEX_VARIABLE for variable in variables):
        return container
    source = {"fieldRef": {"fieldPath": f"metadata.labels['{INDEX}']"}}
    return {**container, "env": [*variables, {"name": _INDEX_VARIABLE, "valueFrom": source}]}
