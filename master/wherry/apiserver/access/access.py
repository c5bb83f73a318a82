"""`AccessGate`, the `AuthGate` that authenticates and authorizes REST and gRPC requests."""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final

from wherry.api.errors import UnauthorizedError
from wherry.apiserver.access.authentication.authenticator import Authenticator
from wherry.apiserver.access.authentication.client_certificates import CertificateUser, is_of_node
from wherry.apiserver.access.authentication.node_membership import NodeMembership
from wherry.apiserver.access.authorization.authorizer import Authorizer
from wherry.apiserver.access.gate import AuthorizationDecision
from wherry.apiserver.verbs import RequestAttributes, User
from wherry.pki.node_subjects import MASTERS

log = logging.getLogger(__name__)
_PENDING: Final = AuthorizationDecision(
    allowed=False, reason="the roles are not loaded yet", pending=True
)


class AccessGate:
    """The API server's `AuthGate`: authenticates and authorizes requests.

    Args:
        authenticator: Finds the user of a client certificate or bearer token.
        authorizer: Decides whether a user may make a request.
        members: Knows the nodes that have left; without it no certificate is revoked.
        ready: Tells whether the watch caches hold the RBAC roles. Until then only the group
            system:masters is served.
        tasks: The background tasks that `run()` starts.
    """

    def __init__(
        self,
        authenticator: Authenticator,
        authorizer: Authorizer,
        *,
        members: NodeMembership | None = None,
        ready: Callable[[], bool] = lambda: True,
        tasks: Sequence[Callable[[], Coroutine[Any, Any, None]]] = (),
    ) -> None:
        self._authenticator = authenticator
        self._authorizer = authorizer
        self._members = members
        self._ready = ready
        self._tasks = tasks

    async def run(self) -> None:
        """Run the background tasks until cancelled."""
        async with asyncio.TaskGroup() as group:
            for task in self._tasks:
                group.create_task(task())

    def readiness_checks(self) -> dict[str, str]:
        return {"poststarthook/rbac/bootstrap-roles": "" if self._ready() else "not finished"}

    async def authenticate(self, certificate: bytes | None, token: str) -> User:
        """Return the user of a client certificate or bearer token, or raise `UnauthorizedError`.

        The reason for a refusal is logged, and not sent to the client. Only a node is told that its
        certificate is revoked, since it has proved to own it.
        """
        try:
            user = await self._authenticator.authenticate(certificate, token)
        except UnauthorizedError as error:
            raise _log_unauthorized(error) from error
        if self._members is not None and (why := self._members.why_revoked(user)):
            log.debug("refused %s: %s", user.name, why)
            raise UnauthorizedError(why)
        return user

    def certificate_user(self, certificate: bytes) -> CertificateUser | None:
        try:
            known = self._authenticator.certificate_user(certificate)
        except UnauthorizedError as error:
            raise _log_unauthorized(error) from error
        return None if known is None or is_of_node(known.user) else known

    async def review_token(
        self, token: str, audiences: Sequence[str]
    ) -> tuple[User, tuple[str, ...]]:
        return await self._authenticator.review_token(token, audiences)

    def authorize(self, user: User, attributes: RequestAttributes) -> AuthorizationDecision:
        if not self._ready() and MASTERS not in user.groups:
            return _PENDING
        return self._authorizer.authorize(user, attributes)

    def rules_for_user(self, user: User, namespace: str) -> tuple[Sequence[Any], Sequence[Any]]:
        return self._authorizer.rules_for_user(user, namespace)


def _log_unauthorized(error: UnauthorizedError) -> UnauthorizedError:
    log.info("unable to authenticate the request: %s", error)
    return UnauthorizedError("Unauthorized")
