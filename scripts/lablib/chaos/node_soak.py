"""Agent, containerd, shims and pause processes are killed at random while pods come and go.

Meanwhile other pods are deleted by force, and their CSI driver fails: see `forced.py`.
"""

import asyncio
import contextlib
import json
import signal
import statistics
from collections import Counter
from functools import partial
from random import Random
from typing import Any, Final

from lablib import processes
from lablib.chaos import census
from lablib.chaos.experiment import Experiment, aside
from lablib.chaos.timeline import Kind
from lablib.errors import LabError
from lablib.names import Role
from lablib.waiting import CLOCK

VICTIMS: Final = ("agent", "containerd", "shim", "pause")
PROGRAM: Final = "sleep"
REST_S: Final = 90.0
SETTLE_S: Final = 180.0
TRUE_S: Final = 30.0
"""How soon the status must be true; it includes the start of a killed agent and of new pods."""


async def soak(experiment: Experiment, seconds: float, seed: int) -> None:
    """Kill each sort of victim once in every round, until the time is over."""
    rng = Random(seed)  # noqa: S311
    experiment.steps.note(f"  seed {seed}")
    before = await aside(census.inventory, experiment.layout)
    await _scale(experiment, 3)
    await _settled(experiment, 3)
    delays_s: list[float] = []
    end_s = CLOCK.monotonic() + seconds
    async with _forced_deletions(experiment, seconds, seed), asyncio.TaskGroup() as group:
        watching = group.create_task(_never_twice(experiment))
        while not delays_s or CLOCK.monotonic() < end_s:
            for victim in rng.sample(VICTIMS, len(VICTIMS)):
                delays_s += [await _step(experiment, victim, rng)]
            # The agent's periodic work gets to run before the next round.
            await asyncio.sleep(min(rng.uniform(0, REST_S), end_s - CLOCK.monotonic()))
        watching.cancel()
    median_s = statistics.median(delays_s)
    worst_s = max(delays_s)
    experiment.verdict.say(
        f"{len(delays_s)} kills; the status was true after {median_s:.1f} s, at worst "
        f"{worst_s:.1f} s"
    )
    experiment.verdict.demand(worst_s < TRUE_S, f"a status was wrong for {worst_s:.0f} s")
    await _scale(experiment, 0)
    await _settled(experiment, 0)
    experiment.verdict.say("no container ran twice")
    try:
        clean = partial(_is_clean, experiment, before)
        await experiment.wait(clean, "the clean-up", timeout_s=SETTLE_S, interval_s=1)
        experiment.verdict.say("no process, mount, address or cgroup is left")
    except LabError as left:  # the verdict still tells of status and traffic
        experiment.verdict.demand(holds=False, otherwise=left.what)


def _forced_deletions(
    experiment: Experiment, seconds: float, seed: int
) -> contextlib.AbstractAsyncContextManager[None]:
    if not seconds:
        return contextlib.nullcontext()
    from lablib.chaos.forced import ForcedDeletions  # gRPC would slow every command of the lab

    return ForcedDeletions(experiment, Random(seed)).running()  # noqa: S311


async def _step(experiment: Experiment, victim: str, rng: Random) -> float:
    """Change the load and kill in the middle of it; return the seconds until the status is true."""
    replicas = rng.randint(2, 5)
    host = rng.choice(experiment.layout.of(Role.NODE))
    await _scale(experiment, replicas + 2)
    await asyncio.sleep(rng.expovariate(4))  # mostly while sandboxes are being made
    if victim in ("agent", "containerd"):
        await experiment.kill(host, victim)
        await _scale(experiment, replicas)
        await experiment.start(host, victim)
    else:
        await aside(_kill_in_pod, experiment, victim, rng.random())
        await _scale(experiment, replicas)
    began_s = CLOCK.monotonic()
    await experiment.wait(partial(_is_true, experiment), "a true status", timeout_s=SETTLE_S)
    took_s = CLOCK.monotonic() - began_s
    await _settled(experiment, replicas)
    # A pod that is hit again and again would wait for minutes in CrashLoopBackOff.
    for pod in await aside(_pods, experiment):
        if pod["status"]["containerStatuses"][0]["restartCount"]:
            name = pod["metadata"]["name"]
            await aside(experiment.kubectl, "delete", "pod", name, "-n", experiment.namespace)
    return took_s


def _kill_in_pod(experiment: Experiment, victim: str, chance: float) -> None:
    uids = {pod["metadata"]["uid"] for pod in _pods(experiment)}
    found = census.contained(experiment.layout)
    pauses = [one for one in found if one.name == "pause" and one.pod_uid in uids]
    if pauses:
        pause = pauses[int(chance * len(pauses))]
        target = pause.process if victim == "pause" else _shim(pause)
        if target is not None and processes.send(target, signal.SIGKILL):
            experiment.mark(Kind.FAULT, f"killed the {victim} process of pod {pause.pod_uid}")
            return
    raise LabError(f"found no {victim} process to kill: nothing was tested")


def _shim(pause: census.Contained) -> processes.Identity | None:
    """The parent, if it is that sandbox's shim: an orphan's parent is the machine's init."""
    parent = processes.identify(pause.parent)
    return parent if f"-id {pause.container_id}" in processes.describe(pause.parent) else None


def _running(experiment: Experiment) -> set[tuple[str, str]]:
    found = census.contained(experiment.layout)
    return {(one.pod_uid, one.container_id) for one in found if one.name == PROGRAM}


async def _never_twice(experiment: Experiment) -> None:
    while True:
        counts = Counter(uid for uid, _ in await aside(_running, experiment))
        if twice := {uid for uid, count in counts.items() if count > 1}:
            for pod in await aside(_pods, experiment):  # other pods may have two such containers
                if pod["metadata"]["uid"] in twice:
                    raise LabError(f"the container of {pod['metadata']['name']} runs twice")
        await asyncio.sleep(0.5)


def _is_true(experiment: Experiment) -> bool:
    """Whether exactly those containers run of which the API says so."""
    pods = {pod["metadata"]["uid"]: pod for pod in _pods(experiment)}
    said = {
        (uid, status["containerID"].rpartition("/")[2])
        for uid, pod in pods.items()
        for status in pod["status"].get("containerStatuses", [])
        if "running" in status["state"]
    }
    if wrong := said ^ {one for one in _running(experiment) if one[0] in pods}:
        raise LabError(f"status and kernel differ in (pod, container) {sorted(wrong)}")
    return True


async def _settled(experiment: Experiment, replicas: int) -> None:
    def settled() -> bool:
        pods = _pods(experiment)
        states = [s["state"] for p in pods for s in p["status"].get("containerStatuses", [])]
        if not len(pods) == sum("running" in state for state in states) == replicas:
            raise LabError(f"there are {len(pods)}, with the containers {states}")
        return _is_true(experiment)

    await experiment.wait(settled, f"{replicas} pods running", timeout_s=SETTLE_S, interval_s=0.5)


def _is_clean(experiment: Experiment, before: set[str]) -> bool:
    if left := census.inventory(experiment.layout) - before:
        raise LabError("left behind:\n" + "\n".join(sorted(left)))
    return True


def _pods(experiment: Experiment) -> list[Any]:
    return experiment.kubectl.items("pods", "-n", experiment.namespace, "-l", "app=churn")


async def _scale(experiment: Experiment, replicas: int) -> None:
    labels = {"app": "churn"}
    container = {
        "name": "main",
        "image": "busybox:1",
        "command": [PROGRAM, "86400"],
        "volumeMounts": [{"name": "memory", "mountPath": "/mnt", "subPath": "below"}],
    }
    pod = {
        "terminationGracePeriodSeconds": 1,
        "containers": [container],
        "volumes": [{"name": "memory", "emptyDir": {"medium": "Memory"}}],
    }
    manifest = {
        "apiVersion": "apps/v1",
        "kind": "ReplicaSet",
        "metadata": {"name": "churn", "namespace": experiment.namespace},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }
    await aside(experiment.kubectl, "apply", "--server-side", "-f", "-", stdin=json.dumps(manifest))
