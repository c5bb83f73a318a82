"""NodeMetrics and PodMetrics, as metrics-server has them; computed for each request. Pure."""

from typing import Final

from wherry.api.kinds import Kind
from wherry.kinds.resource import Resource

GROUP: Final = "metrics.k8s.io"
VERSION: Final = "v1beta1"
CUSTOM_GROUP: Final = "custom.metrics.k8s.io"
EXTERNAL_GROUP: Final = "external.metrics.k8s.io"
"""The custom and external metrics groups are served by adapters, as aggregated APIs."""
_READ = ("get", "list")
NODE_METRICS: Final = Kind(GROUP, VERSION, "NodeMetrics", "nodes", namespaced=False)
POD_METRICS: Final = Kind(GROUP, VERSION, "PodMetrics", "pods")
ROWS = (
    Resource(NODE_METRICS, verbs=_READ, answered_by="metrics"),
    Resource(POD_METRICS, verbs=_READ, answered_by="metrics"),
)
