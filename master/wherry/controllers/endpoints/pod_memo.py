"""Keeps what a pass computes for each pod of a large Service; mostly one pod has changed. Pure."""

from collections.abc import Callable, Sequence
from typing import Final, Generic, TypeVar

from wherry.api.objects import Pod, Service

T = TypeVar("T")
FEWEST_PODS: Final = 100
"""A smaller Service is not worth the memory."""


class PodMemo(Generic[T]):
    """The results of one function for one Service; callers must not change them."""

    def __init__(self) -> None:
        self._service: Service | None = None
        self._known: dict[int, T] = {}
        self._pods: Sequence[Pod] = ()  # while they live, no other object gets their ids

    def map(
        self, compute: Callable[[Service, Pod], T], service: Service, pods: Sequence[Pod]
    ) -> list[T]:
        """Return the result for each pod. Views are frozen: a changed pod is another object."""
        known = self._known if service is self._service else {}
        results = [known[id(pod)] if id(pod) in known else compute(service, pod) for pod in pods]
        self._service, self._pods = service, tuple(pods)
        self._known = dict(zip(map(id, pods), results, strict=True))
        return results
