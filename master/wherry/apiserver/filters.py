"""The steps between authentication and a verb, which both listeners take in kube-apiserver's order.

    authentication -> audit -> impersonation -> priority and fairness -> authorization -> the verb

So the audit policy sees the authenticated user, flow schemas see the impersonated one, and a
request that is forbidden takes a seat of its own flow.
"""

from collections.abc import Callable, Iterable
from typing import Final

from wherry.apiserver.access.gate import Gate, acting, authorize
from wherry.apiserver.audit.event import DECISION, REASON, Record
from wherry.apiserver.audit.log import AuditLog
from wherry.apiserver.audit.policy import Stage
from wherry.apiserver.flowcontrol.control import FlowControl
from wherry.apiserver.flowcontrol.pace import Pace, goes_first
from wherry.apiserver.flowcontrol.schemas import Flow
from wherry.apiserver.verbs import Attributes, Context, User

_LONG_RUNNING: Final = frozenset({"attach", "exec", "log", "portforward", "proxy"})
"""Subresources whose requests last as long as their clients like; as watches, they take no seat."""


class Filters:
    """Audit and flow control are optional."""

    def __init__(
        self, gate: Gate, audit: AuditLog | None = None, flows: FlowControl | None = None
    ) -> None:
        self._gate = gate
        self.log: Callable[[Record, Stage], None] = audit.log if audit else lambda *_: None
        """Tells the audit log that a request has reached a stage."""
        self._flows = flows
        self.pace = Pace()
        self.audited = audit is not None
        """Whether a `Record` needs more than its attributes."""

    async def enter(
        self, record: Record, user: User, headers: Iterable[tuple[str, str]]
    ) -> tuple[Context, Flow | None]:
        """Return the context of an authenticated request, and the seat that it must `leave`.

        Raises:
            StatusError: it may not impersonate, or gets no seat.
        """
        record.user = user
        self.log(record, "RequestReceived")
        acts_as = acting(self._gate, user, headers)
        if acts_as is not user:
            record.impersonated = acts_as
        ctx, asked = Context(acts_as, annotations=record.annotations), record.asked
        if not goes_first(asked):
            await self.pace.begin()
        if self._flows is None or asked.verb == "watch" or asked.subresource in _LONG_RUNNING:
            return ctx, None
        return ctx, await self._flows.enter(acts_as, asked)

    def leave(self, seat: Flow | None) -> None:
        """Give up a seat."""
        if seat is not None and self._flows is not None:
            self._flows.leave(seat)

    def authorize(self, ctx: Context, attributes: Attributes) -> None:
        """Do what `gate.authorize` does, and note the decision for the audit log."""
        if self.audited:
            decision = self._gate.decide(ctx.user, attributes)
            ctx.annotations[DECISION] = "allow" if decision.allowed else "forbid"
            ctx.annotations[REASON] = decision.reason
            if decision.allowed:
                return
        authorize(self._gate, ctx.user, attributes)
