"""Serves metrics.k8s.io/v1beta1 for `kubectl top` and autoscalers, by asking the agents.

    client -> apiserver -> GET /stats/summary of each agent, over mTLS -> NodeMetrics, PodMetrics

Nothing is stored, and nothing runs between requests. A node that does not answer is left out, as
metrics-server leaves out a node that it could not scrape.
"""

import asyncio
import dataclasses
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from urllib.parse import quote

import orjson
from msgspec.structs import replace

from wherry.api import Object, kinds
from wherry.api.errors import NotFoundError, StatusError
from wherry.api.kinds import Kind
from wherry.apiserver.access.gate import AuthGate, require_authorized
from wherry.apiserver.tunnel.agent_dialer import AgentAddress, Dialer
from wherry.apiserver.tunnel.agent_dialer import request_agent as ask_agent
from wherry.apiserver.tunnel.pod_stream_requests import StreamNode, decode_node
from wherry.apiserver.tunnel.resource_metrics_objects import node_metrics, pod_metrics
from wherry.apiserver.verbs import (
    ApiRequest,
    ListOptions,
    ListPage,
    User,
    Verbs,
    method_not_allowed_error,
)
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.metrics import GROUP, NODE_METRICS, POD_METRICS

_NODE = BUILT_IN[kinds.NODE]
_POD = BUILT_IN[kinds.POD]
_MEASURED = {NODE_METRICS: _NODE, POD_METRICS: _POD}
_AT_ONCE = 16
_MAX_BYTES = 16 << 20


@dataclass(slots=True)
class _CachedSummary:
    """A node's cached `/stats/summary`; concurrent requests share one call to the agent."""

    asking: asyncio.Lock = field(default_factory=asyncio.Lock)
    until: float = 0.0
    summary: Object | None = None


class ResourceMetricsApi:
    """Serves NodeMetrics and PodMetrics from the agents; selectors apply to the nodes and pods.

    Args:
        verbs: Reads nodes and pods.
        gate: Authorization.
        dialer: Connects to agents.
        answer_s: How long a node may take to answer.
        keep_s: How long a node's summary, or its failure, is cached: many autoscalers have pods on
            the same nodes.
    """

    def __init__(
        self,
        verbs: Verbs,
        gate: AuthGate,
        dialer: Dialer,
        *,
        answer_s: float = 10.0,
        keep_s: float = 0.0,
    ) -> None:
        self._verbs = verbs
        self._gate = gate
        self._dialer = dialer
        self._answer_s = answer_s
        self._keep_s = keep_s
        self._kept: dict[str, _CachedSummary] = {}

    async def handle_request(
        self, parts: Sequence[str], method: str, options: Callable[[], ListOptions], user: User
    ) -> bytes:
        """Answer a request below `/apis/metrics.k8s.io/v1beta1`: a list, or one object.

        Args:
            parts: The path after the version: `nodes`, `namespaces/NS/pods/NAME`, ...
            method: Only GET and HEAD are served.
            options: Parses the options of a list.
            user: The request's user, who is authorized here.

        Raises:
            NotFoundError: the path or object does not exist, or has no metrics yet.
        """
        if method not in ("GET", "HEAD"):
            raise method_not_allowed_error()
        kind, namespace, name = _parse_metrics_path(parts)
        request = ApiRequest("get" if name else "list", BUILT_IN[kind], namespace, name, user=user)
        require_authorized(self._gate, user, request.attributes)
        if name:
            return await self.get(request)
        page = await self.list(request, options())
        return b'{"kind":"%sList","apiVersion":"%s","metadata":{},"items":[%s]}' % (
            kind.kind.encode(),
            kind.api_version.encode(),
            b",".join(page.items),
        )

    async def get(self, request: ApiRequest) -> bytes:
        """Return the NodeMetrics or PodMetrics of one node or pod, as JSON."""
        read = replace(request, resource=_MEASURED[request.resource.kind])
        found = await self._collect_metrics(read, [await self._verbs.get(read)])
        if found:
            return found[0]
        kind = request.resource.kind
        what = kind.kind.lower()
        key = f"{request.namespace}/{request.name}".lstrip("/")
        message = f'{what}.{GROUP} "{key}" not found'
        raise NotFoundError(message, name=key, kind=what, group=GROUP)

    async def list(self, request: ApiRequest, options: ListOptions) -> ListPage:
        """Return a page of NodeMetrics or PodMetrics, for the nodes or pods `options` selects."""
        read = replace(request, resource=_MEASURED[request.resource.kind])
        page = await self._verbs.list(read, options)
        return dataclasses.replace(page, items=await self._collect_metrics(read, page.items))

    async def _collect_metrics(self, read: ApiRequest, objects: Sequence[bytes]) -> Sequence[bytes]:
        found = await (
            self._metrics_for_nodes if read.resource is _NODE else self._metrics_for_pods
        )(objects)
        return [orjson.dumps(each) for each in found]

    async def _metrics_for_nodes(self, objects: Sequence[bytes]) -> Sequence[Object]:
        nodes = [decode_node(raw) for raw in objects]
        summaries = await self._fetch_summaries(nodes)
        return [
            node_metrics(node.metadata, summaries[node.metadata.name])
            for node in nodes
            if node.metadata.name in summaries
        ]

    async def _metrics_for_pods(self, objects: Sequence[bytes]) -> Sequence[Object]:
        pods = [orjson.loads(raw) for raw in objects]
        names = {pod.get("spec", {}).get("nodeName", "") for pod in pods} - {""}
        nodes = []
        for name in sorted(names):
            try:
                nodes.append(
                    decode_node(
                        await self._verbs.get(ApiRequest("get", _NODE, "", name, user=_SELF))
                    )
                )
            except NotFoundError:
                continue  # its pods are about to go
        return pod_metrics(pods, (await self._fetch_summaries(nodes)).values())

    async def _fetch_summaries(self, nodes: Sequence[StreamNode]) -> dict[str, Object]:
        """Fetch `/stats/summary` from the nodes; return the summaries that arrive, by node name."""
        now = asyncio.get_running_loop().time()
        self._kept = {n: k for n, k in self._kept.items() if k.until > now or k.asking.locked()}
        found: dict[str, Object] = {}
        todo = iter(nodes)

        async def fetch_worker() -> None:
            for node in todo:
                summary = await self._cached_summary(node)
                if summary is not None:
                    found[node.metadata.name] = summary

        async with asyncio.TaskGroup() as tasks:
            for _ in range(min(_AT_ONCE, len(nodes))):
                tasks.create_task(fetch_worker())
        return found

    async def _cached_summary(self, node: StreamNode) -> Object | None:
        """Return a node's `/stats/summary`, cached for `keep_s`; None if it does not answer."""
        if not self._keep_s:
            return await self._request_summary(node)
        now = asyncio.get_running_loop().time
        kept = self._kept.setdefault(node.metadata.name, _CachedSummary())
        async with kept.asking:
            if kept.until <= now():
                kept.summary = await self._request_summary(node)
                kept.until = now() + self._keep_s
            return kept.summary

    async def _request_summary(self, node: StreamNode) -> Object | None:
        host, port = node.agent_address
        if not host:
            return None
        name = node.metadata.name
        address = AgentAddress(name, host, port)
        target = f"/stats/summary?only_cpu_and_memory=true&node={quote(name)}"
        try:
            async with asyncio.timeout(self._answer_s):
                answer = await ask_agent(
                    self._dialer, address, "GET", target, [("Connection", "close")]
                )
                body = bytearray()
                async for piece in answer.body():
                    body += piece
                    if len(body) > _MAX_BYTES:
                        return None
            if answer.status != 200:
                return None
            summary: Object = orjson.loads(body)
        except (StatusError, TimeoutError, orjson.JSONDecodeError):
            return None
        return summary


_SELF = User("system:apiserver", ("system:masters",))


def _parse_metrics_path(parts: Sequence[str]) -> tuple[Kind, str, str]:
    """Parse the path below metrics.k8s.io/v1beta1 into (kind, namespace, name), or raise 404."""
    match list(parts):
        case ["nodes", *name] if len(name) < 2:
            return NODE_METRICS, "", "".join(name)
        case ["pods"]:
            return POD_METRICS, "", ""
        case ["namespaces", namespace, "pods", *name] if len(name) < 2:
            return POD_METRICS, namespace, "".join(name)
        case _:
            raise NotFoundError("the server could not find the requested resource")
