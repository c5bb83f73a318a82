"""Translates a Compose project into a stack: a workload for each service. Pure."""

from graphlib import TopologicalSorter
from typing import Final

from wherry.stack import network
from wherry.stack.container import container, pod_settings, seconds
from wherry.stack.model import (
    COMPLETED,
    DIGEST,
    HEALTHY,
    ROLLBACK,
    STARTED,
    Keys,
    Object,
    Project,
    Stack,
    Workload,
    present,
)
from wherry.stack.mounts import Mounts
from wherry.stack.names import digest, object_name
from wherry.stack.placement import placement

_PROGRESS_DEADLINE_S: Final = 600
_REVISIONS: Final = 3
"""Each keeps its ConfigMaps and Secrets."""


def convert(project: Project) -> Stack:
    """Translate a project. The result must not be applied if it has refusals."""
    stack = Stack(project.name)
    top = Keys(project.model, "", stack)
    top.take("name")
    services = top.named("services")
    if not services:
        top.refuse("services", "there is none; do they all have a profile?")
    _check_names(top, "services", {name: name for name in services})
    volumes = project.model.get("volumes", {})
    prefix = f"{project.name}_"
    _check_names(
        top, "volumes", {k: v.get("name", k).removeprefix(prefix) for k, v in volumes.items()}
    )
    order = {name: [*service.values.get("depends_on", {})] for name, service in services.items()}
    mounts = {name: _mounts(project, top, name, stack) for name in services}
    done: dict[str, Workload] = {}
    for name in TopologicalSorter(order).static_order():  # the parser has refused cycles
        if name in services:
            done[name] = _workload(project, services[name], name, stack, mounts, done)
    stack.workloads = [*done.values()]
    single = {name for name, workload in done.items() if _never_two(workload.object)}
    network.add_names(project, services, stack, single)
    network.add_policies(top, services, stack)
    if unread := [*top.unread()]:
        stack.notes.append(f"no effect: {', '.join(unread)}")
    stack.notes = [*dict.fromkeys(stack.notes)]
    stack.refusals = [*dict.fromkeys(stack.refusals)]
    return stack


def _check_names(top: Keys, key: str, names: dict[str, str]) -> None:
    first: dict[str, str] = {}
    for entry, name in names.items():
        if (other := first.setdefault(object_name(name), name)) != name:
            top.child(key).refuse(entry, f"{other} is also called {object_name(name)} here")


def _never_two(workload: Object) -> bool:
    spec = workload["spec"]
    return bool(spec.get("replicas") == 1 and spec["strategy"]["type"] == "Recreate")


def _shape(project: Project, name: str, service: Keys) -> tuple[str, int]:
    """Return the kind of a service's workload, and its replicas."""
    deploy = service.child("deploy")
    kind = _kind(project, name, deploy)
    return kind, 1 if kind == "DaemonSet" else deploy.take("replicas", service.take("scale", 1))


def _mounts(project: Project, top: Keys, name: str, stack: Stack) -> Mounts:
    service = top.child("services").child(name)
    kind, replicas = _shape(project, name, service)
    mounts = Mounts(project, top, stack, single=replicas <= 1 and kind != "DaemonSet")
    mounts.read(service, name)
    return mounts


def _neighbours(name: str, mounts: dict[str, Mounts]) -> list[str]:
    """Return the services that need the same node as this one, itself included.

    If `c` mounts the claims of `a` and of `b`, those two must not start on different nodes.
    """
    group = [name]
    for member in group:  # the list grows
        claims = mounts[member].claims
        group += [other for other in mounts if other not in group and claims & mounts[other].claims]
    return sorted(map(object_name, group))


def _workload(
    project: Project,
    service: Keys,
    name: str,
    stack: Stack,
    all_mounts: dict[str, Mounts],
    done: dict[str, Workload],
) -> Workload:
    service.take("profiles")
    deploy, mounts = service.child("deploy"), all_mounts[name]
    kind, replicas = _shape(project, name, service)
    volumes = [*mounts.volumes.values()]
    if mounts.claims:
        if kind == "DaemonSet":
            deploy.refuse("mode", "global needs a volume on each node, and a claim is on one")
        elif replicas > 1:
            deploy.note("replicas", "all run on the node that has their claim")
    labels = network.selector(stack, name)
    main = container(service, object_name(name)) | present(
        ports=network.publish(service, name, stack), volumeMounts=[*mounts.mounts.values()]
    )
    pod = {
        **present(initContainers=[*mounts.init_containers.values()]),
        "containers": [main],
        **present(volumes=volumes),
        **pod_settings(service),
        **network.pod_network(service),
        **placement(
            service, labels, project.node if mounts.pinned else "", _neighbours(name, all_mounts)
        ),
    }
    needs, followed = _dependencies(service, done)
    annotations = {DIGEST: digest([pod, followed])}
    template = {"metadata": {"labels": labels, "annotations": annotations}, "spec": pod}
    spec: Object
    if kind == "Job":
        pod["restartPolicy"] = "Never"
        spec = {"completions": replicas, "parallelism": replicas, "backoffLimit": _retries(service)}
        made = stack.new("batch/v1", kind, object_name(name), spec=spec)
    else:
        _always_restart(service)
        spec = {"selector": {"matchLabels": labels}, "revisionHistoryLimit": _REVISIONS}
        made = stack.new("apps/v1", kind, object_name(name), spec=spec)
        # A second pod would write to the same files, or find the node's port taken.
        exclusive = mounts.writes or "ports" in main or "hostNetwork" in pod
        _updates(service, made, replicas, exclusive=exclusive)
    made["spec"]["template"] = template
    return Workload(made, needs)


def _kind(project: Project, name: str, deploy: Keys) -> str:
    mode = deploy.take("mode", "replicated")
    if mode not in ("replicated", "global", "replicated-job"):
        deploy.refuse("mode", f"{mode} is not supported")
    awaited = any(
        service.get("depends_on", {}).get(name, {}).get("condition") == COMPLETED
        for service in project.model["services"].values()
    )
    if awaited or mode == "replicated-job":
        return "Job"
    return "DaemonSet" if mode == "global" else "Deployment"


def _dependencies(service: Keys, done: dict[str, Workload]) -> tuple[dict[str, str], list[str]]:
    """Return the conditions to wait for, and the digests of the services to restart with."""
    needs, followed = {}, []
    for name, keys in service.named("depends_on").items():
        condition, restart = keys.take("condition", STARTED), keys.take("restart")
        if keys.take("required") is False and name in done:
            keys.note("required", "no effect: the deploy fails if this service does")
        if name not in done:  # not required, and of another profile
            continue
        template = done[name].object["spec"]["template"]
        if condition == HEALTHY and "readinessProbe" not in template["spec"]["containers"][0]:
            keys.note("condition", f"waits only for the start: {name} has no `healthcheck.test`")
        needs[done[name].name] = condition
        if restart:
            followed.append(template["metadata"]["annotations"][DIGEST])
    return needs, followed


def _retries(service: Keys) -> int:
    policy = service.child("deploy").child("restart_policy")
    condition, _, times = service.take("restart", "no").partition(":")
    if policy.take("condition", "any" if policy.values else condition) in ("no", "none"):
        return 0
    return int(policy.take("max_attempts", times if times.isdecimal() else 6))


def _always_restart(service: Keys) -> None:
    policy = service.child("deploy").child("restart_policy")
    for keys, key in ((service, "restart"), (policy, "condition")):
        if keys.take(key, "any") not in ("any", "always", "unless-stopped"):
            keys.note(key, "no effect: the container is restarted whenever it ends")


def _updates(service: Keys, workload: Object, replicas: int, *, exclusive: bool) -> None:
    """Write `update_config` into a Deployment or DaemonSet."""
    update, spec = service.child("deploy").child("update_config"), workload["spec"]
    start_first = update.take("order") == "start-first"
    if start_first and exclusive:
        update.note("order", "no effect: the old pod must first release its volume or port")
        start_first = False
    at_once = update.take("parallelism", 1) or "100%"
    surge, unavailable = (at_once, 0) if start_first else (0, at_once)
    steps = {"maxSurge": surge, "maxUnavailable": unavailable}
    rolling = {"type": "RollingUpdate", "rollingUpdate": steps}
    ready_s = max(seconds(update, "delay"), seconds(update, "monitor"))
    spec |= present(minReadySeconds=ready_s or None)
    if workload["kind"] == "DaemonSet":
        spec["updateStrategy"] = rolling
        return
    # With one replica, a rolling update would start the new pod while the old one terminates.
    recreate = not start_first and (replicas <= 1 or exclusive)
    if recreate and replicas > 1:
        service.child("deploy").note("replicas", "an update stops all before it starts new ones")
    start_s = seconds(service.child("healthcheck"), "start_period")
    spec |= {
        "replicas": replicas,
        "strategy": {"type": "Recreate"} if recreate else rolling,
        "progressDeadlineSeconds": _PROGRESS_DEADLINE_S + start_s + ready_s,
    }
    action = update.take("failure_action", "pause")
    if action == "rollback":
        workload["metadata"]["annotations"] = {ROLLBACK: "true"}
    elif action != "pause":
        update.note("failure_action", "no effect: an update stops at a pod that is not ready")
