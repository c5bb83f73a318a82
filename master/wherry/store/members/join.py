"""How an added member learns cluster, id and members from the others.

    wherry store member add m4 --peer-addr 192.0.2.4:2380 --learner
    wherry store --name m4 --initial-cluster-state existing
                 --initial-cluster m1=...,m4=192.0.2.4:2380

The members recognise the new one by the address at which it listens. It stores their answer before
it uses it, and so asks once.

* A learner is told its id.
* So is a voter that was added without a name: naming it is a change of members that happens once,
  so no other disk was ever told that id.
* Any other voter may have been a member before, on a disk that is lost, and what it promised then
  is forgotten. It is told no id, and the leader makes it a learner under a new one
  (`raft/protocol/reconfiguration.py`).
"""

import asyncio
import logging
from collections.abc import Sequence
from random import Random
from typing import Final

from wherry.store.members.membership import MemberConfiguration, MemberInfo, encode
from wherry.store.raft.state_machine import JoinResult
from wherry.store.rpc.framed_connections import Network
from wherry.store.rpc.peer import Welcome, ask_to_join

log = logging.getLogger(__name__)
_AGAIN_S: Final = (0.3, 0.7)


def find_joining_member(
    configuration: MemberConfiguration, name: str, peer: str
) -> MemberInfo | str:
    """Return the member registered at the address `peer`, or why `name` may not join there."""
    member = next((one for one in configuration.members if one.peer == peer), None)
    if member is None:
        return (
            f"no member of the cluster has the peer address {peer}: add it first "
            "(wherry store member add), and start it with the same address"
        )
    if member.name not in ("", name):
        return f"the member at {peer} is called {member.name!r}, not {name!r}"
    return member


def join_response(
    configuration: MemberConfiguration, member: MemberInfo, *, first: bool = False
) -> JoinResult:
    """Return the id and member list to send to a joining member.

    The id is withheld (0) from a voter that may have had it on a lost disk, unless `first` says
    that it is still unused.
    """
    return JoinResult(member.id if member.learner or first else 0, encode(configuration))


async def request_admission(
    network: Network,
    endpoints: Sequence[str],
    name: str,
    address: str,
    rng: Random,
    *,
    prefer: str = "",
) -> Welcome:
    """Ask the members at `endpoints` to admit this member, until one does; log refusals.

    If members of several clusters accept, as after a restore, the cluster `prefer` is taken.
    """
    said = ""
    while True:
        others: list[Welcome] = []
        for endpoint in endpoints:
            try:
                answer = await ask_to_join(network, endpoint, name, address)
            except (OSError, ValueError) as error:
                answer = str(error) or "no answer"
            if isinstance(answer, Welcome):
                if prefer in ("", answer.cluster):
                    return answer
                others.append(answer)
            elif answer != said:
                log.warning("not yet a member", extra={"asked": endpoint, "why": answer})
                said = answer
        if others:
            return others[0]
        await asyncio.sleep(rng.uniform(*_AGAIN_S))
