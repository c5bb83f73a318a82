"""Checks whether the cluster that a restore would replace still has a majority.

If it has, the command would make a second cluster with the same certificates and addresses, and
without the newest writes.

The stores are asked with a master's certificate, at the port for API servers. Without a readable
certificate, the command can merely see whether that port is open.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from wherry.api.errors import ConfigError
from wherry.http.client import connect
from wherry.pki.tls import TlsFiles, client_context
from wherry.store.rpc.framed_connections import Network, SocketNetwork, split_host_port
from wherry.store.rpc.probe import ANSWER_S, ProbedStore, ProbeFailure, probe

_STRANGERS: Final = (ProbeFailure.REFUSED, ProbeFailure.OTHER_AUTHORITY)
"""A store that shows another authority may be the old cluster after `wherry rotate ca`."""
PATIENCE_S: Final = 30.0
"""How long a store that accepts connections may be silent, as while its disk stalls."""
Answers = Mapping[str, ProbedStore | ProbeFailure]
"""What probing each store found, by endpoint."""


def describe_running_quorum(answers: Answers, size: int) -> str:
    """Return a message naming the stores that still form a majority; "" if there is none.

    Args:
        answers: The results of probing the old cluster's stores.
        size: How many members it has, for stores that do not say it.
    """
    found = [one for one in answers.values() if isinstance(one, ProbedStore)]
    for cluster in sorted({one.status.cluster for one in found}):
        stores = [one for one in found if one.status.cluster == cluster]
        newest = max(stores, key=lambda one: one.status.applied)
        voters = {member.key for member in newest.members if not member.learner}
        names = {one.status.name for one in stores}
        could_elect = len(names & voters) > len(voters) // 2
        if could_elect or any(one.status.ready for one in stores):
            return f"cluster {cluster} still has a quorum (answers: {', '.join(sorted(names))})"
    unknown = sorted(where for where, one in answers.items() if one in _STRANGERS)
    others = len(found)
    if unknown and len(unknown) + others > size // 2:
        return (
            "the old cluster may still have a quorum (something listens at "
            f"{', '.join(unknown)}, and this machine has no certificate that it accepts, as "
            "after 'wherry rotate ca')"
        )
    hung = sorted(where for where, one in answers.items() if one is ProbeFailure.HUNG)
    if hung and len(hung) + len(unknown) + others > size // 2:
        return (
            f"the old cluster may still have a quorum (the store at {', '.join(hung)} accepts "
            "connections and does not answer, so it hangs and may come back)"
        )
    return ""


def build_tls_networks(certificates: Sequence[TlsFiles]) -> list[Network]:
    """Return a network for each of the certificates that can be read."""
    networks: list[Network] = []
    for files in certificates:
        try:
            networks.append(SocketNetwork(client_tls=client_context(files, check_hostname=False)))
        except ConfigError:
            continue  # missing or damaged, which may be the reason for the restore
    return networks


async def probe_endpoints(endpoints: Collection[str], certificates: Sequence[TlsFiles]) -> Answers:
    """Probe the store at each endpoint, trying `certificates` in turn; return the results."""
    networks = build_tls_networks(certificates)

    async def probe_endpoint(endpoint: str) -> ProbedStore | ProbeFailure:
        if not networks:
            return await _probe_tcp_port(endpoint)
        failures = set()
        for network in networks:
            answer = await probe_with_retry(endpoint, network)
            if isinstance(answer, ProbedStore) or answer in (
                ProbeFailure.SILENT,
                ProbeFailure.HUNG,
            ):
                return answer
            failures.add(answer)
        return (
            ProbeFailure.REFUSED
            if ProbeFailure.REFUSED in failures
            else ProbeFailure.OTHER_AUTHORITY
        )

    return dict(zip(endpoints, await asyncio.gather(*map(probe_endpoint, endpoints)), strict=True))


async def probe_with_retry(endpoint: str, network: Network) -> ProbedStore | ProbeFailure:
    """Probe a store, and again after a timeout while its port is open: it is slow, and not dead."""
    now = asyncio.get_running_loop().time
    deadline = now() + PATIENCE_S
    while True:
        began = now()
        answer = await probe(endpoint, network)
        timed_out = answer is ProbeFailure.SILENT and now() - began > ANSWER_S / 2
        if not timed_out or await _probe_tcp_port(endpoint) is ProbeFailure.SILENT:
            return answer
        if now() > deadline:
            return ProbeFailure.HUNG


async def _probe_tcp_port(endpoint: str) -> ProbeFailure:
    try:
        async with asyncio.timeout(ANSWER_S):
            writer = (await connect(*split_host_port(endpoint))).writer
    except OSError:
        return ProbeFailure.SILENT
    writer.transport.abort()
    return ProbeFailure.REFUSED
