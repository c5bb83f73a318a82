"""The idle pods that scenarios start, and the containers of pods as the kernel sees them."""

import json
import signal
from collections.abc import Collection, Sequence
from typing import Any

from lablib import processes
from lablib.chaos import census
from lablib.errors import LabError
from lablib.kubectl import Kubectl, has_condition
from lablib.layout import Layout
from lablib.waiting import until


def idle_pod(name: str, node: str) -> dict[str, Any]:
    metadata = {"name": name, "labels": {"app": name}}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": _spec(nodeName=node)}


def idle_deployment(name: str, replicas: int, **spec: Any) -> dict[str, Any]:
    labels = {"app": name}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": _spec(**spec)},
        },
    }


def _spec(**more: Any) -> dict[str, Any]:
    sleeper = {"name": "sleep", "image": "busybox", "command": ["sleep", "1000000"]}
    return {"terminationGracePeriodSeconds": 0, "containers": [sleeper], **more}


def create(kubectl: Kubectl, *objects: Any) -> None:
    listed = {"apiVersion": "v1", "kind": "List", "items": objects}
    kubectl("create", "--validate=false", "-f", "-", stdin=json.dumps(listed))


def start(kubectl: Kubectl, pods: Sequence[Any], timeout_s: float) -> None:
    """Create pods in the namespace of `kubectl`, and wait until they are ready."""
    create(kubectl, *pods)
    wait_until_ready(kubectl, [pod["metadata"]["name"] for pod in pods], timeout_s)


def wait_until_ready(kubectl: Kubectl, names: Sequence[str], timeout_s: float) -> None:
    def all_ready() -> bool:
        ready = {p["metadata"]["name"] for p in kubectl.items("pods") if has_condition(p, "Ready")}
        if waiting := [name for name in names if name not in ready]:
            raise LabError(f"not ready: {', '.join(waiting)}")
        return True

    until(all_ready, "the start of new pods", timeout_s=timeout_s, interval_s=0.5)


def containers(layout: Layout, uids: Collection[str]) -> list[census.Contained]:
    """Return the oldest process of each container of these pods, without the sandboxes."""
    oldest: dict[str, census.Contained] = {}
    for one in sorted(census.contained(layout), key=lambda each: each.process.started):
        if one.pod_uid in uids and not one.name.startswith(("pause", "runc")):
            oldest.setdefault(one.container_id, one)
    return list(oldest.values())


def crash(container: census.Contained) -> None:
    """SIGKILL a container, and wait for its end."""
    if not processes.send(container.process, signal.SIGKILL):
        raise LabError(f"the container {container.container_id[:12]} had died before")
    processes.wait_for_end([container.process], timeout_s=60)
