"""Plays the kubelets of a story's nodes.

A pod's image says what it does, so that faults follow a rollout: `good` becomes ready, `broken`
never does, and `fatal` also makes its node NotReady. Times are backdated, so that no story waits
for `minReadySeconds` or a back-off.
"""

from ipaddress import IPv4Address
from itertools import count

from comparelib.controllers.cluster import Stage, path_of
from wherry.api import Json
from wherry.api.times import format_time
from wherry.testing.virtual_time_loop import REAL

AGE_HOURS = "example.com/age-hours"
"""A pod's annotation: how long ago it has started."""
_addresses = count(int(IPv4Address("10.128.0.1")))


def hours_ago(hours: float) -> str:
    return format_time(REAL.now() - 3600 * hours)


def readiness(*, ready: bool) -> Json:
    """Return the status of a pod or node with only the condition Ready."""
    return {
        "conditions": [{"type": "Ready", "status": str(ready), "lastTransitionTime": hours_ago(1)}]
    }


def exited(code: int) -> Json:
    """Return the status of a pod whose container has ended."""
    state = {"terminated": {"exitCode": code, "finishedAt": hours_ago(1)}}
    container = {
        "name": "c",
        "state": state,
        "image": "i",
        "imageID": "i",
        "ready": False,
        "restartCount": 0,
    }
    phase = "Failed" if code else "Succeeded"
    return {"phase": phase, "containerStatuses": [container], **readiness(ready=False)}


def is_finished(pod: Json) -> bool:
    return pod["status"]["phase"] in ("Succeeded", "Failed")


async def write_status(stage: Stage, obj: Json, status: Json) -> int:
    meta = obj["metadata"]
    body = {"metadata": {"uid": meta["uid"]}, "status": status}
    path = path_of(obj["kind"], f"{meta['name']}/status")
    return await stage.send("PATCH", path, body, patch="strategic-merge")


async def react(stage: Stage, obj: Json) -> None:
    """Act on a changed object as a kubelet would, or a CSI driver's attacher."""
    if obj["kind"] == "Pod":
        await sync_pod(stage, obj)
    elif obj["kind"] == "VolumeAttachment" and not obj.get("status", {}).get("attached"):
        await write_status(stage, obj, {"attached": True})


async def sync_pod(stage: Stage, pod: Json) -> None:
    """Take a pod one step further; the watch event of that write brings the next."""
    node = stage.objects.get(("Node", pod["spec"].get("nodeName", "")))
    if node is None:
        return
    if "deletionTimestamp" in pod["metadata"]:
        if not stage.stops_slowly:
            await _stop(stage, pod)
    elif pod["status"]["phase"] == "Pending" and _can_start(stage, pod, node):
        await _start(stage, pod, node)


def _can_start(stage: Stage, pod: Json, node: Json) -> bool:
    tolerated = {each.get("key") for each in pod["spec"].get("tolerations", ())}
    evicting = {t["key"] for t in node["spec"].get("taints", ()) if t["effect"] == "NoExecute"}
    return evicting <= tolerated and pod["metadata"]["name"] not in stage.stuck_pods


async def _start(stage: Stage, pod: Json, node: Json) -> None:
    image = pod["spec"]["containers"][0]["image"]
    address = str(IPv4Address(next(_addresses)))
    status = {
        "phase": "Running",
        "podIP": address,
        "podIPs": [{"ip": address}, {"$patch": "replace"}],
        "startTime": hours_ago(int(pod["metadata"].get("annotations", {}).get(AGE_HOURS, 1))),
    }
    await write_status(stage, pod, status | readiness(ready=image.startswith("good")))
    if image.startswith("fatal"):
        await write_status(stage, node, readiness(ready=False))


async def _stop(stage: Stage, pod: Json) -> None:
    meta = pod["metadata"]
    if not is_finished(pod):
        has_run = pod["status"]["phase"] == "Running"
        await write_status(stage, pod, exited(143) if has_run else {"phase": "Failed"})
    elif meta.get("deletionGracePeriodSeconds"):
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": meta["uid"]}}
        await stage.send("DELETE", path_of("Pod", meta["name"]), options)
