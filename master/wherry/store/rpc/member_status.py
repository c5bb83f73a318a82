"""Asks all members of the store for their Raft status, concurrently.

No answer needs a quorum or a leader, and a member that is dead or frozen costs `_ANSWER_S` at most.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from wherry.api.errors import UnavailableError
from wherry.api.history import Member, Raft
from wherry.client.endpoints import expand
from wherry.store.members.membership import MemberInfo
from wherry.store.rpc import messages
from wherry.store.rpc.channel import StoreEndpoints
from wherry.store.rpc.cluster_pin import ClusterPin
from wherry.store.rpc.framed_connections import Network

_ANSWER_S: Final = 0.75
_Answer = tuple[messages.Member, Sequence[MemberInfo]]


class MemberStatusPoller:
    """Asks all members of the store for their Raft status; connections are kept between calls."""

    def __init__(
        self, endpoints: Sequence[str], network: Network, pin: ClusterPin | None = None
    ) -> None:
        self._given = endpoints
        self._endpoints = StoreEndpoints(endpoints, network, pin)

    async def fetch_statuses(self) -> Raft:
        """Return the leader and each member's status; `UnavailableError` if none answers."""
        answers = await asyncio.gather(*map(self._fetch_status, expand(self._given)))
        if not any(answers):
            raise UnavailableError("no member of the store answers")
        return combine_statuses([each for each in answers if each])

    def close(self) -> None:
        """Close the connections to all members."""
        self._endpoints.close()

    async def _fetch_status(self, endpoint: str) -> _Answer | None:
        deadline = asyncio.get_running_loop().time() + _ANSWER_S
        channel = None
        try:
            async with asyncio.timeout_at(deadline):
                channel = await self._endpoints.channel(endpoint)
                status = await channel.send_request(messages.Status, deadline)
                listed = await channel.send_request(
                    partial(messages.ListMembers, serializable=True), deadline
                )
        except (OSError, TimeoutError, UnavailableError):
            if channel is not None:  # its machine may come back without this connection
                channel.close()
            return None
        if isinstance(status, messages.Member) and isinstance(listed, messages.Members):
            return status, listed.members
        return None


def combine_statuses(answers: Sequence[_Answer]) -> Raft:
    """Combine the members' statuses; the member list is that of the one that has applied most."""
    by_name = {status.name: status for status, _ in answers}
    term = max(status.term for status in by_name.values())
    index = max(status.index for status in by_name.values())
    leading = (s.name for s in by_name.values() if s.leader == s.name and s.term == term)
    _, listed = max(answers, key=lambda answer: answer[0].applied)

    def member_status(info: MemberInfo) -> Member:
        own = by_name.get(info.name)
        if own is None:
            problem = "does not answer" if info.name else "has never started"
            return Member(info.key, info.peer, info.learner, problem)
        numbers = (own.term, own.index, own.applied, max(0, index - own.applied))
        return Member(info.name, info.peer, info.learner, "", own.leader, *numbers)

    return Raft(
        next(leading, ""), term, tuple(sorted(map(member_status, listed), key=lambda m: m.name))
    )
