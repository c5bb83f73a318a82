"""`Access`, the `Gate` that authenticates and authorizes REST and gRPC requests."""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final

from wherry.api.errors import UnauthorizedError
from wherry.apiserver.access.authentication.authenticator import Authenticator
from wherry.apiserver.access.authentication.certified import Certified
from wherry.apiserver.access.authorization.authorizer import Authorizer
from wherry.apiserver.access.gate import Decision
from wherry.apiserver.verbs import Attributes, User
from wherry.pki.node import MASTERS

log = logging.getLogger(__name__)
_PENDING: Final = Decision(allowed=False, reason="the roles are not loaded yet", pending=True)


class Access:
    """The API server's `Gate`: authenticates and authorizes requests.

    Args:
        authenticator: Finds the user of a client certificate or bearer token.
        authorizer: Decides whether a user may make a request.
        ready: Tells whether the watch caches hold the RBAC roles. Until then only the group
            system:masters is served.
        tasks: The background tasks that `run()` starts.
    """

    def __init__(
        self,
        authenticator: Authenticator,
        authorizer: Authorizer,
        *,
        ready: Callable[[], bool] = lambda: True,
        tasks: Sequence[Callable[[], Coroutine[Any, Any, None]]] = (),
    ) -> None:
        self._authenticator = authenticator
        self._authorizer = authorizer
        self._ready = ready
        self._tasks = tasks

    async def run(self) -> None:
        """Run the background tasks until cancelled."""
        async with asyncio.TaskGroup() as group:
            for task in self._tasks:
                group.create_task(task())

    def checks(self) -> dict[str, str]:
        return {"poststarthook/rbac/bootstrap-roles": "" if self._ready() else "not finished"}

    async def authenticate(self, certificate: bytes | None, token: str) -> User:
        """Return the user of a client certificate or bearer token, or raise `UnauthorizedError`.

        The reason for a refusal is logged, and not sent to the client.
        """
        try:
            return await self._authenticator.authenticate(certificate, token)
        except UnauthorizedError as error:
            raise _refused(error) from error

    def certified(self, certificate: bytes) -> Certified | None:
        try:
            return self._authenticator.certified(certificate)
        except UnauthorizedError as error:
            raise _refused(error) from error

    async def review(self, token: str, audiences: Sequence[str]) -> tuple[User, tuple[str, ...]]:
        return await self._authenticator.review(token, audiences)

    def decide(self, user: User, attributes: Attributes) -> Decision:
        if not self._ready() and MASTERS not in user.groups:
            return _PENDING
        return self._authorizer.decide(user, attributes)

    def rules(self, user: User, namespace: str) -> tuple[Sequence[Any], Sequence[Any]]:
        return self._authorizer.rules(user, namespace)


def _refused(error: UnauthorizedError) -> UnauthorizedError:
    log.info("unable to authenticate the request: %s", error)
    return UnauthorizedError("Unauthorized")
