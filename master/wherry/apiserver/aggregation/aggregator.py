"""`Aggregator`: follows the APIServices, checks their servers, and forwards requests to them.

Every API server checks every aggregated server itself and routes by its own result, so a master
that cannot reach a node takes the API away from no other master. The status shows the latest
result.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final
from urllib.parse import quote

import msgspec
import orjson
from prometheus_client import Metric
from prometheus_client.registry import Collector

from wherry.api import Object, kinds
from wherry.api.clock import Clock
from wherry.api.errors import (
    BadGatewayError,
    BadRequestError,
    ServiceUnavailableError,
    StatusError,
    UnavailableError,
)
from wherry.api.kinds import Kind
from wherry.api.objects import ObjectMeta, Service
from wherry.api.objects.aggregated import AGGREGATED_API, AggregatedApi, AggregatedResource
from wherry.api.objects.service import SERVICE_NAME_LABEL
from wherry.apiserver.aggregation import availability
from wherry.apiserver.aggregation.authentication_config_map import sync_authentication_config_map
from wherry.apiserver.aggregation.availability import Availability
from wherry.apiserver.aggregation.discovery import ApiResource, ApiResourceList, DiscoveredApi
from wherry.apiserver.aggregation.front_proxy import HEADER_PREFIX, FrontProxyFlags, user_headers
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.tunnel.proxy.rewrite import forwarded_headers
from wherry.apiserver.tunnel.proxy.target import decode_slice, unreachable_error
from wherry.apiserver.tunnel.webhook_https_client import API_SERVER, Headers, OutboundBackend
from wherry.apiserver.verbs import ApiRequest, ListOptions, User
from wherry.client.backoff import Backoff
from wherry.http.client import ClientResponse, send_request
from wherry.http.message import JSON, Request
from wherry.kinds import metrics
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.custom.version import version_sort_key
from wherry.kinds.resource import Resource

log = logging.getLogger(__name__)
AGGREGATED: Final = "aggregated"
"""The value of `Resource.answered_by` for resources that an aggregated API server serves."""
_FORWARDED: Final = ("delete", "get", "list", "patch", "watch")
_DISCOVERY: Final = Resource(AGGREGATED_API, verbs=("list",), answered_by=AGGREGATED)
_API_SERVICE: Final = BUILT_IN[kinds.API_SERVICE]
_AGGREGATOR: Final = User("system:kube-aggregator", ("system:masters",))
_METRICS: Final = (metrics.GROUP, metrics.VERSION)
"""The one built-in API that an APIService replaces, while it is available: metrics-server's."""
_FOLLOW_S: Final = 0.5
_CHECK_S: Final = 10.0
"""The time between two checks of an APIService. After a failure the pause starts at `_FOLLOW_S`
and doubles up to this."""
_ANSWER_S: Final = 5.0
_ATTEMPTS: Final = 3


@dataclass(slots=True)
class ApiServiceState:
    """An APIService's name and spec, and the result of the last check."""

    name: str
    spec: Object
    found: DiscoveredApi
    unavailable: bool = False
    losses: Counter[str] = field(default_factory=Counter)
    """How often it became unavailable, by reason."""


class Aggregator(Collector):
    """Serves the APIs of APIServices. Raises `ConfigError` if the flags cannot work."""

    def __init__(self, registry: Registry, flags: FrontProxyFlags, clock: Clock) -> None:
        self._registry = registry
        self._identity = flags.client_certificate_paths()
        self._published = flags.config_map_entries(registry.config.root_ca)
        self._clock = clock
        self._remote: Sequence[ApiServiceState] = ()

    def collect(self) -> Iterable[Metric]:
        """Return the `aggregator_unavailable_apiservice` metrics of the non-local APIServices."""
        name = "aggregator_unavailable_apiservice"
        now = Metric(name, "1 while an APIService is not available.", "gauge")
        lost = Metric(name, "Times an APIService has become unavailable.", "counter")
        for api in self._remote:
            now.add_sample(name, {"name": api.name}, int(api.unavailable))
            for reason, count in dict(api.losses).items():
                lost.add_sample(f"{name}_total", {"name": api.name, "reason": reason}, count)
        return now, lost

    def discovered_apis(self) -> tuple[DiscoveredApi, ...]:
        """Return the aggregated APIs to add to discovery, in the order of their priority."""
        return tuple(api.found for api in self._remote if not self._is_local(api.found))

    def find_api_service(self, group: str, version: str) -> ApiServiceState | None:
        """Return the APIService to which a group and version are forwarded, or None."""
        for api in self._remote:
            if (api.found.group, api.found.version) == (group, version):
                replaces = (group, version) == _METRICS and api.found.resources is not None
                return api if replaces or not self._is_local(api.found) else None
        return None

    def find_resource(self, group: str, version: str, plural: str) -> Resource | None:
        """Return a `Resource` for an aggregated API's resource, which `Forwarder` serves.

        Return None if no APIService serves the resource. While an APIService is unavailable, every
        `plural` is assumed to exist, because a client would take a 404 for a deletion.
        """
        own = AGGREGATED_API
        if (group, version, plural) == (own.group, own.version, own.plural):
            return _DISCOVERY
        api = self.find_api_service(group, version)
        if api is None or "/" in plural:
            return None
        known = api.found.resources
        for each in (ApiResource(plural, namespaced=True),) if known is None else known:
            if each.name == plural:
                kind = Kind(group, version, each.kind, plural, each.namespaced)
                return Resource(kind, verbs=_FORWARDED, answered_by=AGGREGATED)
        return None

    async def list_aggregated_apis(self) -> list[AggregatedApi]:
        """Return the APIs of all non-local APIServices, from a linearizable read.

        An APIService that has not been checked yet is reported as unavailable.
        """
        request = ApiRequest("list", _API_SERVICE, user=API_SERVER)
        page = await self._registry.list(request, ListOptions())
        apis = [
            api
            for raw in page.items
            if "service" in (api := _parse_api_service(orjson.loads(raw))).spec
        ]
        return [
            self._describe_aggregated_api(api)
            for api in _sort_by_priority(apis)
            if not self._is_local(api.found)
        ]

    def _describe_aggregated_api(self, api: ApiServiceState) -> AggregatedApi:
        """Return an APIService's resources, except subresources and kinds served locally."""
        group = api.found.group
        version = api.found.version
        checked = self.find_api_service(group, version)
        resources = None
        if checked is not None and checked.found.resources is not None:
            local = {
                r.kind.kind
                for r in self._registry.catalogue.served_resources
                if r.kind.group == group
            }
            resources = tuple(
                AggregatedResource(each.name, each.kind, each.namespaced, each.verbs or ())
                for each in checked.found.resources
                if "/" not in each.name and each.kind not in local
            )
        return AggregatedApi(ObjectMeta(name=api.name), group, version, resources)

    async def forward(
        self, parts: Sequence[str], request: Request, user: User
    ) -> ClientResponse | None:
        """Forward an authorized request to its aggregated server; None if no APIService serves it.

        Raises:
            StatusError: the server is not available, or answers with a redirect.
        """
        match parts:
            case ["apis", group, version, *_] | ["openapi", "v3", "apis", group, version]:
                api = self.find_api_service(group, version)
            case _:
                api = None
        if api is None:
            return None
        if any(part in ("", ".", "..") or "/" in part for part in parts):
            raise BadRequestError("a segment of the path is empty, '.' or '..', or contains '/'")
        if api.found.resources is None:
            why = f"service unavailable: see the status of APIService {api.name}"
            raise ServiceUnavailableError(why)
        passed = forwarded_headers(request, request.target.partition("?")[0])
        headers = [each for each in passed if not each[0].startswith(HEADER_PREFIX)]
        headers += user_headers(user)
        try:
            connection = await self._registry.outbound.connect(self._backend_for(api))
            answer = await send_request(
                connection, request.method, request.target, headers, request.body
            )
        except UnavailableError as error:
            raise unreachable_error(str(error)) from error
        if 300 <= answer.status < 400 and any(n.lower() == "location" for n, _ in answer.headers):
            connection.writer.transport.abort()  # the client would follow with its credentials
            raise BadGatewayError(
                "the backend attempted to redirect this request, which is not permitted"
            )
        return answer

    async def get_json(
        self, api: ApiServiceState, target: str, user: User, timeout_s: float
    ) -> tuple[int, bytes]:
        """GET `target` as JSON from an aggregated server, as `user`; return (status, body).

        Raises:
            UnavailableError: the server cannot be reached, or does not answer in time.
        """
        return await self.fetch(api, "GET", target, user, [("Accept", JSON)], timeout_s=timeout_s)

    async def fetch(
        self,
        api: ApiServiceState,
        method: str,
        target: str,
        user: User,
        headers: Headers,
        body: bytes = b"",
        *,
        timeout_s: float,
    ) -> tuple[int, bytes]:
        """Send a repeatable request to an aggregated server as `user`; return status and body."""
        headers = [*headers, *user_headers(user)]
        outbound = self._registry.outbound
        backend = self._backend_for(api)
        return await outbound.fetch(backend, method, target, headers, body, timeout_s=timeout_s)

    async def open_stream(
        self, api: ApiServiceState, target: str, user: User, headers: Headers
    ) -> ClientResponse:
        """Start a streaming GET to an aggregated server as `user`, on a new connection.

        Raises:
            UnavailableError: the server cannot be reached.
        """
        backend = self._backend_for(api)
        headers = [("Host", backend.host_and_port), *headers, *user_headers(user)]
        connection = await self._registry.outbound.connect(backend)
        return await send_request(connection, "GET", target, headers)

    def _backend_for(self, api: ApiServiceState) -> OutboundBackend:
        return replace(OutboundBackend.from_config(api.spec), identity=self._identity)

    def _is_local(self, api: DiscoveredApi) -> bool:
        served = (row.kind for row in self._registry.catalogue.served_resources)
        return any(kind.group == api.group and kind.version == api.version for kind in served)

    # -- checking ---------------------------------------------------------------------------

    async def run(self) -> None:
        """Run an availability check task for each APIService, until cancelled.

        A task is restarted when its APIService's spec changes.
        """
        await self._registry.synced.wait()
        cache = self._registry.caches[_API_SERVICE]
        seen = -1
        running: dict[str, tuple[ApiServiceState, asyncio.Task[None]]] = {}
        async with asyncio.TaskGroup() as tasks:
            if self._registry.config.root_ca:
                tasks.create_task(
                    sync_authentication_config_map(self._registry, self._published, self._clock)
                )
            while True:
                if seen != cache.changed:
                    seen = cache.changed
                    before = running
                    running = {}
                    for entry in cache.scan():
                        uid = entry.index.metadata.uid
                        api = _parse_api_service(orjson.loads(entry.object))
                        if uid in before and before[uid][0].spec == api.spec:
                            running[uid] = before.pop(uid)
                            continue
                        if uid in before:  # requests go on while the new spec is checked
                            api.found = before[uid][0].found
                        running[uid] = (api, tasks.create_task(self._availability_check_loop(api)))
                    for _, task in before.values():
                        task.cancel()
                    remote = (api for api, _ in running.values() if "service" in api.spec)
                    self._remote = _sort_by_priority(list(remote))
                await asyncio.sleep(_FOLLOW_S)

    async def _availability_check_loop(self, api: ApiServiceState) -> None:
        backoff = Backoff(None, first_s=_FOLLOW_S, most_s=_CHECK_S)
        while True:
            try:
                state = await self._check_availability(api)
                if not (state.available or api.unavailable):
                    api.losses[state.reason] += 1
                api.unavailable = not state.available
                await self._write_available_condition(api, state)
            except StatusError as error:  # often another master, which has written the same
                log.info("cannot write the status of APIService %r: %s", api.name, error)
            except Exception:  # whatever one server does, the API server goes on
                log.exception("the check of APIService %r failed", api.name)
            else:
                if state.available:
                    backoff.reset()
                    await asyncio.sleep(_CHECK_S)
                    continue
            await asyncio.sleep(backoff.next_s())

    async def _check_availability(self, api: ApiServiceState) -> Availability:
        if "service" not in api.spec:
            return availability.LOCAL
        if self._is_local(api.found) and (api.found.group, api.found.version) != _METRICS:
            return availability.SHADOWED
        state = self._service_problem(api.spec["service"]) or await self._fetch_discovery(api)
        if not state.available:
            api.found = DiscoveredApi(api.found.group, api.found.version)
        return state

    def _service_problem(self, reference: Object) -> Availability | None:
        namespace = reference.get("namespace", "")
        name = reference.get("name", "")
        services, slices = (
            self._registry.caches[BUILT_IN[k]] for k in (kinds.SERVICE, kinds.ENDPOINT_SLICE)
        )
        found = services.get(services.resource.storage_key(namespace, name))
        own = [
            decode_slice(entry.object)
            for entry in slices.scan(namespace)
            if entry.index.metadata.labels.get(SERVICE_NAME_LABEL) == name
        ]
        service = None if found is None else msgspec.json.decode(found.object, type=Service)
        return availability.service_problem(reference, service, own)

    async def _fetch_discovery(self, api: ApiServiceState) -> Availability:
        """Fetch an aggregated server's discovery document, and return its availability.

        Each of the three attempts may reach another endpoint of the Service.
        """
        path = quote(api.found.path)
        why = ""
        for _ in range(_ATTEMPTS):
            try:
                status, body = await self.get_json(api, f"/{path}", _AGGREGATOR, _ANSWER_S)
                if status == 200:
                    resources = msgspec.json.decode(body, type=ApiResourceList).resources or ()
                    api.found = DiscoveredApi(
                        api.found.group, api.found.version, resources, await self._has_openapi(api)
                    )
                    return availability.PASSED
                why = f"bad status from /{path}: {status}"
            except (UnavailableError, msgspec.DecodeError, UnicodeError, RecursionError) as error:
                why = str(error)
        return Availability("FailedDiscoveryCheck", f"failing or missing response: {why}")

    async def _has_openapi(self, api: ApiServiceState) -> bool:
        try:
            status, body = await self.get_json(api, "/openapi/v3", _AGGREGATOR, _ANSWER_S)
        except UnavailableError:
            return False
        return status == 200 and orjson.dumps(api.found.path) in body

    async def _write_available_condition(self, api: ApiServiceState, state: Availability) -> None:
        request = ApiRequest("update", _API_SERVICE, "", api.name, "status", API_SERVER)
        old = orjson.loads(await self._registry.get(request, "0"))
        new = availability.with_available_condition(old, state, self._clock.now())
        if new is not old and old.get("spec", {}) == api.spec:
            await self._registry.update(request, new)


def _parse_api_service(obj: Object) -> ApiServiceState:
    spec = obj.get("spec", {})
    return ApiServiceState(
        obj["metadata"]["name"], spec, DiscoveredApi(spec.get("group", ""), spec.get("version", ""))
    )


def _sort_by_priority(apis: Sequence[ApiServiceState]) -> list[ApiServiceState]:
    """Sort groups by the highest `groupPriorityMinimum` of their versions, then the versions."""

    def priority_key(api: ApiServiceState) -> tuple[int, str, int, object]:
        group = api.found.group
        highest = max(a.spec.get("groupPriorityMinimum", 0) for a in apis if a.found.group == group)
        return (
            -highest,
            group,
            -api.spec.get("versionPriority", 0),
            version_sort_key(api.found.version),
        )

    return sorted(apis, key=priority_key)
