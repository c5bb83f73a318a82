"""Objects of a mesh in the namespace `shop`, as the API server would store them."""

from collections.abc import Iterable, Sequence
from typing import Any

import yaml

from wherry.addons.mesh.objects import DECODERS
from wherry.api import mesh
from wherry.api.kinds import Kind

Json = dict[str, Any]
KINDS: dict[str, Kind] = {kind.kind: kind for kind in DECODERS}


def obj(kind: str, key: str, spec: Any = None, **more: Any) -> Json:
    """`key` is NAME or NAMESPACE/NAME; `spec` may be YAML."""
    namespace, _, name = key.rpartition("/")
    meta = {"name": name, "namespace": namespace or "shop", **more.pop("metadata", {})}
    spec = yaml.safe_load(spec) if isinstance(spec, str) else spec
    return {"kind": kind, "metadata": meta, **({} if spec is None else {"spec": spec}), **more}


def pod(key: str, ip: str, *, sidecar: bool = True, node: str = "n1", **labels: str) -> Json:
    """The pod `APP-VERSION` has these two labels, and the ServiceAccount APP."""
    app, _, version = key.rpartition("/")[2].partition("-")
    spec: Json = {"nodeName": node, "serviceAccountName": app, "containers": [{"name": "app"}]}
    if sidecar:
        spec["initContainers"] = [{"name": mesh.SIDECAR}]
        spec["volumes"] = [{"name": mesh.IDENTITY_VOLUME}]
    meta = {"labels": {"app": app, "version": version, **labels}, "uid": key.replace("/", ".")}
    return obj("Pod", key, spec, metadata=meta, status={"phase": "Running", "podIP": ip})


def service(
    name: str, ip: str, ports: Sequence[tuple[str, int, int]] = (("http", 80, 8080),), **spec: Any
) -> Json:
    """Each port is a name, a number and a target."""
    listed = [{"name": n, "port": port, "targetPort": target} for n, port, target in ports]
    return obj(
        "Service", name, {"clusterIP": ip, "selector": {"app": name}, "ports": listed, **spec}
    )


def endpoints(of: Json, pods: Iterable[Json], **conditions: bool) -> Json:
    """The EndpointSlice of a Service."""
    name = of["metadata"]["name"]
    return obj(
        "EndpointSlice",
        name,
        metadata={"labels": {"kubernetes.io/service-name": name}},
        addressType="IPv4",
        ports=[{"name": p["name"], "port": p["targetPort"]} for p in of["spec"]["ports"]],
        endpoints=[
            {
                "addresses": [each["status"]["podIP"]],
                "conditions": conditions,
                "targetRef": {"kind": "Pod", "namespace": "shop", "name": each["metadata"]["name"]},
            }
            for each in pods
        ],
    )


def settings(**data: str) -> Json:
    """The ConfigMap; `_` in a key stands for a dot."""
    keys = {key.replace("_", "."): value for key, value in data.items()}
    return obj("ConfigMap", "kube-system/wherry-mesh", data=keys)
