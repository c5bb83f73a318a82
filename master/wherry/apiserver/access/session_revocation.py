"""Ends the watches, logs and terminals of a removed user or node, or of a user whose year is over.

In Kubernetes a request that has begun goes on when its ServiceAccount is deleted. Here that holds
too, except for the accounts of `wherry user add` and those of fenced namespaces, and for nodes.
"""

import asyncio
import logging
from contextlib import suppress
from typing import Any, Final

from wherry.api import kinds
from wherry.api.clock import Clock
from wherry.api.errors import UnauthorizedError, WherryError
from wherry.api.objects import fence
from wherry.apiserver.access.authentication.authenticator import ObjectLookup, has_access_ended
from wherry.apiserver.access.authentication.client_certificates import is_of_node
from wherry.apiserver.access.authentication.node_membership import NodeMembership
from wherry.apiserver.verbs import User
from wherry.kinds.catalogue import BUILT_IN

log = logging.getLogger(__name__)
_ACCOUNT: Final = "system:serviceaccount:"
_CHECK_S: Final = 2.0


class LongRunningSessions:
    """The tasks that serve long-running requests of ServiceAccounts and of nodes."""

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[Any], tuple[str, str]] = {}  # account name and uid
        self._of_nodes: dict[asyncio.Task[Any], User] = {}

    def register_current_task(self, user: User) -> None:
        """Note that the current task, a connection or a gRPC call, serves `user` from now on."""
        task = asyncio.current_task()
        if task is not None and user.name.startswith(_ACCOUNT) and user.uid:
            if task not in self._tasks:
                task.add_done_callback(self._tasks.pop)
            self._tasks[task] = user.name, user.uid
        elif task is not None and is_of_node(user):
            if task not in self._of_nodes:
                task.add_done_callback(self._of_nodes.pop)
            self._of_nodes[task] = user

    async def run(
        self, lookup: ObjectLookup, clock: Clock, members: NodeMembership | None = None
    ) -> None:
        """Cancel the tasks whose account is gone or certificate is revoked, until cancelled."""
        while True:
            await asyncio.sleep(_CHECK_S)
            for task, user in list(self._of_nodes.items()):
                if members is not None and (why := members.why_revoked(user)):
                    log.info("closing a request of %s: %s", user.name, why)
                    task.cancel(UnauthorizedError(why))
            with suppress(WherryError):  # without a store nothing is known to be gone
                gone = {
                    each
                    for each in {*self._tasks.values()}
                    if await _is_account_gone(*each, lookup, clock.now())
                }
                for task, account in list(self._tasks.items()):
                    if account in gone:
                        log.info("closing a request of %s: its access has ended", account[0])
                        task.cancel()


def revocation_of(cancelled: asyncio.CancelledError) -> UnauthorizedError | None:
    """Return the refusal for which a node's request was cancelled; None for any other cause."""
    return next((each for each in cancelled.args if isinstance(each, UnauthorizedError)), None)


async def _is_account_gone(user: str, uid: str, lookup: ObjectLookup, now: float) -> bool:
    namespace, _, name = user.removeprefix(_ACCOUNT).partition(":")
    if namespace != fence.USERS:
        found = await lookup.find(BUILT_IN[kinds.NAMESPACE], "", namespace)
        if found is None or not fence.is_fenced(found.index.metadata.labels):
            return False
    for fresh in (False, True):  # the cache may be behind an account that was just created
        account = await lookup.find(BUILT_IN[kinds.SERVICE_ACCOUNT], namespace, name, fresh=fresh)
        if account is not None and account.index.metadata.uid == uid:
            return namespace == fence.USERS and has_access_ended(account, now)
    return True
