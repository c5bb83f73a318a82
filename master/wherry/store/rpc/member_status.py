"""Asks all members of the store for their Raft status, concurrently.

No answer needs a quorum or a leader, and a member that is dead or frozen costs `_ANSWER_S`, plus
some of the longest round trip that another member reports.
"""

import asyncio
import math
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
_ROUND_TRIPS: Final = 8  # TCP, TLS, the cluster's id and two requests take five
_Answer = tuple[messages.Member, Sequence[MemberInfo]]


class MemberStatusPoller:
    """Asks all members of the store for their Raft status; connections are kept between calls."""

    def __init__(
        self, endpoints: Sequence[str], network: Network, pin: ClusterPin | None = None
    ) -> None:
        self._given = endpoints
        self._endpoints = StoreEndpoints(endpoints, network, pin)
        self._round_trips_s: dict[str, float] = {}  # the longest that each endpoint has reported
        self._waits: dict[asyncio.Timeout, float] = {}  # with the time at which each began

    async def fetch_statuses(self) -> Raft:
        """Return the leader and each member's status; `UnavailableError` if none answers."""
        answers = await asyncio.gather(*map(self._fetch_status, expand(self._given)))
        if not any(answers):
            raise UnavailableError("no member of the store answers")
        return combine_statuses([each for each in answers if each])

    def close(self) -> None:
        """Close the connections to all members."""
        self._endpoints.close()

    def _set_deadlines(self) -> None:
        limit_s = _ANSWER_S + _ROUND_TRIPS * max(self._round_trips_s.values(), default=0.0)
        for wait, began in self._waits.items():
            if not wait.expired():
                wait.reschedule(began + limit_s)

    async def _fetch_status(self, endpoint: str) -> _Answer | None:
        channel = None
        wait = asyncio.timeout(None)
        try:
            async with wait:
                self._waits[wait] = asyncio.get_running_loop().time()
                self._set_deadlines()
                channel = await self._endpoints.channel(endpoint)
                status = await channel.send_request(messages.Status, math.inf)
                listed = await channel.send_request(
                    partial(messages.ListMembers, serializable=True), math.inf
                )
        except (OSError, TimeoutError, UnavailableError):
            if channel is not None:  # its machine may come back without this connection
                channel.close()
            self._round_trips_s.pop(endpoint, None)
            return None
        finally:
            del self._waits[wait]
        if isinstance(status, messages.Member) and isinstance(listed, messages.Members):
            self._round_trips_s[endpoint] = max(status.round_trips_s.values(), default=0.0)
            self._set_deadlines()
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
        times = (own.fsync_s, max(own.round_trips_s.values(), default=0.0), own.election_s)
        return Member(info.name, info.peer, info.learner, "", own.leader, *numbers, *times)

    return Raft(
        next(leading, ""), term, tuple(sorted(map(member_status, listed), key=lambda m: m.name))
    )
