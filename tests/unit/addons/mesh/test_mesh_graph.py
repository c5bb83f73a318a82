"""Rates, errors and latency from Envoy's metrics."""

import pytest

from wherry.addons.mesh import service_graph
from wherry.api.objects import ObjectMeta

FRONT = ObjectMeta(name="front-1", namespace="shop", labels={"app": "front"})
REVIEWS = 'envoy_cluster_name="outbound|80|v2|shop/reviews"'


def metrics(n: int) -> str:
    return f"""# TYPE envoy_cluster_upstream_rq_xx counter
envoy_cluster_upstream_rq_xx{{envoy_response_code_class="2",{REVIEWS}}} {9 * n}
envoy_cluster_upstream_rq_xx{{envoy_response_code_class="5",{REVIEWS}}} {n}
envoy_cluster_upstream_rq_xx{{envoy_response_code_class="2",envoy_cluster_name="inbound"}} {n}
envoy_cluster_retry_upstream_rq_xx{{envoy_response_code_class="5",{REVIEWS}}} {n}
envoy_cluster_upstream_cx_total{{envoy_cluster_name="direct|shop/db"}} {n}
envoy_cluster_upstream_rq_time_bucket{{{REVIEWS},le="10"}} 0
envoy_cluster_upstream_rq_time_bucket{{{REVIEWS},le="20"}} {8 * n}
envoy_cluster_upstream_rq_time_bucket{{{REVIEWS},le="+Inf"}} {10 * n}
"""


def pair(before: int, after: int):
    return service_graph.parse_scrape(FRONT, metrics(before), 0), service_graph.parse_scrape(
        FRONT, metrics(after), 10
    )


def test_traffic_metrics_are_summed_per_app_across_counter_resets():
    assert service_graph.compute_traffic_edges([pair(100, 110), pair(500, 30)]) == [
        service_graph.TrafficEdge("front.shop", "db.shop", "", 0, 4, 0, None, None),
        service_graph.TrafficEdge("front.shop", "reviews.shop", "v2", 40, 0, 0.1, 16.25, 20),
    ]


def test_an_idle_edge_has_no_latency():
    assert [
        (e.requests_per_s, e.median_ms) for e in service_graph.compute_traffic_edges([pair(5, 5)])
    ] == [(0, None)] * 2


def test_malformed_envoy_metrics_are_rejected():
    with pytest.raises(ValueError, match=r"\w"):
        service_graph.parse_scrape(FRONT, "envoy_cluster_upstream_rq_xx{a=} b", 0)
