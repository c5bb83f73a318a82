"""Makes requests wait for seats, by the cached FlowSchemas and PriorityLevelConfigurations."""

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from copy import deepcopy
from typing import Final

import orjson
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from wherry.api import Object, kinds
from wherry.api.clock import Clock
from wherry.api.errors import AlreadyExistsError, StatusError, TooManyRequestsError, WherryError
from wherry.api.times import format_time
from wherry.apiserver.cache.cache import WatchCache
from wherry.apiserver.flowcontrol.schemas import Flow, FlowClassifier, priority_level_name
from wherry.apiserver.flowcontrol.seats import SeatAllocator
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.verbs import ApiRequest, ListOptions, RequestAttributes, User
from wherry.client.api import PatchType
from wherry.kinds import flow_defaults as defaults
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.resource import Resource

log = logging.getLogger(__name__)

_SCHEMA: Final = BUILT_IN[kinds.FLOW_SCHEMA]
_LEVEL: Final = BUILT_IN[kinds.PRIORITY_LEVEL_CONFIGURATION]
_SELF: Final = User("system:apiserver", ("system:masters",))
_SYNC_S: Final = 5.0
_GAUGES: Final = (
    ("current_executing_requests", "executing", "Requests that have a seat."),
    ("current_inqueue_requests", "waiting", "Requests that wait for a seat."),
    ("nominal_limit_seats", "nominal", "Seats that a level has without borrowing."),
)


class FlowControl(Collector):
    """API Priority and Fairness for REST and gRPC requests.

    The default FlowSchemas and priority levels apply even if their objects are missing.

    Args:
        registry: Holds the FlowSchemas and PriorityLevelConfigurations.
        seats: How many requests run at once.
        wait_s: How long a request may wait in a queue.
        clock: Gives the `lastTransitionTime` of conditions.
    """

    def __init__(self, registry: Registry, *, seats: int, wait_s: float, clock: Clock) -> None:
        self._registry = registry
        self._schema_cache = registry.caches[_SCHEMA]
        self._level_cache = registry.caches[_LEVEL]
        self._wait_s = wait_s
        self._clock = clock
        self._seats = SeatAllocator[asyncio.Event](seats)
        self._rejected = Counter[tuple[str, str, str]]()
        self._reload_configuration()

    async def acquire_seat(self, user: User, attributes: RequestAttributes) -> Flow:
        """Wait for a seat at the request's priority level; return its flow, for `release_seat`.

        Raises:
            TooManyRequestsError: the queue is full, or no seat became free in time.
        """
        if self._configured != self._config_revisions():
            self._reload_configuration()
        flow = self._schemas.classify(user, attributes)
        if self._seats.try_acquire(flow):
            return flow
        seated = asyncio.Event()
        if reason := self._seats.enqueue(flow, seated):
            raise self._reject(flow, reason)
        try:
            async with asyncio.timeout(self._wait_s):
                await seated.wait()
        except (TimeoutError, asyncio.CancelledError) as error:
            if seated.is_set():  # in the same turn of the event loop
                self.release_seat(flow)
            else:
                self._seats.withdraw(flow, seated)
            if isinstance(error, TimeoutError):
                raise self._reject(flow, "time-out") from None
            raise
        return flow

    def release_seat(self, flow: Flow) -> None:
        """Release a finished request's seat, and wake the queued requests that can now run."""
        self._seats.release(flow)
        if self._seats.waiting:
            self._wake_seated_requests()

    def response_headers(self, flow: Flow) -> list[tuple[str, str]]:
        """Return the `X-Kubernetes-PF-*` headers with the FlowSchema's and level's UIDs.

        UIDs are sent because the names may be secret. The result is [] unless both objects are
        stored.
        """
        schema = self._schema_uids.get(flow.schema)
        level = self._level_uids.get(flow.level)
        if schema is None or level is None:
            return []
        return [
            ("X-Kubernetes-PF-FlowSchema-UID", schema),
            ("X-Kubernetes-PF-PriorityLevel-UID", level),
        ]

    def _wake_seated_requests(self) -> None:
        for seated in self._seats.dispatch():
            seated.set()

    def _reject(self, flow: Flow, reason: str) -> StatusError:
        self._rejected[flow.schema, flow.level, reason] += 1
        return TooManyRequestsError(
            f'too many requests at priority level "{flow.level}", please try again later',
            retry_after_s=1,
        )

    def _config_revisions(self) -> tuple[int, int]:
        return self._schema_cache.changed, self._level_cache.changed

    def _reload_configuration(self) -> None:
        self._configured = self._config_revisions()
        levels = defaults.LEVELS | _specs_by_name(self._level_cache)
        schemas = defaults.SCHEMAS | _specs_by_name(self._schema_cache)
        self._schemas = FlowClassifier(schemas, levels)
        self._schema_uids = _uids_by_name(self._schema_cache)
        self._level_uids = _uids_by_name(self._level_cache)
        for gone in [
            key for key in self._rejected if key[0] not in schemas or key[1] not in levels
        ]:
            del self._rejected[gone]
        self._seats.configure(levels)
        self._wake_seated_requests()

    async def run(self) -> None:
        """Create missing default FlowSchemas and priority levels, until cancelled.

        Also keep the condition Dangling of each FlowSchema up to date.
        """
        await self._registry.synced.wait()
        synced = None
        while True:
            if (changed := self._config_revisions()) != synced:
                try:
                    await self._sync_default_objects()
                    synced = changed
                except WherryError as error:
                    log.info("flow schemas are not synced yet: %s", error)
            await asyncio.sleep(_SYNC_S)

    async def _sync_default_objects(self) -> None:
        levels = {
            obj["metadata"]["name"] for obj in await self._create_missing(_LEVEL, defaults.LEVELS)
        }
        for schema in await self._create_missing(_SCHEMA, defaults.SCHEMAS):
            wanted = _dangling_condition(priority_level_name(schema["spec"]), levels)
            conditions = schema.get("status", {}).get("conditions", [])
            if not any(wanted.items() <= each.items() for each in conditions):
                wanted["lastTransitionTime"] = format_time(self._clock.now())
                await self._apply_condition(schema["metadata"]["name"], wanted)

    async def _apply_condition(self, name: str, condition: Object) -> None:
        """Set a FlowSchema's condition under the field manager that kube-apiserver uses."""
        request = ApiRequest("patch", _SCHEMA, "", name, "status", _SELF)
        request.field_manager = "api-priority-and-fairness-config-consumer-v1"
        request.force = True
        config = {
            "apiVersion": _SCHEMA.kind.api_version,
            "kind": _SCHEMA.kind.kind,
            "metadata": {"name": name},
            "status": {"conditions": [condition]},
        }
        await self._registry.patch(request, config, PatchType.APPLY)

    async def _create_missing(
        self, resource: Resource, specs: Mapping[str, Object]
    ) -> list[Object]:
        """Create the objects in `specs` that are missing; return all objects of `resource`."""
        for name, spec in specs.items():
            if self._registry.caches[resource].get(resource.storage_key("", name)) is None:
                obj = {"metadata": {"name": name}, "spec": deepcopy(spec)}
                request = ApiRequest(
                    "create", resource, user=_SELF, field_manager=defaults.FIELD_MANAGER
                )
                with suppress(AlreadyExistsError):
                    await self._registry.create(request, obj)
        page = await self._registry.list(ApiRequest("list", resource, user=_SELF), ListOptions())
        return [orjson.loads(raw) for raw in page.items]

    def collect(self) -> Iterable[Metric]:
        """Yield the `apiserver_flowcontrol_*` metrics: seats, queues and rejected requests."""
        for name, attribute, about in _GAUGES:
            gauge = GaugeMetricFamily(
                f"apiserver_flowcontrol_{name}", about, labels=["priority_level"]
            )
            for label, level in self._seats.levels.copy().items():
                gauge.add_metric([label], getattr(level, attribute))
            yield gauge
        rejected = CounterMetricFamily(
            "apiserver_flowcontrol_rejected_requests",
            "Requests that got 429.",
            labels=["flow_schema", "priority_level", "reason"],
        )
        for labels, count in dict(self._rejected).items():
            rejected.add_metric(labels, count)
        yield rejected


def _specs_by_name(cache: WatchCache) -> dict[str, Object]:
    return {e.index.metadata.name: orjson.loads(e.object)["spec"] for e in cache.entries.all()}


def _uids_by_name(cache: WatchCache) -> dict[str, str]:
    stored = (orjson.loads(entry.object)["metadata"] for entry in cache.entries.all())
    return {meta["name"]: meta["uid"] for meta in stored}


def _dangling_condition(level: str, levels: set[str]) -> Object:
    found = level in levels
    end = "and it exists" if found else "but there is no such object"
    return {
        "type": "Dangling",
        "status": str(not found),
        "reason": "Found" if found else "NotFound",
        "message": (
            f'This FlowSchema references the PriorityLevelConfiguration object named "{level}" '
            f"{end}"
        ),
    }
