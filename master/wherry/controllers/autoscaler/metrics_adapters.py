"""Reads an autoscaler's metrics of type Pods, Object and External from their adapters. Pure.

The API server forwards the requests to the aggregated APIs
(`apiserver/aggregation/metrics_adapters.py`).
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from wherry.api.errors import InvalidQuantityError, StatusError, UnavailableError
from wherry.api.kinds import NAMESPACE, Kind
from wherry.api.selectors import format_selector
from wherry.control.framework import Environment
from wherry.controllers.autoscaler.replica_calculator import to_milli_units
from wherry.controllers.autoscaler.views import CustomMetricSource, MetricSpec, MetricValue
from wherry.kinds.metrics import CUSTOM_GROUP, EXTERNAL_GROUP

Reading = Sequence[tuple[str, int]] | str
"""Each value in thousandths, with the name of the object that it describes; or why there is
none.
"""
_LARGEST: Final = 2**63 - 1


async def read_metric(
    env: Environment, metric: MetricSpec, namespace: str, pods: str, described: Kind | None
) -> Reading:
    """Fetch a Pods, Object or External metric from its adapter; return its values or an error text.

    For a Resource or ContainerResource metric, return no values.

    Args:
        env: Reads from the API server.
        metric: An entry of the autoscaler's `.spec.metrics`.
        namespace: The autoscaler's namespace.
        pods: The selector of the workload's pods.
        described: The kind of an Object metric's object, None if it is not served.
    """
    match metric.type:
        case "Pods":
            path = f"pods/*/{metric.pods.metric.name}"
            return await _fetch_metric_values(
                env, CUSTOM_GROUP, path, namespace, pods, _format_metric_selector(metric.pods)
            )
        case "Object":
            of = metric.object.described_object
            name = metric.object.metric.name
            if described is None:
                return f'no matches for kind "{of.kind}" in group "{of.group}"'
            # An autoscaler sees the metrics of its own namespace only, whichever it names.
            where = "metrics" if described == NAMESPACE else f"{described.qualified}/{of.name}"
            selector = _format_metric_selector(metric.object)
            return await _fetch_metric_values(
                env, CUSTOM_GROUP, f"{where}/{name}", namespace, "", selector
            )
        case "External":
            name = metric.external.metric.name
            selector = _format_metric_selector(metric.external)
            return await _fetch_metric_values(env, EXTERNAL_GROUP, name, namespace, selector, "")
        case _:
            return ()


def _format_metric_selector(metric: CustomMetricSource) -> str:
    return format_selector(metric.metric.selector or {})


async def _fetch_metric_values(
    env: Environment, group: str, path: str, namespace: str, labels: str, fields: str
) -> Reading:
    kind = Kind(group, "", "MetricValue", path)
    api = f"{group.partition('.')[0]} metrics API"
    try:
        found = await env.fetch_objects(kind, namespace, labels=labels, fields=fields)
        values = [
            (each.described_object.name, max(-_LARGEST, min(to_milli_units(each.value), _LARGEST)))
            for each in msgspec.convert(found, list[MetricValue])
        ]
    except (StatusError, UnavailableError, msgspec.ValidationError, InvalidQuantityError) as error:
        return f"unable to fetch metrics from {api}: {error}"
    return values or f"no metrics returned from {api}"
