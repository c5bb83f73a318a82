"""Every kind of workload does its work while the leading controller-manager dies in the middle.

Each story begins something, loses the leader, and ends as it would have ended with it.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final

from lablib import bringup, demo, network
from lablib.chaos.experiment import Experiment, aside, check_traffic
from lablib.errors import LabError
from lablib.kubectl import has_condition
from lablib.names import Host, Role
from lablib.waiting import CLOCK

LEASE: Final = "kube-controller-manager"
DONE_S: Final = 240.0
NAMESPACES: Final = 50
KEPT: Final = 3
"""How many of four pods a drain leaves running."""
OUT_OF_SERVICE: Final = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"
STAYS_S: Final = 10.0
"""How long a pod of a lost node is watched not to be replaced."""

_SLEEP: Final = {"name": "main", "image": "busybox", "command": ["sleep", "3600"]}
_BURN: Final = """\
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Burn(BaseHTTPRequestHandler):
    def do_GET(self):
        sum(range(500_000))
        self.send_response(204)
        self.end_headers()
ThreadingHTTPServer(("", 8080), Burn).serve_forever()
"""
_ASK: Final = "while :; do wget -q -T 5 -O /dev/null http://burn:8080/; done"


async def workloads(experiment: Experiment) -> None:
    """Tell every story, one after the other."""
    for story in (_rollout, _lost_node, _drain, _cron_job, _namespaces, _autoscaler):
        title = (story.__doc__ or "").partition("\n")[0].rstrip(".")
        with experiment.steps.step(title):
            await story(experiment)


async def _rollout(experiment: Experiment) -> None:
    """A rolling update under load loses no request."""
    rollout = ("-n", demo.NAMESPACE, f"deployment/{demo.SERVICE}")
    began_s = CLOCK.now()
    await aside(experiment.kubectl, "rollout", "restart", *rollout)
    async with _without_leader(experiment):
        status = partial(experiment.kubectl, "rollout", "status", *rollout, timeout_s=DONE_S)
        await aside(status)
    await check_traffic(experiment, began_s, CLOCK.now())


async def _lost_node(experiment: Experiment) -> None:
    """A lost node's pods are replaced; a StatefulSet's only when the node is out of service."""
    host = experiment.layout.of(Role.NODE)[-1]
    await _apply(experiment, _workload("Deployment", "web", 4), _workload("StatefulSet", "db", 2))
    await _ready(experiment, {"web": 4, "db": 2})
    (member,) = [p for p in await _pods(experiment, "db") if p["spec"]["nodeName"] == host.name]
    name = member["metadata"]["name"]
    uid = member["metadata"]["uid"]
    await aside(network.cut, experiment.layout, host)
    async with _without_leader(experiment):
        await _ready(experiment, {"web": 4}, besides=host)
        await _until(experiment, f"{name} being deleted", lambda: _is_deleted(experiment, name))
    await asyncio.sleep(STAYS_S)
    same = [p for p in await _pods(experiment, "db") if p["metadata"]["uid"] == uid]
    experiment.verdict.demand(bool(same), f"{name} was replaced while its node may still run it")
    await aside(experiment.kubectl, "taint", "node", host.name, OUT_OF_SERVICE)
    await _ready(experiment, {"db": 2}, besides=host)
    await aside(network.heal, experiment.layout, host)
    await aside(experiment.kubectl, "taint", "node", host.name, f"{OUT_OF_SERVICE}-")
    await aside(bringup.wait_for_nodes, experiment.layout, experiment.processes)


async def _drain(experiment: Experiment) -> None:
    """A drain leaves as many pods as the budget wants."""
    host = experiment.layout.of(Role.NODE)[0]
    budget = {"minAvailable": KEPT, "selector": {"matchLabels": {"app": "web"}}}
    await _apply(experiment, _object("policy/v1", "PodDisruptionBudget", "web", budget))
    await _ready(experiment, {"web": 4})
    fewest = 4
    drain = ("drain", host.name, "--pod-selector=app=web", f"--timeout={DONE_S:g}s")
    async with _without_leader(experiment):
        done = asyncio.create_task(aside(partial(experiment.kubectl, *drain, timeout_s=DONE_S)))
        while not done.done():
            fewest = min(fewest, sum(map(_is_ready, await _pods(experiment, "web"))))
        await done
    experiment.verdict.say(f"drain of {host.name}: never fewer than {fewest} of 4 pods ready")
    experiment.verdict.demand(fewest >= KEPT, f"only {fewest} pods were ready")
    await _ready(experiment, {"web": 4}, besides=host)
    await aside(experiment.kubectl, "uncordon", host.name)


async def _cron_job(experiment: Experiment) -> None:
    """A CronJob runs each minute, once."""
    once = {**_SLEEP, "command": ["true"]}
    job = {"template": {"spec": {"restartPolicy": "Never", "containers": [once]}}}
    spec = {"schedule": "* * * * *", "jobTemplate": {"spec": job}}
    await _apply(experiment, _object("batch/v1", "CronJob", "tick", spec))

    def complete(wanted: int) -> list[Any]:
        jobs = experiment.kubectl.items("jobs", "-n", experiment.namespace)
        return jobs if sum(has_condition(job, "Complete") for job in jobs) >= wanted else []

    await _until(experiment, "the first Job being complete", partial(complete, 1))
    async with _without_leader(experiment):
        jobs = await _until(experiment, "two Jobs being complete", partial(complete, 2))
    times = [
        job["metadata"]["annotations"]["batch.kubernetes.io/cronjob-scheduled-timestamp"]
        for job in jobs
    ]
    experiment.verdict.demand(len(set(times)) == len(times), f"a minute had two Jobs: {times}")
    await aside(experiment.kubectl, "delete", "cronjob", "tick", "-n", experiment.namespace)


async def _namespaces(experiment: Experiment) -> None:
    """Fifty namespaces with pods are made and deleted."""
    names = [f"{experiment.namespace}-{n}" for n in range(NAMESPACES)]
    made = [
        item
        for name in names
        for item in (
            {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}},
            _workload("Deployment", "web", 1, name),
        )
    ]
    await _apply(experiment, *made)
    delete = ("delete", "namespace", *names, f"--timeout={DONE_S:g}s")
    async with _without_leader(experiment):
        await aside(partial(experiment.kubectl, *delete, timeout_s=DONE_S))


async def _autoscaler(experiment: Experiment) -> None:
    """An autoscaler adds pods under load and removes them after it."""
    burn = _workload("Deployment", "burn", 1)
    container = {
        "name": "main",
        "image": "python:3.11",
        "command": ["python3", "-c", _BURN],
        "resources": {"requests": {"cpu": "100m"}, "limits": {"cpu": "200m"}},
    }
    burn["spec"]["template"]["spec"]["containers"] = [container]
    ask = _workload("Deployment", "ask", 2)
    ask["spec"]["template"]["spec"]["containers"] = [{**_SLEEP, "command": ["sh", "-c", _ASK]}]
    cpu = {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}
    scaler = {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "burn"},
        "minReplicas": 1,
        "maxReplicas": 3,
        "metrics": [{"type": "Resource", "resource": cpu}],
        "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}},
    }
    service = {"selector": {"app": "burn"}, "ports": [{"port": 8080}]}
    await _apply(
        experiment,
        burn,
        _object("v1", "Service", "burn", service),
        _object("autoscaling/v2", "HorizontalPodAutoscaler", "burn", scaler),
        ask,
    )
    async with _without_leader(experiment):
        await _ready(experiment, {"burn": 3})
    quiet = ("scale", "deployment/ask", "--replicas=0", "-n", experiment.namespace)
    await aside(experiment.kubectl, *quiet)
    await _ready(experiment, {"burn": 1})


@asynccontextmanager
async def _without_leader(experiment: Experiment) -> AsyncIterator[None]:
    """Kill the controller-manager that leads; start it again when the block has ended."""
    host = await _until(
        experiment, "a leader among the controller-managers", partial(_leader, experiment)
    )
    await experiment.kill(host, "controller-manager")
    yield
    await experiment.start(host, "controller-manager")


def _leader(experiment: Experiment) -> Host | None:
    """The master whose controller-manager holds the Lease, by the pid in the holder's name."""
    lease = json.loads(experiment.kubectl("get", "lease", LEASE, "-n", "kube-system", "-o", "json"))
    pid = str(lease["spec"].get("holderIdentity")).rpartition("_")[2]
    for host in experiment.layout.of(Role.MASTER):
        if str(experiment.processes.state(host, "controller-manager")[0]) == pid:
            return host
    return None


async def _ready(
    experiment: Experiment, wanted: Mapping[str, int], besides: Host | None = None
) -> None:
    """Wait until each app has exactly so many ready pods; those on `besides` do not count."""

    def settled() -> bool:
        for app, number in wanted.items():
            pods = [
                p
                for p in _items(experiment, app)
                if not besides or p["spec"].get("nodeName") != besides.name
            ]
            ready = sum(map(_is_ready, pods))
            if ready != number or len(pods) != number:
                raise LabError(f"{app}: {ready} of {len(pods)} pods are ready, not {number}")
        return True

    await _until(experiment, f"{dict(wanted)} pods being ready", settled)


async def _until(experiment: Experiment, what: str, condition: Callable[[], Any]) -> Any:
    return await experiment.wait(condition, what, timeout_s=DONE_S, interval_s=0.5)


async def _pods(experiment: Experiment, app: str) -> Sequence[Any]:
    return await aside(_items, experiment, app)


def _items(experiment: Experiment, app: str) -> Sequence[Any]:
    return experiment.kubectl.items("pods", "-n", experiment.namespace, "-l", f"app={app}")


def _is_ready(pod: Any) -> bool:
    return has_condition(pod, "Ready") and "deletionTimestamp" not in pod["metadata"]


def _is_deleted(experiment: Experiment, name: str) -> bool:
    (pod,) = [p for p in _items(experiment, "db") if p["metadata"]["name"] == name]
    return "deletionTimestamp" in pod["metadata"]


async def _apply(experiment: Experiment, *objects: Mapping[str, Any]) -> None:
    items = [
        {**o, "metadata": {"namespace": experiment.namespace, **o["metadata"]}}
        if o["kind"] != "Namespace"
        else o
        for o in objects
    ]
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    await aside(partial(experiment.kubectl, "apply", "-f", "-", stdin=manifest))


def _object(version: str, kind: str, name: str, spec: Mapping[str, Any]) -> dict[str, Any]:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def _workload(kind: str, name: str, replicas: int, namespace: str = "") -> dict[str, Any]:
    """Pods that sleep, spread over the nodes, and leave a lost node after five seconds."""
    labels = {"app": name}
    lost = [
        {
            "key": f"node.kubernetes.io/{key}",
            "operator": "Exists",
            "effect": "NoExecute",
            "tolerationSeconds": 5,
        }
        for key in ("unreachable", "not-ready")
    ]
    spread = {
        "maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": {"matchLabels": labels},
    }
    pod = {
        "terminationGracePeriodSeconds": 1,  # with 0 a deletion does not wait for the node
        "tolerations": lost,
        "topologySpreadConstraints": [spread],
        "containers": [_SLEEP],
    }
    template = {"metadata": {"labels": labels}, "spec": pod}
    spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}
    made = _object("apps/v1", kind, name, spec)
    if kind == "StatefulSet":
        spec["serviceName"] = name
    if namespace:
        made["metadata"]["namespace"] = namespace
    return made
