"""Refuses to join under the name of another node that is Ready."""

import asyncio
from collections.abc import Mapping
from typing import Any, Final

import orjson

from wherry.api.errors import ConfigError, ForbiddenError, NotFoundError, UnauthorizedError
from wherry.api.kinds import NODE
from wherry.machine.certificates.signing_request import PASSING, TIMEOUT_S, CreateGetApi

RETRY_S: Final = 1.0


async def refuse_taken_name(api: CreateGetApi, name: str, *, timeout_s: float = TIMEOUT_S) -> None:
    """Raise ConfigError if a Node called `name` exists and is Ready, as kubeadm does.

    The signer refuses the name of any Node unless the token was made for it. This check also keeps
    such a token, or a master's, from taking the name of a machine that still runs.

    Args:
        api: A client with the join token.
        name: The node's name.
        timeout_s: How long to ask while the masters do not answer.

    Raises:
        ConfigError: a node of this name is Ready.
        UnavailableError: no answer in time.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    while True:
        try:
            node = orjson.loads(await api.get(NODE, name))
        except (NotFoundError, UnauthorizedError, ForbiddenError):
            return  # free; or we may not know: the request for a certificate says why
        except PASSING:
            if loop.time() > deadline_s:
                raise
            await asyncio.sleep(RETRY_S)
        else:
            if why := why_name_taken(node):
                raise ConfigError(why)
            return


def why_name_taken(node: Mapping[str, Any]) -> str:
    """Return an error message if `node` is Ready, so that its name is taken; otherwise ""."""
    name = node["metadata"]["name"]
    status = node.get("status") or {}
    ready = {"Ready": "True"}.items() <= {
        condition["type"]: condition["status"] for condition in status.get("conditions") or ()
    }.items()
    if not ready:
        return ""
    addresses = [a["address"] for a in status.get("addresses") or () if a["type"] == "InternalIP"]
    return (
        f"a node {name} is Ready already, at {', '.join(addresses) or 'an unknown address'}: "
        "choose another --name or, if that machine is gone, try again in a minute, when its Node "
        "is NotReady"
    )
