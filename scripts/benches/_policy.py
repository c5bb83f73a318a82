"""What 10,000 rules of NetworkPolicies cost a connection; a part of `scripts/bench proxy`.

Two equal hosts have a client and a server pod each. On one, all rules select the server, each with
a peer and a port of its own, and the last allows the client. The other has no policy, and so no
table. Connections alternate between the hosts, so that the machine's noise hits both alike.
"""

import socket
import statistics
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from _report import Report

from support.network.netns_lab import Place, lab
from support.network.overlay_hosts import pod_network
from wherry.api.objects import ObjectMeta
from wherry.host.nft import NftCommand
from wherry.host.policy_request import PodIdentity
from wherry.proxy.policy.isolation import isolated_groups
from wherry.proxy.policy.render import PolicyTable, diff, render
from wherry.proxy.policy.views import (
    IpBlock,
    NetworkPolicy,
    Peer,
    PolicyRule,
    PolicySnapshot,
    PolicySpec,
    Port,
)

PORT: Final = 20_000
BATCH: Final = 100


async def measure(report: Report, *, small: bool) -> None:
    """Add the lines about policies."""
    count, rounds = (1_000, 5) if small else (10_000, 50)
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        async with lab(Path(directory), 2) as made:
            pairs: list[tuple[Place, socket.socket]] = []
            for number, host in enumerate(made.hosts, 1):
                conflist = await pod_network(made, number)
                await host.thread.write_sysctl("net/bridge/bridge-nf-call-iptables", "1")
                client, server = [await made.add_pod(host, conflist, f"{n}{number}") for n in "cs"]
                listener = await server.call(socket.create_server, (server.address, PORT))
                pairs.append((client, stack.enter_context(listener)))
            client = pairs[0][0]
            address = pairs[0][1].getsockname()[0]
            snapshot = _snapshot(count, client.address, address)
            began = time.perf_counter()
            script = diff(render(isolated_groups(snapshot, "node", ())), PolicyTable())
            await NftCommand(made.hosts[0].thread).apply(script)
            report.add(f"{count:,} policy rules: full sync", time.perf_counter() - began, "s")
            if await client.ask(address, PORT - 1, 0.2) != "TimeoutError":
                raise SystemExit("the policies are not in force")
            with_s, without_s = await _medians(pairs, rounds)
    report.add("a connection without policies", without_s * 1e6, "us")
    report.add(f"a connection with {count:,} policy rules", with_s / without_s, "x", "<= 1.05")


def _snapshot(count: int, client: str, server: str) -> PolicySnapshot:
    peers = [*(f"10.1.{n // 250}.{n % 250}" for n in range(count - 1)), client]
    rules = [
        PolicyRule(ports=[Port(port=port)], sources=[Peer(ip_block=IpBlock(f"{peer}/32"))])
        for port, peer in enumerate(peers, PORT - count + 1)
    ]
    policies = [
        NetworkPolicy(
            ObjectMeta(namespace="x", name=f"p{n}"), PolicySpec(ingress=rules[n : n + 10])
        )
        for n in range(0, count, 10)
    ]
    return PolicySnapshot(policies, pods=[PodIdentity("x", "server", "node", {}, (server,))])


async def _medians(pairs: list[tuple[Place, socket.socket]], rounds: int) -> list[float]:
    times_s: list[list[float]] = [[] for _ in pairs]
    for _ in range(rounds):
        batches = [await client.call(_sockets) for client, _ in pairs]
        for sockets in zip(*batches, strict=True):
            for each, (_, listener), took_s in zip(sockets, pairs, times_s, strict=True):
                took_s.append(_connection_s(each, listener))
    return [statistics.median(each) for each in times_s]


def _sockets() -> list[socket.socket]:
    return [socket.socket() for _ in range(BATCH)]


def _connection_s(client: socket.socket, listener: socket.socket) -> float:
    """Return the time to connect, exchange a byte each way, and close."""
    address = listener.getsockname()
    began = time.perf_counter()
    with client:
        client.connect(address)
        with listener.accept()[0] as server:
            client.send(b"?")
            server.send(server.recv(1))
            client.recv(1)
    return time.perf_counter() - began
