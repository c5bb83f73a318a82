"""`FakeKernel`, which behaves as the real one, for tests."""

from collections.abc import Sequence
from typing import Any

from wherry.host.netns_thread import HostError
from wherry.overlay.devices import Bridge, Tunnel, Underlay
from wherry.overlay.diff import Fdb, ForwardingTables, Neigh, Op, PutEntry, SubnetRoute


class FakeKernel:
    """A kernel in memory; underlays, tunnels and tables are keyed by IP version."""

    def __init__(self, *underlays: Underlay) -> None:
        self.underlays: dict[int, Underlay] = {each.address.version: each for each in underlays}
        self.bridge: Bridge | None = None
        self.tunnels: dict[int, Tunnel] = {}
        self.tables = {version: ForwardingTables({}, {}, {}) for version in (4, 6)}
        self.forwarding: set[int] = set()
        self.broken = False

    async def find_underlay(self, interface: str, public_ip: str, version: int = 4) -> Underlay:
        """Return the facts that the test gave."""
        self._check()
        found = self.underlays.get(version)
        if found is None or public_ip not in ("", str(found.public_ip)):
            raise HostError(f"no underlay: no IPv{version} address {public_ip}")
        if interface not in ("", found.interface):
            raise HostError(f"no interface {interface}")
        return found

    async def enable_forwarding(self, underlay: Underlay) -> None:
        """Record the call."""
        self.forwarding.add(underlay.address.version)

    async def ensure_bridge(self, bridge: Bridge) -> None:
        """Remember the bridge."""
        self._check()
        self.bridge = bridge

    async def ensure_tunnels(self, tunnels: Sequence[Tunnel]) -> None:
        """Remember the devices; one that is removed loses its entries."""
        self._check()
        for version, old in self.tunnels.items():
            if all(old.name != tunnel.name for tunnel in tunnels):
                direct = {dst: r for dst, r in self.tables[version].routes.items() if r.direct}
                self.tables[version] = ForwardingTables({}, {}, direct)
        self.tunnels = {tunnel.address.version: tunnel for tunnel in tunnels}

    async def read(self, underlay: Underlay, tunnel: Tunnel | None) -> ForwardingTables:
        """Return a copy of the tables."""
        self._check(underlay, tunnel)
        now = self.tables[underlay.address.version]
        return ForwardingTables(dict(now.fdb), dict(now.neigh), dict(now.routes))

    async def apply(self, ops: Sequence[Op], underlay: Underlay, tunnel: Tunnel | None) -> None:
        """Put and delete as the kernel would."""
        self._check(underlay, tunnel)
        for op in ops:
            table, key = _place(self.tables[underlay.address.version], op)
            if isinstance(op, PutEntry):
                table[key] = op.entry
            else:
                table.pop(key, None)

    def _check(self, *devices: Underlay | Tunnel | None) -> None:
        if self.broken:
            raise HostError("netlink: broken")
        for device in devices:
            if device not in (None, *self.underlays.values(), *self.tunnels.values()):
                raise HostError(f"no such device: {device}")


def _place(tables: ForwardingTables, op: Op) -> tuple[dict[Any, Any], Any]:
    match op.entry:
        case Fdb(mac=mac):
            return tables.fdb, mac
        case Neigh(ip=ip):
            return tables.neigh, ip
        case SubnetRoute(dst=dst):
            return tables.routes, dst
