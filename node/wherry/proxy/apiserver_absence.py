"""Decides when an API server has left the Service `kubernetes` for good. Pure.

An absence alone proves little. After all API servers have hung, the first to wake publishes only
itself, and the others follow as they wake:

     0 s  endpoints a, b, c -> a       b and c are absent
     9 s  endpoints a, b               b was only late
    12 s                               c is overdue

Absence counts only while the Service has another endpoint, because clients need somewhere to go.
A proxy that has just started knows of no earlier endpoints, so all others left at its start.
"""

from collections.abc import Iterable
from typing import Final

from wherry.proxy.service_port import ServiceBackend

ABSENT_S: Final = 12.0


class ApiServerAbsences:
    """The endpoints of the Service `kubernetes`, and when the former ones left."""

    def __init__(self) -> None:
        self.present: frozenset[ServiceBackend] = frozenset()
        self._since = 0.0  # when the Service last went from no endpoints to some
        self._left: dict[ServiceBackend, float] = {}

    def record_endpoints(self, endpoints: Iterable[ServiceBackend], now: float) -> None:
        """Record the endpoints that the rules have from `now` on."""
        before = self.present
        self.present = frozenset(endpoints)
        if not before:
            self._since = now
        recent = {each: left for each, left in self._left.items() if now < left + ABSENT_S}
        self._left = recent | dict.fromkeys(before - self.present, now)

    def is_overdue(self, server: ServiceBackend, now: float) -> bool:
        """Tell whether an API server has been absent for `ABSENT_S`, while another was present."""
        left = max(self._since, self._left.get(server, self._since))
        return bool(self.present) and server not in self.present and now >= left + ABSENT_S

    def next_due(self, after: float) -> float | None:
        """Return the first time later than `after` at which an API server becomes overdue."""
        times = (left + ABSENT_S for left in (self._since, *self._left.values()))
        return min((due for due in times if due > after), default=None) if self.present else None
