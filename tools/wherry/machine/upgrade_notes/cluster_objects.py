"""The cluster's objects as they are before an upgrade. Pure."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TypeVar

from wherry.api.kinds import Kind
from wherry.api.objects import View
from wherry.api.objects.view import Decoder

V = TypeVar("V", bound=View)


@dataclass(frozen=True, slots=True)
class ClusterObjects:
    """Lists objects on demand.

    Attributes:
        read: Returns the JSON of a kind's objects in a namespace, or in all for "". A kind that is
            not defined has none. It raises `UnavailableError` if the cluster does not answer.
        now: Seconds since the epoch.
    """

    read: Callable[[Kind, str], Sequence[bytes]]
    now: float

    def list(self, kind: Kind, view: type[V], namespace: str = "") -> list[V]:
        """Return the objects of `kind` as `view`."""
        return [*map(Decoder(view), self.read(kind, namespace))]
