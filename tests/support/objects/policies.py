"""Pods and NetworkPolicies on a fake API server."""

from typing import Any

import orjson
import yaml

from wherry.api import kinds
from wherry.client.api import Api
from wherry.host.policy_request import PodIdentity


def pod(key: str, *addresses: str, node: str = "node-1", web: int = 80) -> PodIdentity:
    """Return a pod with its name as label `pod`, and with the named TCP port `web`."""
    namespace, name = key.split("/")
    return PodIdentity(namespace, name, node, {"pod": name}, addresses, (("web", "TCP", web),))


def pod_object(one: PodIdentity) -> dict[str, Any]:
    ports = [{"name": n, "protocol": p, "containerPort": c} for n, p, c in one.named_ports]
    return {
        "metadata": {"namespace": one.namespace, "name": one.name, "labels": one.labels},
        "spec": {"nodeName": one.node, "containers": [{"name": "c", "ports": ports}]},
        "status": {"podIPs": [{"ip": address} for address in one.addresses]},
    }


async def create_pod(api: Api, one: PodIdentity) -> None:
    await api.create(kinds.POD, orjson.dumps(pod_object(one)), one.namespace)


def policy_object(key: str, spec: str) -> dict[str, Any]:
    """Return a policy whose spec is the inside of a YAML flow mapping."""
    namespace, name = key.split("/")
    return {
        "metadata": {"namespace": namespace, "name": name},
        "spec": yaml.safe_load(f"{{{spec}}}"),
    }


async def create_policy(api: Api, key: str, spec: str) -> None:
    body = orjson.dumps(policy_object(key, spec))
    await api.create(kinds.NETWORK_POLICY, body, key.partition("/")[0])
