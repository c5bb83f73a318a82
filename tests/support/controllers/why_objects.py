"""Objects with the status that a running cluster would have given them, for `MemoryReader`."""

from collections.abc import Mapping
from typing import Any

from support.controllers.why_questions import made, pod, service
from support.controllers.why_reader import NOW, MemoryReader
from wherry.api.kinds import KINDS
from wherry.api.times import format_time
from wherry.explain.reader import CachedReader

Json = dict[str, Any]
LONG_AGO = format_time(NOW - 3000)
_OF_CLUSTER = {kind.kind for kind in KINDS if not kind.namespaced}


def stored(obj: Json) -> Json:
    """Add what the API server adds; the namespace is `shop`."""
    place = {} if obj["kind"] in _OF_CLUSTER else {"namespace": "shop"}
    meta = {"uid": f"{obj['kind']}-{obj['metadata']['name']}", "creationTimestamp": LONG_AGO}
    return obj | {"metadata": place | meta | obj["metadata"]}


def memory(*objects: Json, forbidden: tuple[str, ...] = ()) -> MemoryReader:
    """Return a cluster in which later objects replace earlier ones of their name."""
    by_name = {
        (o["kind"], o["metadata"].get("namespace"), o["metadata"]["name"]): o
        for o in map(stored, objects)
    }
    return MemoryReader(by_name.values(), forbidden=forbidden)


def reader(*objects: Json, forbidden: tuple[str, ...] = ()) -> CachedReader:
    return CachedReader(memory(*objects, forbidden=forbidden))


def owned(obj: Json, kind: str, name: str) -> Json:
    owner = {"kind": kind, "name": name, "uid": f"{kind}-{name}", "controller": True}
    return obj | {"metadata": obj["metadata"] | {"ownerReferences": [owner]}}


def node(name: str, ready: str = "True") -> Json:
    condition = {"type": "Ready", "status": ready, "lastTransitionTime": LONG_AGO}
    return made("Node", name, status={"conditions": [condition]})


def running(name: str, address: str, on: str, port: int = 0, app: str = "", **spec: Any) -> Json:
    obj = pod(name, port, nodeName=on, **spec)
    obj["metadata"]["labels"] = {"app": app or name}
    status = {
        "phase": "Running",
        "podIPs": [{"ip": address}],
        "conditions": [{"type": "Ready", "status": "True"}],
        "containerStatuses": [{"name": "main", "ready": True, "state": {"running": {}}}],
    }
    return obj | {"status": status}


def stuck(obj: Json, state: Mapping[str, Any]) -> Json:
    """Return a running pod with its container in another state."""
    containers = [{"name": "main", "state": state}]
    return obj | {"status": obj["status"] | {"conditions": [], "containerStatuses": containers}}


def served(name: str, *pods: Json, target: int = 8080, **spec: Any) -> list[Json]:
    """Return a Service of port 80, and its EndpointSlice."""
    spec = {"clusterIP": "10.96.0.80", **spec}
    endpoints = [
        {
            "addresses": [each["status"]["podIPs"][0]["ip"]],
            "nodeName": each["spec"]["nodeName"],
            "targetRef": {"name": each["metadata"]["name"]},
        }
        for each in pods
    ]
    one = made(
        "EndpointSlice",
        name,
        meta={"labels": {"kubernetes.io/service-name": name}},
        addressType="IPv6" if ":" in spec["clusterIP"] else "IPv4",
        ports=[{"port": target}],
        endpoints=endpoints,
    )
    return [service(name, 80, target, **spec), one | {"apiVersion": "discovery.k8s.io/v1"}]


def lease(number: int, of: str, **fields: Any) -> Json:
    data = {"VtepMAC": f"02:00:00:00:00:0{number}"}
    usual = {
        "node": of,
        "PublicIP": f"192.0.2.{number}",
        "BackendType": "vxlan",
        "BackendData": data,
    }
    return (
        made("SubnetLease", f"10.244.{number}.0-24")
        | usual
        | {"apiVersion": "wherry.io/v1"}
        | fields
    )


NETWORK = (
    made("NetworkConfig", "config") | {"apiVersion": "wherry.io/v1"},
    made("Namespace", "shop"),
    node("a"),
    node("b"),
    lease(1, "a"),
    lease(2, "b"),
)
