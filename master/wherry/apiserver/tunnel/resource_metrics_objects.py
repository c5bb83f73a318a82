"""Makes NodeMetrics and PodMetrics from the agents' summaries. Pure."""

import math
from collections.abc import Iterable, Mapping

from wherry.api import Object
from wherry.api.objects import ObjectMeta
from wherry.api.times import format_time, parse_time
from wherry.kinds.metrics import GROUP, VERSION


def node_metrics(meta: ObjectMeta, summary: Object) -> Object:
    """Return the NodeMetrics of a node from its agent's `/stats/summary`."""
    used = summary["node"]
    return {
        "kind": "NodeMetrics",
        "apiVersion": f"{GROUP}/{VERSION}",
        "metadata": _build_metadata(meta.name, "", meta.labels, used["cpu"]["time"]),
        "timestamp": _truncate_to_seconds(used["cpu"]["time"]),
        "window": _format_window(summary),
        "usage": _cpu_and_memory_usage(used),
    }


def pod_metrics(pods: Iterable[Object], summaries: Iterable[Object]) -> list[Object]:
    """Return PodMetrics for those `pods` that have CPU usage in the `summaries`, in order."""
    used = {pod["podRef"]["uid"]: (s, pod) for s in summaries for pod in s["pods"]}
    found = []
    for pod in pods:
        meta = pod["metadata"]
        if meta["uid"] not in used:
            continue
        summary, stats = used[meta["uid"]]
        containers = [c for c in stats["containers"] if "usageNanoCores" in c["cpu"]]
        if not containers:
            continue
        time = stats["cpu"]["time"]
        labels = meta.get("labels", {})
        found.append(
            {
                "kind": "PodMetrics",
                "apiVersion": f"{GROUP}/{VERSION}",
                "metadata": _build_metadata(meta["name"], meta["namespace"], labels, time),
                "timestamp": _truncate_to_seconds(time),
                "window": _format_window(summary),
                "containers": [
                    {"name": c["name"], "usage": _cpu_and_memory_usage(c)} for c in containers
                ],
            }
        )
    return found


def _build_metadata(name: str, namespace: str, labels: Mapping[str, str], time: str) -> Object:
    meta: Object = {"name": name, "creationTimestamp": _truncate_to_seconds(time)}
    if namespace:
        meta["namespace"] = namespace
    if labels:
        meta["labels"] = dict(labels)
    return meta


def _truncate_to_seconds(time: str) -> str:
    return format_time(math.floor(parse_time(time)))


def _format_window(summary: Object) -> str:
    """Return a summary's measuring window as a Go duration, like metrics-server: `1.002s`."""
    return f"{summary['node'].get('windowSeconds', 0):g}s"


def _cpu_and_memory_usage(stats: Object) -> Object:
    return {
        "cpu": f"{stats['cpu'].get('usageNanoCores', 0)}n",
        "memory": f"{stats['memory'].get('workingSetBytes', 0) // 1024}Ki",
    }
