"""Asks one store of any cluster for its status and members; needs no leader or quorum."""

import asyncio
import ssl
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import Final

from wherry.api.errors import UnavailableError
from wherry.store.members.membership import MemberInfo
from wherry.store.rpc import messages
from wherry.store.rpc.channel import Channel
from wherry.store.rpc.framed_connections import Network

ANSWER_S: Final = 3.0
"""A running store answers each step within this time, even without a majority."""
_UNKNOWN_ISSUER: Final = (2, 7, 18, 19, 20, 21)
"""OpenSSL's X509_V_ERR codes for a certificate that no trusted authority has signed."""


@dataclass(frozen=True, slots=True)
class ProbedStore:
    """A store's status, and the members as it knows them."""

    status: messages.Member
    members: tuple[MemberInfo, ...]


class ProbeFailure(Enum):
    """Why probing a store returned no status."""

    SILENT = "nothing answers"
    HUNG = "it accepts connections, but does not respond"
    OTHER_AUTHORITY = "its certificate is from another CA"
    REFUSED = "it listens, but one side does not accept the other's certificate"


async def probe(endpoint: str, network: Network) -> ProbedStore | ProbeFailure:
    """Ask the store at `endpoint` for its status and members, or return why that failed."""
    channel = Channel()
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(ANSWER_S):
            channel.attach(await network.dial(endpoint, channel))
        status = await channel.send_request(messages.Status, loop.time() + ANSWER_S)
        listed = await channel.send_request(
            partial(messages.ListMembers, serializable=True), loop.time() + ANSWER_S
        )
    except ssl.SSLCertVerificationError as error:
        foreign = error.verify_code in _UNKNOWN_ISSUER
        return ProbeFailure.OTHER_AUTHORITY if foreign else ProbeFailure.REFUSED
    except UnavailableError:  # in TLS 1.3 a server checks the client after the handshake
        return ProbeFailure.REFUSED
    except OSError:
        return ProbeFailure.SILENT
    finally:
        channel.close()
    if isinstance(status, messages.Member) and isinstance(listed, messages.Members):
        return ProbedStore(status, listed.members)
    return ProbeFailure.SILENT
