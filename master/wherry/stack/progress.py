"""How far a workload has come, and what a second deploy changes. Pure."""

from collections.abc import Iterable, Sequence

from wherry.stack.model import COMPLETED, DIGEST, HEALTHY, ROLLBACK, STARTED, Object, Stack


def key(obj: Object) -> tuple[str, str]:
    """Return kind and name."""
    return obj["kind"], obj["metadata"]["name"]


def _digest(template: Object) -> str:
    return str(template["metadata"].get("annotations", {}).get(DIGEST, ""))


def counts(workload: Object) -> tuple[int, int]:
    """Return how many pods are available or have succeeded, and how many should."""
    spec, status = workload["spec"], workload.get("status", {})
    if workload["kind"] == "Job":
        return status.get("succeeded", 0), spec.get("completions", 1)
    if workload["kind"] == "DaemonSet":
        return status.get("numberAvailable", 0), status.get("desiredNumberScheduled", 0)
    return status.get("availableReplicas", 0), spec.get("replicas", 1)


def reached(workload: Object, pods: Iterable[Object]) -> set[str]:
    """Return the conditions of `depends_on` that the workload's newest template fulfils."""
    status = workload.get("status", {})
    have, wanted = counts(workload)
    if workload["kind"] == "Job":
        if have >= wanted:
            return {STARTED, HEALTHY, COMPLETED}
    elif status.get("observedGeneration", 0) >= workload["metadata"]["generation"]:
        updated = status.get("updatedReplicas", status.get("updatedNumberScheduled", 0))
        total = status.get("replicas", status.get("currentNumberScheduled", 0))
        if have == updated == total == wanted:
            return {STARTED, HEALTHY}
    started = any(
        "running" in container.get("state", {}) or container.get("lastState")
        for pod in pods
        if _digest(pod) == _digest(workload["spec"]["template"])
        for container in pod.get("status", {}).get("containerStatuses", ())
    )
    return {STARTED} if started else set()


def failure(desired: Object, actual: Object | None) -> str:
    """Return why waiting for the workload is useless; "" if it is not."""
    if actual is None:
        return "it was deleted"
    if _digest(actual["spec"]["template"]) != _digest(desired["spec"]["template"]):
        return "it was rolled back, or changed by another deploy"
    status = actual.get("status", {})
    # Until the new template has a pod, the condition may be that of the update before.
    current = status.get("observedGeneration", 0) >= actual["metadata"]["generation"]
    current = current and status.get("updatedReplicas", 0) > 0
    for condition in status.get("conditions", ()):
        failed = (condition["type"], condition["status"]) == ("Failed", "True")
        if failed or (current and condition.get("reason") == "ProgressDeadlineExceeded"):
            return str(condition.get("message", "it has failed"))
    return ""


def replacement(desired: Object, actual: Object) -> Object:
    """Return the strategic merge patch that gives a workload exactly the desired `spec`.

    Server-side apply would keep variables and volumes that a rollback has written, because they
    then belong to another manager. The pods' annotations stay, or `kubectl rollout restart` would
    be followed by a second restart.
    """
    template = desired["spec"]["template"]
    annotations = actual["spec"]["template"]["metadata"].get("annotations", {})
    metadata = template["metadata"] | {
        "annotations": annotations | template["metadata"]["annotations"]
    }
    rollback = {ROLLBACK: desired["metadata"].get("annotations", {}).get(ROLLBACK)}
    spec = desired["spec"] | {"template": template | {"metadata": metadata}, "$patch": "replace"}
    return {"metadata": {"annotations": rollback}, "spec": spec}


def to_prune(stack: Stack, actual: Iterable[Object], users: Sequence[Object]) -> list[Object]:
    """Return the stack's objects that its file no longer has.

    Claims stay, and so do ConfigMaps and Secrets that one of `users`, pods and ReplicaSets, mounts.
    """
    keep = {key(obj) for obj in stack.manifests()} | stack.external
    for user in users:
        for volume in user["spec"].get("template", user)["spec"].get("volumes", ()):
            keep.add(("ConfigMap", volume.get("configMap", {}).get("name", "")))
            keep.add(("Secret", volume.get("secret", {}).get("secretName", "")))
    return [o for o in actual if key(o) not in keep and o["kind"] != "PersistentVolumeClaim"]
