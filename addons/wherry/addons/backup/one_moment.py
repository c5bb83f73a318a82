"""Asks a node's agent to hold the directories of PVCs at one moment, while backup pods read them.

    add-on:  `pods/-/exec?action=hold`
    agent:   `Done`, with the directories to read; it has paused the pods if it had to
    add-on:  `Done`, when it has read them
    agent:   `Done`, which tells whether what it has read is of one moment

The agent removes its local copy when the connection ends. `wherry.agent.moment` is its side.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final, Protocol
from urllib.parse import quote, urlencode

from wherry.api.errors import BadRequestError, StatusError, UnavailableError
from wherry.api.kinds import POD
from wherry.api.log_search import ALL_PODS
from wherry.client.interactive.volume_stream import (
    UPGRADE,
    Channel,
    CopyError,
    Done,
    HeldVolume,
    Progress,
    run_with_side_task,
)
from wherry.client.kubeconfig import ClientConfig
from wherry.client.rest import RestApi
from wherry.system.file_tree import TreeTotals

_KEEP_ALIVE_S: Final = 3.0
_OF_AN_EARLIER_RELEASE: Final = ("action must be", "an action required")
"""How an API server and an agent of release 0.6 refuse the action."""


@dataclass(frozen=True, slots=True)
class HoldRequest:
    """The PVCs `claims` of `namespace`, whose directories are on `node`.

    Attributes:
        read: Reads the volumes, which are in the order of `claims`.
        meanwhile: Called every few seconds until `read` is.
    """

    namespace: str
    claims: Sequence[str]
    node: str
    read: Callable[[Sequence[HeldVolume]], Awaitable[None]]
    meanwhile: Callable[[], Awaitable[None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """What the files that were read are worth.

    Attributes:
        why_live: Why they are not of one moment, or were not read; "" if they are.
        may_pass: Another try has a chance.
        paused_s: For how long the pods were paused.
    """

    why_live: str = ""
    may_pass: bool = False
    paused_s: float = 0.0


class VolumeHolder(Protocol):
    """The interface to the nodes' agents."""

    async def hold(self, request: HoldRequest) -> Verdict:
        """Hold the volumes, and call `request.read`, whose errors are passed on."""
        ...


class AgentHolder:
    """Reaches the agents through the API server that `config` names."""

    def __init__(self, config: ClientConfig) -> None:
        self._config = config

    async def hold(self, request: HoldRequest) -> Verdict:
        """Hold the volumes, and call `request.read`, whose errors are passed on."""
        query = {"action": "hold", "node": request.node, "claim": request.claims}
        path = POD.path(quote(request.namespace, safe=""), ALL_PODS, "exec")
        target = f"{path}?{urlencode(query, doseq=True)}"
        is_open = False
        try:
            async with (
                RestApi(self._config) as rest,
                rest.stream("POST", target, headers=UPGRADE) as response,
            ):
                is_open = True
                done = await _converse(Channel.over(response.connection), request)
        except CopyError as error:
            return Verdict(why_live=str(error))
        except UnavailableError as error:
            return Verdict(why_live=f"node {request.node}: {error}", may_pass=True)
        except StatusError as error:
            if is_open:
                raise
            is_down = error.code >= HTTPStatus.INTERNAL_SERVER_ERROR
            return Verdict(why_live=_describe_refusal(request.node, error), may_pass=is_down)
        return Verdict(why_live=done.why_live, may_pass=True, paused_s=done.paused_s)


def _describe_refusal(node: str, error: StatusError) -> str:
    is_earlier = any(words in str(error) for words in _OF_AN_EARLIER_RELEASE)
    if isinstance(error, BadRequestError) and is_earlier:
        return f"node {node} or a master runs an earlier release, which cannot pause pods"
    return f"node {node} cannot be asked: {error}"


async def _converse(channel: Channel, request: HoldRequest) -> Done:
    async def repeat(step: Callable[[], Awaitable[None]]) -> None:
        while True:
            await asyncio.sleep(_KEEP_ALIVE_S)
            await step()

    async def read_and_release(volumes: Sequence[HeldVolume]) -> None:
        await request.read(volumes)
        await channel.send(Done())

    async def wait_for_verdict() -> Done:
        ready = await run_with_side_task(channel.done(), repeat(request.meanwhile))
        # The agent may give up during the read, which then has no use.
        return await run_with_side_task(channel.done(), read_and_release(ready.held))

    keep_alive = repeat(lambda: channel.send(Progress("", TreeTotals())))
    return await run_with_side_task(wait_for_verdict(), keep_alive)
