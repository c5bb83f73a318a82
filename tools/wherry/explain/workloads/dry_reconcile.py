"""A controller's next step for an object, found by calling its `reconcile` without acting. Pure.

A controller decides with caches, a date and few other inputs (`wherry.control.framework`).
Here the caches hold what was read for the answer. `reconcile` then never waits, so that its
coroutine ends at the first step.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from wherry.api import Json
from wherry.api.duration import format_duration
from wherry.api.errors import NotFoundError
from wherry.api.kinds import (
    CRON_JOB,
    DAEMON_SET,
    DEPLOYMENT,
    JOB,
    REPLICA_SET,
    REPLICATION_CONTROLLER,
    STATEFUL_SET,
    Kind,
)
from wherry.api.objects import Meta, ObjectMeta
from wherry.api.selectors import parse_labels
from wherry.control.framework import Action, Controller, Create, Delete, Patch, Result
from wherry.controllers.daemon_set.controller import DaemonSetController
from wherry.controllers.deployment.controller import DeploymentController
from wherry.controllers.job.controller import JobController
from wherry.controllers.job.cron_job import CronJobController
from wherry.controllers.replication import ReplicaSetController, ReplicationControllerController
from wherry.controllers.stateful_set.controller import StatefulSetController
from wherry.controllers.views import view_type_of
from wherry.explain import missing_leader
from wherry.explain.reader import CachedReader

CONTROLLERS: Final[Mapping[Kind, type[Controller]]] = {
    DEPLOYMENT: DeploymentController,
    REPLICA_SET: ReplicaSetController,
    REPLICATION_CONTROLLER: ReplicationControllerController,
    STATEFUL_SET: StatefulSetController,
    DAEMON_SET: DaemonSetController,
    JOB: JobController,
    CRON_JOB: CronJobController,
}


@dataclass(frozen=True, slots=True)
class _StaticCache:
    """A controller `Cache` over a fixed set of objects: those of one kind in one namespace."""

    objects: Mapping[str, Any]
    indices: Mapping[str, Any]
    revision: int = 0
    built: dict[str, dict[str, list[Any]]] = field(default_factory=dict)

    def get(self, key: str) -> Any:
        return self.objects.get(key)

    def values(self) -> Sequence[Any]:
        return list(self.objects.values())

    def by_index(self, name: str, value: str) -> Sequence[Any]:
        return self._index(name).get(value, [])

    def is_index_empty(self, name: str) -> bool:
        return not self._index(name)

    def _index(self, name: str) -> dict[str, list[Any]]:
        if name not in self.built:
            index = self.built[name] = {}
            for each in self.objects.values():
                for key in set(self.indices[name](each)):
                    index.setdefault(key, []).append(each)
        return self.built[name]

    async def refresh(self, namespace: str = "") -> None:
        """These objects were read just now."""


class _InformerCaches:
    """The informer caches that a controller's `reconcile` reads, filled by `wherry why`."""

    def __init__(self, controller: Controller, namespace: str, reader: CachedReader) -> None:
        self._controller = controller
        self._namespace = namespace
        self._reader = reader
        self._known: dict[Kind, _StaticCache] = {}

    def __getitem__(self, kind: Kind) -> _StaticCache:
        if kind not in self._known:
            found = self._reader.list_objects(kind, view_type_of(kind), self._namespace)
            objects = {each.metadata.key: each for each in found}  # type: ignore[attr-defined]  # all have
            indices = {i.name: i.keys_of for i in self._controller.indices if i.kind == kind}
            self._known[kind] = _StaticCache(objects, indices)
        return self._known[kind]

    def __contains__(self, kind: object) -> bool:
        return kind in {source.kind for source in self._controller.sources}


@dataclass(frozen=True, slots=True)
class _DryRunContext:
    """The environment for one dry `reconcile` call, served from what `wherry why` has read."""

    caches: _InformerCaches
    now: float
    reader: CachedReader
    current: bool = True
    failure: str = ""
    running: frozenset[str] = frozenset()

    async def fetch(self, kind: Kind, name: str, namespace: str = "") -> Meta | None:
        return self.reader.get_object(kind, Meta, name, namespace)

    async def fetch_all(self, kind: Kind, namespace: str) -> Sequence[Meta]:
        return self.reader.list_objects(kind, Meta, namespace)

    async def count(self, kind: Kind, namespace: str) -> int:
        return len(await self.fetch_all(kind, namespace))

    async def fetch_object(
        self, kind: Kind, name: str, namespace: str, *, subresource: str = ""
    ) -> Json:
        raise NotFoundError(f"{subresource or kind.plural} of {namespace}/{name} has not been read")

    async def fetch_objects(
        self,
        kind: Kind,
        namespace: str,
        *,
        labels: str = "",
        fields: str = "",  # noqa: ARG002  # only for metrics, which `why` does not read
    ) -> Sequence[Json]:
        selector = parse_labels(labels)
        found = [msgspec.json.decode(each) for each in self.reader.list_raw(kind, namespace)]
        return [obj for obj in found if selector.matches(obj["metadata"].get("labels", {}))]


def dry_run_reconcile(kind: Kind, meta: ObjectMeta, reader: CachedReader) -> Result:
    """Run the reconcile of `kind`'s controller on the object, without performing its actions."""
    controller = CONTROLLERS[kind]()
    caches = reader.memoize(
        ("caches", kind, meta.namespace),
        lambda: _InformerCaches(controller, meta.namespace, reader),
    )
    env = _DryRunContext(caches, reader.now, reader)
    run = controller.reconcile(meta.key, env)
    try:
        run.send(None)
    except StopIteration as end:
        result: Result = end.value
        return result
    raise AssertionError(f"{controller.name} waits for something")


def describe_next_step(kind: Kind, meta: ObjectMeta, reader: CachedReader, later: str) -> str:
    """Return a sentence on what an object's controller will do next; "" if it only waits.

    Args:
        kind: The kind.
        meta: The object.
        reader: The cluster.
        later: What the controller does at its requeue; `{}` stands for the delay.
    """
    absent = missing_leader.missing_leader_message(missing_leader.CONTROLLERS, reader)
    if absent:
        return absent
    result = dry_run_reconcile(kind, meta, reader)
    who = f"the {kind.kind} controller"
    steps = list(_describe_actions(result.actions))
    if steps:
        return f"{who} {' and '.join(steps)}"
    if not (later and result.again_s):
        return ""
    return f"{who} {later.format(f'in {format_duration(result.again_s)}')}"


def _describe_actions(actions: Sequence[Action]) -> Iterator[str]:
    """Yield a phrase, such as `creates a Pod`, for each controller action worth mentioning."""
    for action in actions:
        match action:
            case Create():
                many = f"{action.count} {action.kind.plural}"
                yield f"creates {many if action.count > 1 else f'a {action.kind.kind}'}"
            case Delete():
                yield f"deletes {action.kind.kind.lower()}/{action.name}"
            case Patch(telling=telling) if telling is not None and telling.success is not None:
                done = telling.success[1].replace("{name}", action.name)
                yield f"continues: {done}"
            case _:
                pass
