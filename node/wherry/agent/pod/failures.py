"""Failed actions of a pod by container: when they are tried again, and the reason to report."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from wherry.agent.pod.lifecycle.plan import Failure
from wherry.api.clock import Clock

PULL_FAILURE_SHOWN_S: Final = 1.0
"""How long the reason stays ErrImagePull before it becomes ImagePullBackOff."""
MOST_BACKOFF_S: Final = 64.0
_LONGEST_WAIT_S: Final = 600.0
"""Longer than any back-off, that of pulls included."""
_CURABLE: Final = (
    "CreateContainerConfigError",
    "ContainerCreating",
    "FailedMount",
    "ErrImagePull",
    "ImagePullBackOff",
)
"""Reasons of failures that a change of a ConfigMap or Secret may repair."""


class Failures:
    """The failures of one pod, in memory only: a new agent tries everything again."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._by_name: dict[str, Failure] = {}
        self._in_a_row: dict[str, int] = {}
        self._pull_failed_at: dict[str, float] = {}

    @property
    def all(self) -> dict[str, Failure]:
        """Return a copy: by container, "" for the sandbox, `resize/ID` for a resize."""
        now = self._clock.now()
        for name, failure in self._by_name.items():
            if failure.retry_at > now + _LONGEST_WAIT_S:  # the clock has been set back since
                self._by_name[name] = replace(failure, retry_at=now)
        return dict(self._by_name)

    def add(self, name: str, reason: str, message: str, retry_at: float = 0.0) -> None:
        """Add a failure; without `retry_at` the action is retried after 1, 2, 4 ... 64 seconds."""
        count = self._in_a_row.get(name, 0)
        self._in_a_row[name] = count + 1
        again = retry_at or self._clock.now() + min(2**count, MOST_BACKOFF_S)
        self._by_name[name] = Failure(reason, message, again)

    def add_pull(self, name: str, reason: str, message: str, retry_at: float) -> None:
        """Add a failed pull."""
        self._pull_failed_at[name] = self._clock.now()
        self.add(name, reason, message, retry_at)

    def end(self, name: str) -> None:
        """Remove a failure: the action succeeded."""
        self._by_name.pop(name, None)
        self._in_a_row.pop(name, None)

    def references_changed(self) -> None:
        """Remove failures that the change of a ConfigMap or Secret may have repaired."""
        self._by_name = {n: f for n, f in self._by_name.items() if f.reason not in _CURABLE}

    def failed_pulls(self) -> Iterator[tuple[str, float]]:
        """Yield the containers whose reason is ErrImagePull, and until when it stays."""
        for name, failure in self.all.items():
            if failure.reason == "ErrImagePull":
                yield name, min(self._pull_failed_at[name], failure.retry_at) + PULL_FAILURE_SHOWN_S

    def back_off(self, name: str, message: str) -> None:
        """Change the reason from ErrImagePull to ImagePullBackOff; the time of the retry stays."""
        pull = self._by_name[name]
        message = f"{message}: {pull.reason}: {pull.message}"
        self._by_name[name] = Failure("ImagePullBackOff", message, pull.retry_at)
