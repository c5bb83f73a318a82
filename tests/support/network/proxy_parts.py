"""A proxy on a host of `netns_lab`, for tests of what runs beside it in its process."""

from random import Random
from typing import Any

from support.network.fakes import NoHostEvents
from support.network.netns_lab import Lab
from wherry.api.errors import UnavailableError
from wherry.api.families import family_of
from wherry.client.clock import SystemClock
from wherry.host.file import MemoryFile
from wherry.proxy.config import ProxyConfig
from wherry.proxy.conntrack import NetlinkConntrack
from wherry.proxy.host_network import NetlinkNodeHost
from wherry.proxy.modes import create_proxiers
from wherry.proxy.proxy import Proxy


class DeadMasters:
    """The `Api` of a process that starts while no master answers."""

    async def list(self, *args: Any, **options: Any) -> None:
        raise UnavailableError("every master is dead")


def proxy_on(made: Lab, number: int, api: Any, mode: str, *, dual: bool = False) -> Proxy:
    thread = made.hosts[number - 1].thread
    pods = ("10.244.0.0/16", "fd00:10:244::/56")[: 1 + dual]
    services = ("10.96.0.0/12", "fd00:10:96::/112")[: 1 + dual]
    return Proxy(
        ProxyConfig(f"node-{number}", pods, services),
        api,
        create_proxiers(thread, mode, map(family_of, services)),
        NetlinkConntrack(thread),
        NetlinkNodeHost(thread),
        NoHostEvents(),
        MemoryFile(),
        SystemClock(),
        Random(number),
    )
