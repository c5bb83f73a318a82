"""Forwards the autoscaler's gRPC Lists of custom and external metrics to a metrics adapter.

The fields of such a List request mean:

plural   the REST path after the namespace: `pods/*/packets`, `queue_length`
labels   labelSelector
fields   metricLabelSelector, of a custom metric
version  ignored: the adapter's preferred version is used
"""

from contextlib import suppress
from typing import Final
from urllib.parse import quote, urlencode

import msgspec
import orjson

from wherry.api.errors import BadRequestError, NotFoundError, UnavailableError, UnclassifiedError
from wherry.api.kinds import Kind
from wherry.apiserver.aggregation.aggregator import Aggregator
from wherry.apiserver.verbs import ApiRequest, ListOptions, ListPage, check_path_segment
from wherry.kinds.metrics import CUSTOM_GROUP, EXTERNAL_GROUP
from wherry.kinds.resource import Resource

ADAPTER: Final = "adapter"
_ANSWER_S: Final = 4.0
"""How long a metrics adapter may take: less than the 5 s for which `GrpcApi` waits."""


class _AdapterResponse(msgspec.Struct):
    """A metrics adapter's response: a list of values, or a Status with a message."""

    items: list[dict[str, object]] | None = None
    message: str = ""


def adapter_request(group: str, plural: str, namespace: str) -> ApiRequest | None:
    """Return the `ApiRequest` for a gRPC List of a custom or external metric.

    The request has the authorization attributes of the metric's REST path. Return None if `group`
    is not one of these two metrics APIs.
    """
    if group not in (CUSTOM_GROUP, EXTERNAL_GROUP):
        return None
    resource, name, metric = (*plural.split("/", 2), "", "")[:3]
    row = Resource(Kind(group, "", "MetricValue", resource), answered_by=ADAPTER)
    return ApiRequest("get" if name else "list", row, namespace, name, metric)


async def list_metric(
    aggregator: Aggregator, request: ApiRequest, options: ListOptions
) -> ListPage:
    """Fetch the values of a custom or external metric from the metrics adapter.

    Raises:
        NotFoundError: no adapter is registered.
        UnclassifiedError: the adapter fails. Its own status code is not passed on, since the client
            would blame this API server.
    """
    kind = request.resource.kind
    segments = [request.namespace, kind.plural, request.name, request.subresource]
    for segment in segments:
        check_path_segment("Metric", segment)
    if not all(segments[: 3 if request.subresource or options.fields else 2]):
        raise BadRequestError("the metric's path is incomplete")
    offered = [api for api in aggregator.discovered_apis() if api.group == kind.group]
    best = min(offered, key=lambda api: api.resources is None, default=None)
    api = None if best is None else aggregator.find_api_service(best.group, best.version)
    if api is None:
        raise NotFoundError(
            f"no custom metrics API ({CUSTOM_GROUP}) registered"
            if kind.group == CUSTOM_GROUP
            else f"the server could not find the requested resource (get {kind.qualified})"
        )
    path = quote("/".join(["", api.found.path, "namespaces", *filter(None, segments)]))
    selectors = {"labelSelector": options.labels, "metricLabelSelector": options.fields}
    query = urlencode({name: text for name, text in selectors.items() if text})
    try:
        status, body = await aggregator.get_json(
            api, f"{path}?{query}".rstrip("?"), request.user, _ANSWER_S
        )
    except UnavailableError as error:
        raise UnclassifiedError(str(error)) from error
    why = ""
    with suppress(msgspec.DecodeError, UnicodeError, RecursionError, orjson.JSONEncodeError):
        answer = msgspec.json.decode(body, type=_AdapterResponse)
        if status == 200:
            return ListPage([orjson.dumps(item) for item in answer.items or ()], 0)
        why = answer.message
    raise UnclassifiedError(
        why or f"the adapter's answer (status {status}) is not a list of metrics"
    )
