"""Manages WireGuard devices: the kernel's, or else those of wireguard-go.

Every function raises `HostError`.
"""

import errno
import re
import shutil
import socket
from collections.abc import Callable, Collection
from contextlib import suppress
from ipaddress import ip_network
from typing import Any, Final, TypeVar

from pyroute2 import IPRoute
from pyroute2.netlink.exceptions import NetlinkError

from wherry.host.addresses import addresses
from wherry.host.netns_thread import HostError, HostThread
from wherry.host.nft import NftCommand, delete_table_script
from wherry.proxy.link.render import DEVICES, MTU, TABLE

R = TypeVar("R")
_USERSPACE: Final = ("setsid", "--wait", "env", "LOG_LEVEL=silent", "wireguard-go")
"""The command for wireguard-go. It forks, outlives the proxy as a kernel device would, and ends
with its device."""


async def ensure_device(host: HostThread, name: str, address: str) -> bool:
    """Ensure the WireGuard device `name` with `address`/30; return whether it existed."""
    if not shutil.which("wg"):
        raise HostError("the program wg is missing: install wireguard-tools")
    existed = bool(await index_of(host, name))
    if not existed and not await _with_netlink(host, lambda route: _add_kernel_device(route, name)):
        if not shutil.which("wireguard-go"):
            raise HostError(
                "this kernel has no WireGuard: load its module, or install wireguard-go"
            )
        await host.run([*_USERSPACE, name])
    await _with_netlink(host, lambda route: _set_address_and_up(route, name, address))
    return existed


async def index_of(host: HostThread, name: str) -> int:
    """Return the ifindex of the network device `name`; 0 if it does not exist."""
    with suppress(OSError):
        return await host.call(socket.if_nametoindex, name)
    return 0


async def configure(host: HostThread, name: str, config: str, *, reset: bool) -> None:
    """Apply the wg(8) `config` to the WireGuard device `name`.

    With `reset` the next packet begins a new handshake; otherwise existing sessions go on.
    """
    verb = "setconf" if reset else "syncconf"
    # By default wg tries for minutes to resolve an endpoint's name.
    command = ["env", "WG_ENDPOINT_RESOLUTION_RETRIES=0", "wg", verb, name, "/dev/stdin"]
    await host.run(command, stdin=config, timeout_s=30)


async def remove_devices(host: HostThread, keep: Collection[str] = ()) -> None:
    """Delete the links' WireGuard devices except `keep`, with their addresses and routes."""
    for index, name in await host.call(socket.if_nameindex):
        if re.fullmatch(DEVICES, name) and name not in keep:
            await _with_netlink(host, lambda route, index=index: route.link("del", index=index))  # type: ignore[misc]


async def remove_all(host: HostThread) -> None:
    """Delete all the links' WireGuard devices, and then the nftables table that guards them."""
    await remove_devices(host)
    if shutil.which("nft"):
        await NftCommand(host).apply(delete_table_script(TABLE))


async def own_address_in_cidr(host: HostThread, cidr: str) -> str:
    """Return an address that this host has in the pod network."""
    found = await _with_netlink(host, lambda route: addresses(route, 4))
    if inside := [each.ip for _, each in found if each.ip in ip_network(cidr)]:
        return str(max(inside, key=int))  # the bridge's, which every backend of the overlay has
    raise HostError(f"this node has no address in the pod network {cidr}")


async def _with_netlink(host: HostThread, function: Callable[[Any], R]) -> R:
    def call() -> R:
        try:
            with IPRoute() as route:
                return function(route)
        except (NetlinkError, OSError) as error:
            raise HostError(f"netlink: {error}") from error

    return await host.call(call)


def _add_kernel_device(route: Any, name: str) -> bool:
    try:
        route.link("add", ifname=name, kind="wireguard")
    except NetlinkError as error:
        if error.code != errno.EOPNOTSUPP:
            raise
        return False
    return True


def _set_address_and_up(route: Any, name: str, address: str) -> None:
    index = socket.if_nametoindex(name)
    route.addr("replace", index=index, address=address, prefixlen=30)
    route.link("set", index=index, mtu=MTU, state="up")
