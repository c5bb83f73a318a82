"""The tables of the controller manager and the scheduler forget what was deleted.

Time is virtual.
"""

import asyncio
import gc
from collections import Counter, deque
from random import Random

import pytest

from support.apiserver.registry_world import World
from support.apiserver.widgets import CRD, define, make, patch
from support.controllers.late_cluster import LateApi, with_late_caches
from support.objects.workloads import template
from wherry.api import kinds
from wherry.control.expectations import TIMEOUT_S
from wherry.scheduler.component import Scheduler, SchedulerConfig

_MODULES = (
    "wherry.controllers",
    "wherry.scheduler",
    "wherry.client.informer",
    "wherry.client.work",
)


def table_sizes() -> Counter[str]:
    """Count the entries of every collection that an object of these processes has as an
    attribute.
    """
    gc.collect()
    sizes: Counter[str] = Counter()
    for obj in gc.get_objects():
        if str(type(obj).__module__).startswith(_MODULES):
            for name, value in getattr(obj, "__dict__", {}).items():
                if isinstance(value, dict | set | list | deque):
                    sizes[f"{type(obj).__name__}.{name}"] += len(value)
    return sizes


async def churn(w: World, name: str) -> None:
    """Create and delete a namespace, a definition, a Job and more, all under new names."""
    kind = kinds.Kind("example.test", "v1", name.title(), f"{name}s")
    await define(w, names={"plural": kind.plural, "kind": kind.kind})
    await w.create(kinds.NAMESPACE, name=name)
    here = {"namespace": name}
    pod = template("i")
    pod["spec"]["restartPolicy"] = "Never"
    await make(w, name, kinds.JOB, metadata=here, spec={"template": pod})
    service = {"ports": [{"port": 80}], "selector": {"app": "web"}}
    await make(w, name, kinds.SERVICE, metadata=here, spec=service)
    owner = (await make(w, name, kinds.SECRET))["metadata"]
    ref = {"apiVersion": "v1", "kind": "Secret", "name": name, "uid": owner["uid"]}
    await make(w, name, kinds.CONFIG_MAP, metadata={"ownerReferences": [ref]})
    await make(w, name, kind, metadata={"ownerReferences": [ref], "finalizers": ["a.test/held"]})
    await asyncio.sleep(1)
    await w.api.delete(kinds.SECRET, name, "default")
    await w.api.delete(kinds.NAMESPACE, name)
    await w.api.delete(CRD, kind.qualified)
    await asyncio.sleep(1)
    await patch(w, kind.qualified, CRD, metadata={"finalizers": None})
    await asyncio.sleep(TIMEOUT_S)


def test_controller_and_scheduler_state_does_not_grow_under_churn(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("ERROR")  # a captured warning would keep its informer alive

    async def story(w: World, late: LateApi) -> None:
        await w.create(kinds.NAMESPACE, name="kube-system")
        scheduler = Scheduler(SchedulerConfig("s"), late, clock=w.clock, rng=Random(1))
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(scheduler.run())
            await churn(w, "first")
            before = table_sizes()
            for name in ("second", "third", "fourth"):
                await churn(w, name)
            grown = {table: n for table, n in (table_sizes() - before).items() if n >= 3}
            running.cancel()
        assert grown.keys() <= {"GarbageCollector._absent"}  # which keeps the latest 500

    with_late_caches(story, "*")
