"""Keeps a node Ready while its container runtime restarts. Pure.

Pods keep running without containerd. A node that reported NotReady at the first failed call would
lose its endpoints and its load balancer addresses for nothing. The kubelet waits 30 s, too.
"""

from typing import Final

from wherry.agent.runtime.interface import RuntimeHealth

RUNTIME_GRACE_S: Final = 30.0


class RuntimeGrace:
    """Turns the results of the runtime's status checks into the health that the Node reports."""

    def __init__(self) -> None:
        self._last_working: RuntimeHealth | None = None
        self._failing_since_s: float | None = None

    def reported_health(self, found: RuntimeHealth, asked_s: float, now_s: float) -> RuntimeHealth:
        """Return `found`, or the last good result while the runtime has failed only briefly.

        `asked_s` is when the check began, so that a call that hung counts with its whole time.
        A runtime that has never worked gets no grace.
        """
        if not found.runtime_message:
            self._last_working = found
            self._failing_since_s = None
            return found
        if self._failing_since_s is None:
            self._failing_since_s = asked_s
        if self._last_working and now_s - self._failing_since_s < RUNTIME_GRACE_S:
            return self._last_working
        return found
