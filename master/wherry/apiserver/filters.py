"""The request filters that REST and gRPC apply after authentication, in kube-apiserver's order.

    authentication -> audit -> impersonation -> priority and fairness -> authorization -> the verb

So the audit policy sees the authenticated user, flow schemas see the impersonated one, and a
request that is forbidden takes a seat of its own flow.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from msgspec.structs import replace

from wherry.apiserver.access.gate import AuthGate, effective_user, require_authorized
from wherry.apiserver.access.session_revocation import LongRunningSessions
from wherry.apiserver.audit.event import DECISION, REASON, AuditRecord
from wherry.apiserver.audit.log import AuditLog
from wherry.apiserver.audit.policy import Stage
from wherry.apiserver.cpu_offload import QUEUE
from wherry.apiserver.flowcontrol.control import FlowControl
from wherry.apiserver.flowcontrol.event_loop_pacing import RequestPacer, skips_pacing
from wherry.apiserver.flowcontrol.schemas import Flow
from wherry.apiserver.store_loss import StoreLoss
from wherry.apiserver.verbs import ApiRequest, RequestAttributes, User

_LONG_RUNNING: Final = frozenset({"attach", "exec", "log", "portforward", "proxy"})
"""Subresources whose requests last as long as their clients like; as watches, they take no seat."""


class RequestFilters:
    """The audit, impersonation, flow control and authorization steps for each request.

    Audit and flow control (API Priority and Fairness) are optional.
    """

    def __init__(
        self, gate: AuthGate, audit: AuditLog | None = None, flows: FlowControl | None = None
    ) -> None:
        self._gate = gate
        self.log: Callable[[AuditRecord, Stage], None] = (
            audit.log_stage if audit else lambda *_: None
        )
        """Tells the audit log that a request has reached a stage."""
        self._flows = flows
        self.pace = RequestPacer()
        self.sessions = LongRunningSessions()
        self.store_loss = StoreLoss()
        self.audited = audit is not None
        """Whether a `AuditRecord` needs more than its attributes."""

    async def begin_request(
        self,
        record: AuditRecord,
        user: User,
        headers: Iterable[tuple[str, str]],
        request: ApiRequest | None,
    ) -> Flow | None:
        """Audit an authenticated request, apply impersonation, and wait for a flow control seat.

        Args:
            record: The request's audit record; its user is set.
            user: The authenticated user.
            headers: The request's headers, which may impersonate another user.
            request: The parsed request, whose user is set; None if it names no served resource.

        Returns:
            The seat, which the caller must pass to `release_seat`; None if the request needs no
            seat.

        Raises:
            StatusError: the user may not impersonate, or gets no seat.
        """
        record.user = user
        asked = record.asked
        self.log(record, "RequestReceived")
        acts_as = effective_user(self._gate, user, headers, asked)
        if acts_as is not user:
            record.impersonated = acts_as
        if request is not None:
            request.user = acts_as
            request.annotations = record.annotations
            request.authenticated = user.name
            if request.verb in ("update", "patch"):
                create = replace(request.attributes, verb="create")
                request.may_create = partial(require_authorized, self._gate, acts_as, create)
        QUEUE.set(asked.namespace or user.name)
        if not skips_pacing(asked):
            await self.pace.wait_to_start()
        if asked.verb == "watch" or asked.subresource in _LONG_RUNNING:
            self.sessions.register_current_task(user)
            return None
        return None if self._flows is None else await self._flows.acquire_seat(acts_as, asked)

    def release_seat(self, seat: Flow | None) -> None:
        """Release the flow control seat that `begin_request` returned, if it returned one."""
        if seat is not None and self._flows is not None:
            self._flows.release_seat(seat)

    def flow_control_headers(self, seat: Flow | None) -> list[tuple[str, str]]:
        """Return the response headers with the UIDs of the FlowSchema and priority level."""
        return (
            self._flows.response_headers(seat)
            if seat is not None and self._flows is not None
            else []
        )

    def authorize(self, record: AuditRecord, attributes: RequestAttributes) -> None:
        """Raise a 403 unless the request is authorized, and annotate its audit record."""
        if self.audited:
            decision = self._gate.authorize(record.effective_user, attributes)
            record.annotations[DECISION] = "allow" if decision.allowed else "forbid"
            record.annotations[REASON] = decision.reason
            if decision.allowed:
                return
        require_authorized(self._gate, record.effective_user, attributes)
