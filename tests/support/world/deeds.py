"""What an owner does to the directory of a master's store, under the condition of `store/deeds.py`.

The master starts again when the other processes run and the links are whole, and no other fault
takes a process or a link away until a leader has reached it.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Final, Literal

from support.store.directories import RESTORED, restored
from support.store.sim import SimDisk
from support.waiting import eventually
from support.world.cluster import MASTER_PROCESSES, World
from support.world.net import Life
from support.world.store import MemberLink
from wherry.store.replica import Replica
from wherry.store.rpc.server import StoreServer

Deed = Literal["rollback", "empty", "restore"]
_COPY_S: Final = 2.0


class Deeds:
    """One deed at a time. `failures` tells whether other faults are in force."""

    def __init__(self, world: World, failures: Callable[[], bool]) -> None:
        self._world = world
        self._failures = failures
        self._rng = world.chance()
        self._copies: dict[str, list[SimDisk]] = {}
        self._copy_at_s = 0.0
        self.unreached = False

    def keep_copy(self) -> None:
        """Copy the directories if that is due, as snapshots of the machines would."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._copy_at_s and not self.unreached:
            self._copy_at_s = now_s + _COPY_S
            for host, disk in self._world.disks.items():
                self._copies.setdefault(host, []).append(disk.copy())

    def draw(self, deed: Deed) -> tuple[str, Callable[[], Awaitable[None]] | None]:
        """Return a master and the deed; None while the last one's member has not caught up."""
        host = self._rng.choice(self._world.masters)
        if self.unreached or any(one.node.has_fresh_disk for one in self._world.replicas.values()):
            return host, None
        self.unreached = True
        return host, partial(self._do, deed, host, self._rng.choice(self._copies[host]))

    async def _do(self, deed: Deed, host: str, copy: SimDisk) -> None:
        world = self._world
        # A master that another fault has killed would be started by that fault's end.
        await eventually(
            lambda: all(world.processes[host, name].running for name in MASTER_PROCESSES)
        )
        victims = MASTER_PROCESSES if deed == "restore" or self._rng.random() < 0.5 else ["store"]
        for name in victims:
            world.kill(host, name)
        world.disks[host].wipe()
        if deed == "rollback":
            world.disks[host].take_files(copy)
        if deed == "restore":
            await self._serve_restored(host, copy)
        await asyncio.sleep(self._rng.choice([0.01, 0.3, 1.5]))
        await eventually(lambda: not self._failures())
        before = world.replicas[host]
        for name in victims:
            world.start(host, name)
        await eventually(lambda: world.replicas[host] is not before)
        await self._reached(world.replicas[host])
        self.unreached = False

    async def _serve_restored(self, host: str, backup: SimDisk) -> None:
        """Run the restored store where the API servers of the other masters look for a store."""
        world = self._world
        life = Life()
        config = world.store_config(host)
        replica = Replica(
            replace(config, cluster=RESTORED, members=(host,)),
            restored(config, backup),
            MemberLink(world.wires, {}, host, life),
            world.clock,
            world.chance(),
        )
        server = StoreServer(replica, world.streams.on(host, life), [f"{host}:2381"])
        serving = world.spawn(server.run())
        await eventually(lambda: replica.ready)
        revision = replica.state.revision
        await asyncio.sleep(self._rng.uniform(0.5, 3.0))
        assert replica.state.revision == revision, f"a client wrote to the restored {host}"
        life.ended.set()
        serving.cancel()

    async def _reached(self, member: Replica) -> None:
        committed: list[int] = []

        def reached() -> bool:
            leader = self._world.replicas.get(member.node.leader or "")
            if leader is None or not (leader.node.is_leader and leader.ready):
                return False
            committed.append(leader.node.commit_index)
            return member.node.has_fresh_disk or member.node.applied_index >= committed[0]

        await eventually(reached)

    def one_cluster(self) -> bool:
        """Whether all masters are voters, with one leader and one list of members."""
        nodes = [replica.node for replica in self._world.replicas.values()]
        whole = all(
            one.is_ready and not one.has_fresh_disk and not one.members.learners for one in nodes
        )
        return whole and len({(one.leader, one.members) for one in nodes}) == 1
