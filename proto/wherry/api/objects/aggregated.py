"""Discovery of aggregated APIs, as the gRPC API gives it to controllers."""

from typing import Final

from wherry.api.kinds import Kind
from wherry.api.objects.meta import ObjectMeta
from wherry.api.objects.view import View

AGGREGATED_API: Final = Kind(
    "apidiscovery.k8s.io", "v2", "AggregatedAPI", "aggregatedapis", namespaced=False
)
"""Can only be listed, and not over REST. The preferred version of a group comes first."""


class AggregatedResource(View, frozen=True):
    """A resource of an aggregated API; subresources are left out."""

    name: str
    kind: str
    namespaced: bool
    verbs: tuple[str, ...]


class AggregatedApi(View, frozen=True):
    """The API of an APIService that is backed by a Service.

    `resources` is None while that API is not available.
    """

    metadata: ObjectMeta
    group: str
    version: str
    resources: tuple[AggregatedResource, ...] | None = None
