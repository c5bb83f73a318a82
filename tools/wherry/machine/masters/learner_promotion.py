"""Keeps a master's store a member: adds it as a learner, and promotes it when it can serve.

    look at the members -> `membership.next_membership_change` -> change them, or remember them
            ^                                                                   |
            +-------------------------------------------------------------------+

The list of masters goes into `cluster.yaml` and into the list of API servers that the processes of
this machine follow. The local store is asked first, which costs nothing while nothing changes.

A voter counts for the majority whether it runs or not. The second master of a cluster that ended
for a wrong flag would stop the first one, so it stays a learner until all its processes are ready.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Final, Protocol

from wherry.api.errors import ConfigError, UnavailableError
from wherry.client.backoff import Backoff
from wherry.machine.masters.membership import (
    MemberStatus,
    address_update,
    masters_of,
    next_membership_change,
    why_no_voter,
)
from wherry.machine.pki_layout import ClusterHost
from wherry.store.members.membership import (
    NOT_IN_SYNC,
    Change,
    MemberError,
    MemberInfo,
    PromoteMember,
)

log = logging.getLogger(__name__)
LOOK_S: Final = 3.0
"""How often the members are read, and so how soon a new master is noticed."""
_SURE: Final = 3
"""How many member lists must lack this member before it counts as removed; replacing its disk
removes it briefly."""
_SURE_IF_ALONE: Final = 15
"""The same by the word of a lone member. That may have been rolled back to its time alone, and then
answers until this machine's store has started and stopped it."""


class MembershipClient(Protocol):
    """The Raft membership calls of `StoreClient`, which `StoreMembership` uses."""

    async def members(self, *, serializable: bool = False) -> tuple[MemberInfo, ...]:
        """Return the store's members; with `serializable`, as one store knows them."""
        ...

    async def change_members(self, change: Change) -> tuple[MemberInfo, ...] | MemberError:
        """Change the store's members; return the new list, or the refusal."""
        ...

    async def close(self) -> None:
        """Close the connections to the store."""
        ...


class StoreMembership:
    """Makes this master's store a voting member, and follows the changes of the members.

    Args:
        host: This machine.
        peer_port: Where its store listens for the others.
        connect: Makes a client of the local store and of those of other masters.
        remember: Is told the masters whenever they have changed.
        new_disk: Tells whether the local store has never been a member.
        rng: Jitter.
        ready: Returns when all processes of this machine have been ready.
    """

    def __init__(
        self,
        host: ClusterHost,
        peer_port: int,
        masters: Sequence[ClusterHost],
        *,
        connect: Callable[[Sequence[ClusterHost]], MembershipClient],
        remember: Callable[[Sequence[ClusterHost]], None],
        new_disk: Callable[[], bool],
        rng: Random,
        ready: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._host = host
        self._peer_port = peer_port
        self._masters = tuple(masters)
        self._connect = connect
        self._remember = remember
        self._new_disk = new_disk
        self._backoff = Backoff(rng, first_s=0.3, most_s=LOOK_S)
        self._missing = 0
        self._said = ""
        self._ready = ready
        self._votes = asyncio.Event()
        self._moved: str | None = None
        self._refused: str | None = None

    @property
    def problem(self) -> str | None:
        """Return why the other masters cannot reach this one or refuse it as a voter, or None."""
        return self._moved or self._refused

    async def wait_until_listed(self) -> None:
        """Wait until this master's store is a voter."""
        await self._votes.wait()

    async def run(self) -> None:
        """Keep this master a voter and follow membership changes, until cancelled.

        Raises:
            ConfigError: this machine was removed from the masters.
        """
        while True:
            store = self._connect(self._masters)
            masters = self._masters
            try:
                while True:
                    wait_s = await self._reconcile_membership(store)
                    if masters != self._masters:
                        break
                    await asyncio.sleep(wait_s)
            finally:
                await store.close()

    async def _reconcile_membership(self, store: MembershipClient) -> float:
        """Read the Raft members, add or promote this master, and return the seconds to wait."""
        try:
            members = await store.members(serializable=True)
            await self._update_peer_address(store, members)
            step = self._next_change(members)
            if step is not MemberStatus.VOTER:  # the local store may be behind
                members = await store.members()
                step = self._next_change(members)
            if step is MemberStatus.VOTER:
                self._record_masters(members)
                return LOOK_S
            self._missing = self._missing + 1 if step is MemberStatus.REMOVED else 0
            if isinstance(step, MemberStatus):
                self._raise_if_removed(_SURE_IF_ALONE if len(members) == 1 else _SURE)
                return self._backoff.next_s()
            if isinstance(step, PromoteMember) and not await self._becomes_ready():
                return 0.0
            got = await store.change_members(step)
        except UnavailableError as error:
            self._log_problem_once(
                f"the masters have no quorum, or this one cannot reach them: {error}"
            )
            return self._backoff.next_s()
        self._refused = None
        if got == NOT_IN_SYNC:
            log.debug("%s", got)
        elif isinstance(got, MemberError):
            self._refused = why_no_voter(members, self._host, got)
        else:
            self._backoff.reset()
            log.info("changed the store's membership", extra={"change": str(step)})
        return self._backoff.next_s()

    async def _becomes_ready(self) -> bool:
        """Wait up to `LOOK_S` seconds for this machine's processes; tell whether they are ready."""
        try:
            async with asyncio.timeout(LOOK_S):
                if self._ready is not None:
                    await self._ready()
        except TimeoutError:
            return False
        return True

    async def _update_peer_address(
        self, store: MembershipClient, members: Sequence[MemberInfo]
    ) -> None:
        """Update this member's peer address if it has changed and the member is the only one.

        With several members the administrator has to do it, so only `problem` is set.
        """
        change = address_update(members, self._host, self._peer_port)
        self._moved = None
        if change is not None and len(members) == 1:
            await store.change_members(change)
        elif change is not None:
            was = next(member.peer for member in members if member.id == change.id)
            self._moved = (
                f"the other masters look for {self._host.name} at {was}, but it listens at "
                f"{change.peer}; start it with its former --address, or run on another master, "
                f"while there is a quorum: wherry store member update {change.id:x} "
                f"--peer-addr {change.peer} --socket DATA-DIR/store.sock"
            )

    def _next_change(self, members: Sequence[MemberInfo]) -> Change | MemberStatus:
        return next_membership_change(
            members, self._host, self._peer_port, new_disk=self._new_disk()
        )

    def _record_masters(self, members: Sequence[MemberInfo]) -> None:
        # The processes of this machine reach it where it listens, whatever the members say.
        masters = tuple(self._host if m.name == self._host.name else m for m in masters_of(members))
        if masters != self._masters:
            log.info("the masters are %s", ", ".join(m.name for m in masters))
            self._masters = masters
            self._remember(masters)
        self._missing = 0
        self._said = ""
        self._refused = None
        self._votes.set()
        self._backoff.reset()

    def _raise_if_removed(self, sure: int) -> None:
        if self._missing >= sure:
            raise ConfigError(
                f"{self._host.name} was removed from the masters; to bring it back, run 'wherry "
                "join --again'; to keep it away, see "
                "'wherry docs masters#remove-a-master'"
            )

    def _log_problem_once(self, why: str) -> None:
        """Log a problem once, not at each retry."""
        if why != self._said:
            self._said = why
            log.warning("%s", why)
