"""Serves the checks of `wherry why` on a pod: its sockets, its files, and a test connection.

The response types are in `wherry.api.objects.pod_network`.
"""

import asyncio
import re
from typing import Final

import msgspec

from wherry.agent.node.agent import Agent
from wherry.agent.pod.worker import PodWorker
from wherry.agent.stats.inspector import StatsInspector
from wherry.api.errors import BadRequestError
from wherry.http import Response

_HOST: Final = re.compile(r"[\w.:-]{1,253}", re.ASCII)


async def sockets_response(agent: Agent, worker: PodWorker) -> Response:
    """Answer with the sockets on which a pod listens."""
    from wherry.agent.probe.netns_inspection import listening_sockets  # rarely needed

    netns = await _pod_netns(agent, worker)
    try:
        return Response(200, msgspec.json.encode(await asyncio.to_thread(listening_sockets, netns)))
    except OSError as error:
        raise BadRequestError(f"cannot read the pod's sockets: {error}") from error


async def written_files_response(inspector: StatsInspector, worker: PodWorker) -> Response:
    """Answer with a pod's empty claims, and with where its containers write instead."""
    if worker.pod is None:
        raise BadRequestError("the pod is not running")
    try:
        return Response(
            200, msgspec.json.encode(await inspector.find_stray_writes(worker.pod, worker.runtime))
        )
    except OSError as error:
        raise BadRequestError(f"cannot read the pod's files: {error}") from error


async def connect_response(agent: Agent, worker: PodWorker, host: str, port: str) -> Response:
    """Answer with the outcome of one TCP connection from a pod."""
    from wherry.agent.probe.netns_inspection import connect_from  # rarely needed

    if not _HOST.fullmatch(host) or not re.fullmatch(r"[0-9]{1,5}", port) or int(port) > 65535:
        raise BadRequestError("connect needs a host name or an address, and port a number")
    netns = await _pod_netns(agent, worker)
    pod = worker.pod
    sandbox = worker.runtime.sandbox
    if pod is None or sandbox is None:
        raise BadRequestError("the pod is not running")
    aliases = {name: each.ip for each in pod.spec.host_aliases for name in each.hostnames}
    aliases.setdefault("localhost", "127.0.0.1")
    dns = await agent.pod_dns_settings(pod)
    attempt = await connect_from(netns, host, int(port), dns, aliases, ipv6=":" in sandbox.ip)
    return Response(200, msgspec.json.encode(attempt))


async def _pod_netns(agent: Agent, worker: PodWorker) -> str:
    sandbox = worker.runtime.sandbox
    if sandbox is None or not sandbox.ready:
        raise BadRequestError("the pod is not running")
    if not sandbox.ip:
        raise BadRequestError("the pod is on the host's network")
    if sandbox.runtime_handler not in ("", "runc", "crun"):
        raise BadRequestError("the pod's runtime may have a network stack of its own")
    return await agent.runtime.network_namespace(sandbox.id)
