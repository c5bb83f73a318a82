"""`InProcessApi`: the features of the gRPC API, for a component in the API server's process.

Beyond `LocalApi` it has field managers, metrics, aggregated APIs and reviews. It does not
authorize.
"""

import orjson

from wherry.api.kinds import Kind
from wherry.apiserver.access.reviews import ReviewHandler
from wherry.apiserver.aggregation.aggregator import Aggregator
from wherry.apiserver.aggregation.grpc_forwarder import Forwarder
from wherry.apiserver.aggregation.metrics_adapters import adapter_request, list_metric
from wherry.apiserver.registry.local_api import LocalApi
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.tunnel.resource_metrics_api import ResourceMetricsApi
from wherry.apiserver.verbs import ApiRequest, ListOptions, ListPage, User
from wherry.kinds.catalogue import normalize
from wherry.kinds.resource import Resource


class InProcessApi(LocalApi):
    """An in-process `wherry.client.api.Api` that also serves metrics, aggregated APIs and reviews.

    `ApiServer.in_process_client` creates the instances.
    """

    def __init__(
        self,
        registry: Registry,
        user: User,
        manager: str,
        usage: ResourceMetricsApi,
        aggregator: Aggregator,
        reviews: ReviewHandler,
    ) -> None:
        super().__init__(registry, user, manager)
        self._verbs = Forwarder(registry, aggregator)
        self._usage = usage
        self._aggregator = aggregator
        self._reviews = reviews

    def _find_resource(self, kind: Kind) -> Resource | None:
        return super()._find_resource(kind) or self._aggregator.find_resource(
            kind.group, kind.version, kind.plural
        )

    def _build_request(
        self, verb: str, kind: Kind, namespace: str, name: str = "", subresource: str = ""
    ) -> ApiRequest:
        return super()._build_request(
            verb, kind, namespace if kind.namespaced else "", name, subresource
        )

    async def _list_page(self, kind: Kind, namespace: str, options: ListOptions) -> ListPage:
        if self._catalogue.find_by_plural(kind.group, kind.version, kind.plural, by="metrics"):
            return await self._usage.list(self._build_request("list", kind, namespace), options)
        if (metric := adapter_request(kind.group, kind.plural, namespace)) is not None:
            metric.user = self._user
            return await list_metric(self._aggregator, metric, options)
        return await super()._list_page(kind, namespace, options)

    async def create(
        self, kind: Kind, body: bytes, namespace: str = "", *, name: str = "", subresource: str = ""
    ) -> bytes:
        if not self._catalogue.find_by_plural(kind.group, kind.version, kind.plural, by="reviews"):
            return await super().create(kind, body, namespace, name=name, subresource=subresource)
        review, _ = normalize(kind, orjson.loads(body), "Ignore")
        return orjson.dumps(
            await self._reviews.answer_review(kind.kind, review, self._user, namespace)
        )
