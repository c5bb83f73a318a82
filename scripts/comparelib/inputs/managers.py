"""Sequences of apply, patch and update on one object, by three managers."""

from collections.abc import Callable, Iterator
from random import Random
from typing import Any

from comparelib.case import (
    APPLY,
    CUSTOM_GROUP,
    FRESH,
    JSON_PATCH,
    MERGE,
    STRATEGIC,
    Case,
    Object,
    Request,
)
from comparelib.inputs.world import World, collection_of, definition

_TEXT = {"type": "string"}
_NUMBER = {"type": "integer"}
_SHARED = {
    "type": "object",
    "properties": {
        "size": {"type": "integer", "default": 1},
        "note": {"type": "string", "nullable": True},
        "tls": {
            "type": "object",
            "properties": {"secret": _TEXT, "enabled": {"type": "boolean", "default": True}},
        },
        "map": {"type": "object", "additionalProperties": _TEXT},
        "atomic": {
            "type": "object",
            "additionalProperties": _TEXT,
            "x-kubernetes-map-type": "atomic",
        },
        "set": {"type": "array", "items": _TEXT, "x-kubernetes-list-type": "set"},
        "keyed": {
            "type": "array",
            "x-kubernetes-list-type": "map",
            "x-kubernetes-list-map-keys": ["name"],
            "items": {
                "type": "object",
                "required": ["name"],
                "properties": {"name": _TEXT, "value": _NUMBER},
            },
        },
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": True},
    },
}


def _some(rng: Random, **choices: tuple[Any, ...]) -> Object:
    """Return about half of the fields, each with one of its values."""
    return {name: rng.choice(values) for name, values in choices.items() if rng.random() < 0.45}


def _names(rng: Random) -> list[str]:
    return rng.sample("abcd", rng.randrange(4))


def _map(rng: Random) -> Object:
    return {name: rng.choice("12") for name in _names(rng)}


def _deployment(rng: Random) -> Object:
    http = {"httpGet": {"port": 80}}
    container = _some(
        rng,
        env=([{"name": name} | _some(rng, value=("", "1")) for name in _names(rng)],),
        livenessProbe=(http, {"tcpSocket": {"port": 80}}, http | {"periodSeconds": 5}),
        lifecycle=({"preStop": http},),
        resources=({}, {"limits": {"cpu": "1"}}, None),
        ports=([{"containerPort": 80}], [{"containerPort": 81, "protocol": "UDP"}]),
    )
    volume = rng.choice(({"configMap": {"name": "a"}}, {"secret": {"secretName": "a"}}))
    pod = _some(
        rng, volumes=([{"name": "v", **volume}],), hostPID=(False, True), nodeSelector=(_map(rng),)
    )
    pod["containers"] = [{"name": "c", "image": "c:1", **container}]
    labels = {"app": "a"}
    spec = _some(
        rng,
        replicas=(0, 2, None),
        strategy=({"type": "Recreate"}, {"rollingUpdate": {"maxSurge": 1}}),
    )
    template = {"metadata": {"labels": labels}, "spec": pod}
    return {"spec": spec | {"selector": {"matchLabels": labels}, "template": template}}


def _service(rng: Random) -> Object:
    ports = [{"name": name, "port": ord(name)} for name in _names(rng) or "a"]
    spec = _some(
        rng,
        type=("ClusterIP", "NodePort", "LoadBalancer"),
        sessionAffinity=("None", "ClientIP"),
        selector=(_map(rng),),
        externalIPs=(["192.0.2.1"],),
    )
    return {"spec": spec | {"ports": ports}}


def _autoscaler(rng: Random) -> Object:
    behavior = (
        {"scaleUp": {"stabilizationWindowSeconds": 5}},
        {"scaleDown": {"selectPolicy": "Min"}},
    )
    spec = _some(rng, behavior=behavior, minReplicas=(1, 2))
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}
    return {"spec": spec | {"maxReplicas": 3, "scaleTargetRef": target}}


def _config_map(rng: Random) -> Object:
    return _some(rng, data=(_map(rng), _map(rng), None))


def _shared(rng: Random) -> Object:
    spec = _some(
        rng,
        size=(1, 2, None),
        note=("a", None),
        tls=({"secret": "a"}, {"enabled": False}, {}),
        map=(_map(rng),),
        atomic=(_map(rng),),
        set=(_names(rng),),
        keyed=([{"name": name} | _some(rng, value=(1, 2)) for name in _names(rng)],),
        free=(_some(rng, x=(1, True, None, [1]), y=(_map(rng), None)),),
    )
    return {"spec": spec}


_KINDS: dict[str, Callable[[Random], Object]] = {
    "Deployment": _deployment,
    "Service": _service,
    "HorizontalPodAutoscaler": _autoscaler,
    "ConfigMap": _config_map,
    "Shared": _shared,
}


def cases(world: World, rng: Random) -> Iterator[Case]:
    yield definition("Shared", _SHARED)
    world.wait_for("Shared")
    while True:
        [kind] = rng.choices(list(_KINDS), (4, 2, 1, 1, 4))
        version = f"{CUSTOM_GROUP}/v1"
        path = f"{collection_of(kind)}/{FRESH}"
        if kind != "Shared":
            sample = world.sample(kind)
            version = sample.object["apiVersion"]
            path = f"{sample.collection}/{FRESH}"
        requests = []
        for step in range(rng.randrange(2, 8)):
            metadata = {"name": FRESH} | _some(rng, labels=(_map(rng),))
            obj = {"apiVersion": version, "kind": kind, "metadata": metadata} | _KINDS[kind](rng)
            requests.append(_write(rng, path, obj, first=step == 0))
        yield Case(requests, leaves=path)


def _write(rng: Random, path: str, obj: Object, *, first: bool) -> Request:
    kind = obj["kind"]
    at = f"{path}?fieldManager={rng.choice('aabc')}"
    [way] = rng.choices(
        ("apply", "force", "merge", "strategic", "json", "update"), (6, 4, 1, 1, 1, 1)
    )
    if first or way in ("apply", "force"):
        return Request(f"{kind} apply", "PATCH", at + "&force=true" * (way == "force"), obj, APPLY)
    if way == "update":
        return Request(f"{kind} update", "PUT", at, obj, writes_back=True)
    if way == "json":
        patch = [
            {"op": "add", "path": f"/{name}", "value": obj[name]}
            for name in ("spec", "data")
            if name in obj
        ]
        return Request(f"{kind} patch", "PATCH", at, patch, JSON_PATCH)
    return Request(f"{kind} patch", "PATCH", at, obj, MERGE if way == "merge" else STRATEGIC)
