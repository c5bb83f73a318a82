"""Random pods that come to rest: each container's fate follows from its spec, not from timing.

Most choices are harmless, so that a pod gets far enough to show the one or two that are not.
Containers that last serve HTTP on a port of their own; nothing listens on `CLOSED_PORT`.
"""

from random import Random
from typing import Any

Json = dict[str, Any]

IMAGE = "busybox:1"
CLOSED_PORT = 81
SETTINGS = "settings"
"""The name of a ConfigMap and of a Secret, each with the one key `key`."""
_GRACE_S = 4


def pod_spec(rng: Random) -> Json:
    """Return the spec of a pod, without its node."""
    before = rng.choices(["init", "sidecar"], k=rng.choice([0, 0, 0, 1, 1, 2]))
    roles = [*before, *["app"] * rng.choice([1, 1, 1, 2])]
    containers = [_container(rng, role, number) for number, role in enumerate(roles)]
    spec: Json = {
        "restartPolicy": rng.choice(["Always", "OnFailure", "Never"]),
        "terminationGracePeriodSeconds": _GRACE_S,
        "automountServiceAccountToken": rng.random() < 0.2,
        "initContainers": containers[: len(before)],
        "containers": containers[len(before) :],
        "volumes": [{"name": "state", "emptyDir": {}}],
    }
    if rng.random() < 0.12:
        spec["volumes"].append({"name": "files", **_volume(rng)})
        containers[-1]["volumeMounts"].append({"name": "files", "mountPath": "/files"})
    if rng.random() < 0.05:
        spec["readinessGates"] = [{"conditionType": "example.test/open"}]
    if rng.random() < 0.03:
        spec["imagePullSecrets"] = [{"name": "missing"}]
    return spec


def _container(rng: Random, role: str, number: int) -> Json:
    name = f"{role}{number}"
    port = 8080 + number
    lasts = rng.random() < {"init": 0.05, "sidecar": 0.9, "app": 0.7}[role]
    script = _server(rng, port) if lasts else _job(rng, role)
    if rng.random() < 0.15:
        script = f"[ -e /state/{name} ] || {{ : >/state/{name}; exit 7; }}; {script}"
        lasts = False  # a probe or hook would race with the first exit
    container: Json = {
        "name": name,
        "image": IMAGE,
        "command": ["sh", "-c", script],
        "volumeMounts": [{"name": "state", "mountPath": "/state"}],
    }
    if role == "sidecar":
        container["restartPolicy"] = "Always"
    if lasts and role != "init":
        container |= _probes(rng, port)
        container["lifecycle"] = _hooks(rng)
    if rng.random() < 0.2:
        container["terminationMessagePolicy"] = "FallbackToLogsOnError"
    if rng.random() < 0.2:
        container["resources"] = {rng.choice(["limits", "requests"]): {"memory": "64Mi"}}
    if rng.random() < 0.15:
        container |= _environment(rng)
    if rng.random() < 0.1:
        container |= rng.choice(_OBSTACLES)
    return container


def _server(rng: Random, port: int) -> str:
    on_term = rng.choice(
        ["exit 0", "exit 0", "exit 143", "echo bye >/dev/termination-log; exit 1", ""]
    )
    return f"trap '{on_term}' TERM; httpd -p {port} -h /etc; sleep 9999 & wait"


def _job(rng: Random, role: str) -> str:
    says = rng.choice(["", "echo one; echo two; ", "echo done >/dev/termination-log; "])
    if role == "sidecar":  # or it is chance whether a node sees it run, and goes on
        says += "sleep 3; "
    return f"{says}exit {rng.choice([0, 0, 0, 0, 1] if role == 'init' else [0, 0, 1, 42, 255])}"


def _probes(rng: Random, port: int) -> Json:
    passing: list[Json] = [
        {"exec": {"command": ["true"]}},
        {"httpGet": {"port": port, "path": "/passwd"}},
        {"tcpSocket": {"port": port}},
    ]
    failing: list[Json] = [
        {"exec": {"command": ["sh", "-c", "echo unwell; exit 1"]}},
        {"exec": {"command": ["no-such-program"]}},
        {"httpGet": {"port": port, "path": "/missing"}},
        {"httpGet": {"port": CLOSED_PORT}},
        {"httpGet": {"port": "unnamed"}},
        {"tcpSocket": {"port": CLOSED_PORT}},
        {"grpc": {"port": CLOSED_PORT}},
    ]
    timing = {"periodSeconds": 3, "timeoutSeconds": 5, "failureThreshold": 2}
    probes: Json = {
        kind: rng.choice(failing if rng.random() < 0.4 else passing) | timing
        for kind, share in (("startupProbe", 0.2), ("livenessProbe", 0.25), ("readinessProbe", 0.4))
        if rng.random() < share
    }
    # The kubelet's gRPC probe fails only at its timeout, so a kill would come at another time.
    for kind in ("startupProbe", "livenessProbe"):
        if "grpc" in probes.get(kind, ()):
            probes[kind] = {"tcpSocket": {"port": CLOSED_PORT}} | timing
    return probes


def _hooks(rng: Random) -> Json:
    handlers: list[Json] = [
        {"exec": {"command": ["true"]}},
        {"sleep": {"seconds": 1}},
        {"exec": {"command": ["sh", "-c", "sleep 1; echo no; exit 3"]}},
        {"httpGet": {"port": CLOSED_PORT}},
    ]
    # The pause gives the shell time to set its trap before a failed hook brings SIGTERM.
    return {
        kind: rng.choice(choices)
        for kind, choices in (("postStart", handlers[:3]), ("preStop", handlers))
        if rng.random() < 0.2
    }


def _environment(rng: Random) -> Json:
    source = rng.choice(["configMap", "secret"])
    reference = {"name": rng.choice([SETTINGS, "missing"]), "optional": rng.random() < 0.5}
    if rng.random() < 0.3:
        return {"envFrom": [{f"{source}Ref": reference}]}
    reference["key"] = rng.choice(["key", "missing"])
    return {"env": [{"name": "VALUE", "valueFrom": {f"{source}KeyRef": reference}}]}


def _volume(rng: Random) -> Json:
    name, key = rng.choice([(SETTINGS, "key"), (SETTINGS, "missing"), ("missing", "key")])
    common = {"items": [{"key": key, "path": "file"}], "optional": rng.random() < 0.4}
    volumes: list[Json] = [
        {"configMap": {"name": name, **common}},
        {"secret": {"secretName": name, **common}},
        {"projected": {"sources": [{"configMap": {"name": name, **common}}]}},
    ]
    return rng.choice(volumes)


_OBSTACLES: list[Json] = [
    {"command": ["no-such-program"]},
    {"image": "busybox:missing"},
    {"image": "busybox:missing", "imagePullPolicy": "Never"},
    {"image": "Busybox"},
    {"securityContext": {"runAsNonRoot": True}},
    {"securityContext": {"runAsNonRoot": True, "runAsUser": 0}},
]
