"""A Job, its pods and their cluster as plain objects, changed write by write from one seed.

The controller's view is the cache: each object in it lags behind the truth by any number of
writes of others, never behind the controller's own. Passes can be cut off after any write.
Statuses go through the API server's validation.
"""

from collections.abc import Iterator
from random import Random
from typing import Any

import orjson

from support.objects.workloads import NOW, Json, meta, view
from wherry.api.objects import Pod
from wherry.api.times import format_time
from wherry.control.framework import Action, Create, Delete, Emit, Patch
from wherry.controllers.job.controller import reconcile
from wherry.controllers.job.pod import TRACKING
from wherry.controllers.job.views import Job
from wherry.kinds.job_status import validate_job_status


class ConflictError(Exception):
    """The object is not at the revision that the write was decided on."""


def merged(old: Any, patch: Any) -> Any:
    """Apply a merge patch (RFC 7396)."""
    if not isinstance(patch, dict):
        return patch
    result = dict(old) if isinstance(old, dict) else {}
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = merged(result.get(key), value)
    return result


def is_held(pod: Json) -> bool:
    """Tell whether a pod waits to be counted."""
    return TRACKING in pod["metadata"].get("finalizers", ())


class Truth:
    """All versions of each object, the newest last, and how far the cache has read."""

    def __init__(self, job: Json) -> None:
        self.revision = 1
        self.versions: dict[str, list[Json | None]] = {"job": [job]}
        self.seen: dict[str, int] = {"job": 0}
        self.events: list[str] = []
        self.created = 0
        self.ended: dict[str, str] = {}
        """Name of each pod whose end was to be counted, and the phase that it ended in."""

    def latest(self, name: str) -> Json | None:
        return self.versions[name][-1]

    def write(self, name: str, obj: Json | None, *, by_controller: bool = False) -> None:
        self.revision += 1
        if obj is not None:
            obj = merged(obj, {"metadata": {"resourceVersion": str(self.revision)}})
        self.versions.setdefault(name, []).append(obj)
        self.seen.setdefault(name, 0 if by_controller else -1)
        if by_controller:
            self.seen[name] = len(self.versions[name]) - 1

    def pods(self) -> Iterator[tuple[str, Json]]:
        for name in [*self.versions]:
            pod = self.latest(name)
            if name != "job" and pod is not None:
                yield name, pod

    def observe(self, rng: Random | None) -> tuple[Job, list[Pod]]:
        """Let the cache read on, each object as far as chance has it; without, to the end."""
        views = []
        for name, versions in self.versions.items():
            newest = len(versions) - 1
            at = newest if rng is None else rng.randint(max(self.seen[name], 0), newest)
            self.seen[name] = at
            views.append((name, versions[at]))
        job = next(obj for name, obj in views if name == "job")
        pods = [view(Pod, obj) for name, obj in views if name != "job" and obj is not None]
        assert job is not None
        return view(Job, job), pods

    def perform(self, action: Action, now: float) -> None:
        """Be the API server."""
        match action:
            case Emit():
                self.events.append(action.reason)
            case Create():
                for _ in range(action.count):
                    self._create(action, now)
            case Patch():
                self._patch(action)
            case Delete():
                self.delete(action.name, now, uid=action.uid)
            case _:
                raise AssertionError(action)

    def _create(self, action: Create, now: float) -> None:
        self.created += 1
        name = f"{action.body['metadata']['generateName']}{self.created}"
        mine = {"name": name, "uid": f"uid-{name}", "creationTimestamp": format_time(now)}
        body: Json = orjson.loads(orjson.dumps(action.body))
        self.write(
            name,
            {**body, "metadata": body["metadata"] | mine, "status": {"phase": "Pending"}},
            by_controller=True,
        )

    def _patch(self, action: Patch) -> None:
        name = "job" if action.kind.kind == "Job" else action.name
        old = self.latest(name)
        if old is None:
            return
        if action.revision and action.revision != old["metadata"]["resourceVersion"]:
            raise ConflictError(name)
        new = merged(old, action.body)
        if name == "job":
            assert validate_job_status(new, old) == []
        self.write(name, new, by_controller=True)

    def delete(self, name: str, now: float, *, uid: str = "") -> None:
        """Mark a pod; it goes when it has ended and nobody holds it."""
        old = self.latest(name)
        if old is None or (uid and old["metadata"]["uid"] != uid):
            return
        if "deletionTimestamp" not in old["metadata"]:
            if is_held(old) and old["status"]["phase"] in ("Pending", "Running"):
                self.ended[name] = "Failed"
            date = {"deletionTimestamp": format_time(now), "deletionGracePeriodSeconds": 0}
            self.write(name, merged(old, {"metadata": date}), by_controller=bool(uid))


class JobStory:
    """A Job of `spec` from its creation to its end, with everything that may happen meanwhile.

    Args:
        seed: Decides all of it.
        spec: Of the Job.
        fail: Share of the pods that fail.
        crash: Share of the passes that are cut off.
    """

    def __init__(self, seed: int, spec: Json, *, fail: float = 0.3, crash: float = 0.3) -> None:
        self.rng = Random(seed)
        self.now = NOW
        self.fail = fail
        self.crash = crash
        template = {"spec": {"restartPolicy": "Never", "containers": [{"name": "c"}]}}
        whole = {"parallelism": 1, "completionMode": "NonIndexed", "template": template, **spec}
        self.truth = Truth({"metadata": meta("job"), "spec": whole, "status": {}})

    @property
    def job(self) -> Json:
        job = self.truth.latest("job")
        assert job is not None
        return job

    @property
    def status(self) -> Json:
        status: Json = self.job["status"]
        return status

    def conditions(self) -> list[str]:
        """Return the types of the conditions that hold, in order."""
        return [c["type"] for c in self.status.get("conditions", []) if c["status"] == "True"]

    def running(self) -> list[str]:
        """Return the pods that run and are wanted."""
        return [
            name
            for name, pod in self.truth.pods()
            if "deletionTimestamp" not in pod["metadata"]
            and pod["status"]["phase"] in ("Pending", "Running")
        ]

    def controller(self, *, current: bool = False) -> bool:
        """Run one pass, perhaps on an old cache, perhaps cut off; tell whether it did anything."""
        job, pods = self.truth.observe(None if current else self.rng)
        actions = list(reconcile(job, pods, now=self.now).actions)
        cut = self.rng.random() < self.crash and not current
        done = actions[: self.rng.randint(0, len(actions))] if cut else actions
        try:
            for action in done:
                self.truth.perform(action, self.now)
        except ConflictError:
            assert not current
        if len(done) < len(actions):
            self.truth.observe(None)  # the next leader lists everything
        return bool(actions)

    def nodes(self) -> None:
        """Let one pod take its next step: run, end, or be gone."""
        pods = list(self.truth.pods())
        if not pods:
            return
        name, pod = self.rng.choice(pods)
        held = is_held(pod)
        going = "deletionTimestamp" in pod["metadata"]
        if pod["status"]["phase"] in ("Succeeded", "Failed"):
            if going and not held:
                self.truth.write(name, None)
            return
        phase = "Running"
        if going or pod["status"]["phase"] == "Running":
            phase = "Failed" if going or self.rng.random() < self.fail else "Succeeded"
            if held and not going:
                self.truth.ended[name] = phase
        self.truth.write(name, merged(pod, {"status": pod_status(phase, self.now)}))

    def people(self) -> None:
        """Let somebody delete a pod, now and then."""
        pods = list(self.truth.pods())
        if not pods or self.rng.random() > 0.03:
            return
        self.truth.delete(self.rng.choice(pods)[0], self.now)

    def finish(self, most: int = 2000) -> None:
        """Let the story come to its end without further trouble."""
        for _ in range(most):
            if {"Complete", "Failed"} & {*self.conditions()}:
                return
            self.controller(current=True)
            self.nodes()
            self.now += 7
        raise AssertionError(f"no end: {self.status}")


def pod_status(phase: str, now: float) -> Json:
    """Return the status of a pod in that phase since `now`."""
    ended = phase in ("Succeeded", "Failed")
    end = {"exitCode": int(phase == "Failed"), "finishedAt": format_time(now)}
    state = {"terminated": end} if ended else {"running": {}}
    ready = {"type": "Ready", "status": str(not ended), "lastTransitionTime": format_time(now)}
    containers = [{"name": "c", "state": state, "restartCount": 0}]
    return {"phase": phase, "conditions": [ready], "containerStatuses": containers}
