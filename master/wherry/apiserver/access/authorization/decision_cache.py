"""Caches authorization results by user, verb and resource, for all object names at once. Pure."""

from collections.abc import Callable
from typing import Final, Generic, TypeVar

from wherry.apiserver.verbs import RequestAttributes, User

T = TypeVar("T")
_MAX_ANSWERS: Final = 4096
_LONGEST_QUESTION: Final = 4096


class DecisionCache(Generic[T]):
    """A bounded cache of the results of `compute(user, attributes)`.

    `compute` must not read the request's object name, API version or field selector, which are not
    in the cache key.
    """

    def __init__(self, compute: Callable[[User, RequestAttributes], T]) -> None:
        self._compute = compute
        self._answers: dict[tuple[object, ...], T] = {}
        self.clear = self._answers.clear

    def get(self, user: User, attributes: RequestAttributes) -> T:
        """Return the cached result for this user and request, computing it at first use."""
        question = (
            user.name,
            user.groups,
            attributes.namespace,
            attributes.verb,
            attributes.group,
            attributes.resource,
            attributes.subresource,
            attributes.path,
        )
        answer = self._answers.get(question)
        if answer is None:
            answer = self._compute(user, attributes)
            if len(self._answers) >= _MAX_ANSWERS:
                self._answers.clear()
            if len(repr(question)) <= _LONGEST_QUESTION:  # an access review may hold megabytes
                self._answers[question] = answer
        return answer
