"""The known differences: patterns of lines in `known.toml`, and departures that end a story."""

import re
import tomllib
from functools import cache
from pathlib import Path
from typing import NamedTuple

from comparelib.controllers.cluster import Stage
from comparelib.controllers.kubelet import is_finished
from wherry.api import Json

_ENDLESS_WRITES = 100


class Pattern(NamedTuple):
    reason: str
    pattern: str
    example: str


def parse_patterns(text: str) -> list[Pattern]:
    """Raises ValueError if a pattern does not match its example."""
    patterns = [Pattern(**entry) for entry in tomllib.loads(text)["known"]]
    for each in patterns:
        if not re.fullmatch(each.pattern, each.example):
            raise ValueError(f"{each.pattern} does not match its example")
    return patterns


PATTERNS = parse_patterns(Path(__file__).with_name("known.toml").read_text())


@cache
def pattern_of(line: str) -> Pattern | None:
    return next((each for each in PATTERNS if re.fullmatch(each.pattern, line)), None)


def departure(theirs: Stage, ours: Stage) -> str | None:
    """Return the line for a situation in which Wherry acts otherwise on purpose, if this is one."""
    if _parallel_update_meets_unready_pod(theirs, ours):
        return "departure: a Parallel StatefulSet is updated while a lower pod is unready"
    if _has_old_daemon_on_lost_node(ours):
        return "departure: a NotReady node keeps its old daemon pod"
    if _has_only_endpoints_of_a_user(ours):
        return "departure: Endpoints that a user wrote outlive their Service"
    doomed = _pods_on_evicting_nodes(ours)
    if any(is_finished(pod) and "deletionTimestamp" not in pod["metadata"] for pod in doomed):
        return "departure: a NoExecute taint leaves finished pods"
    if ours.stops_slowly and any(map(_is_terminating_undisrupted, doomed)):
        return "departure: a NoExecute taint meets a terminating pod"
    if _has_finished_endpoint(theirs) and not _has_finished_endpoint(ours):
        return "departure: Kubernetes keeps a finished pod as an endpoint"
    if has_endless_reservation(theirs, ours):
        return "departure: Kubernetes reserves a claim for a finished pod again and again"
    if _job_failed_by_sigterm(theirs) and _job_only_stopped_pods(ours):
        return "departure: a pod that its Job has stopped meets the failure policy"
    return None


def has_endless_reservation(theirs: Stage, ours: Stage) -> bool:
    """Tell whether Kubernetes alone goes on writing while a finished pod names a shared claim."""
    return theirs.changes > ours.changes + _ENDLESS_WRITES and any(
        is_finished(pod) and "resourceClaimName" in claim
        for pod in theirs.all_of("Pod")
        for claim in pod["spec"].get("resourceClaims", ())
    )


def _job_failed_by_sigterm(stage: Stage) -> bool:
    return any(
        "exit code 143 matching FailJob" in condition.get("message", "")
        for job in stage.all_of("Job")
        for condition in job["status"].get("conditions", ())
    )


def _job_only_stopped_pods(stage: Stage) -> bool:
    has_deleted = any(event["reason"] == "SuccessfulDelete" for event in stage.all_of("Event"))
    return has_deleted and not any(job["status"].get("failed") for job in stage.all_of("Job"))


def _is_ready(obj: Json) -> bool:
    conditions = obj["status"].get("conditions", ())
    return any((each["type"], each["status"]) == ("Ready", "True") for each in conditions)


def _image(pod: Json) -> str:
    return str(pod["spec"]["containers"][0]["image"])


def _parallel_update_meets_unready_pod(theirs: Stage, ours: Stage) -> bool:
    """Tell whether Wherry waits and says so, or has replaced an unready pod ahead of its turn."""
    if not any(s["spec"]["podManagementPolicy"] == "Parallel" for s in ours.all_of("StatefulSet")):
        return False
    if any(event["reason"] == "UpdateBlocked" for event in ours.all_of("Event")):
        return True
    newest = _image(ours.all_of("StatefulSet")[0]["spec"]["template"])
    updated = {
        pod["metadata"]["name"]
        for pod in ours.all_of("Pod")
        if _image(pod) == newest or "deletionTimestamp" in pod["metadata"]
    }
    return any(
        pod["metadata"]["name"] in updated and _image(pod) != newest and not _is_ready(pod)
        for pod in theirs.all_of("Pod")
    )


def _has_old_daemon_on_lost_node(ours: Stage) -> bool:
    lost = {node["metadata"]["name"] for node in ours.all_of("Node") if not _is_ready(node)}
    return any(
        pod["spec"].get("nodeName") in lost and _image(pod) != _image(daemons["spec"]["template"])
        for daemons in ours.all_of("DaemonSet")
        for pod in ours.all_of("Pod")
    )


def _has_only_endpoints_of_a_user(ours: Stage) -> bool:
    return not (ours.all_of("Service") or ours.all_of("EndpointSlice")) and any(
        "endpoints.kubernetes.io/managed-by" not in endpoints["metadata"].get("labels", {})
        for endpoints in ours.all_of("Endpoints")
    )


def _pods_on_evicting_nodes(stage: Stage) -> list[Json]:
    tainted = {
        node["metadata"]["name"]
        for node in stage.all_of("Node")
        for taint in node["spec"].get("taints", ())
        if taint["effect"] == "NoExecute"
    }
    return [pod for pod in stage.all_of("Pod") if pod["spec"].get("nodeName") in tainted]


def _is_terminating_undisrupted(pod: Json) -> bool:
    types = {each["type"] for each in pod["status"].get("conditions", ())}
    return "deletionTimestamp" in pod["metadata"] and "DisruptionTarget" not in types


def _has_finished_endpoint(stage: Stage) -> bool:
    finished = {pod["metadata"]["name"] for pod in stage.all_of("Pod") if is_finished(pod)}
    return any(
        endpoint.get("targetRef", {}).get("name") in finished
        for each in stage.all_of("EndpointSlice")
        for endpoint in each.get("endpoints") or ()
    )
