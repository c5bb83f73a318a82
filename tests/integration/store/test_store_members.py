"""Members of a real cluster come and go: processes, mTLS, disks, `wherry store member`."""

import asyncio
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from support import forks
from support.store.real.process import ETCDCTL_PATIENT, PATIENT, Processes
from support.waiting import until
from wherry.store.kv import Put, Range

pytestmark = pytest.mark.needs("etcdctl")
WITHIN_S = 90.0
KEYS = Range(b"/n/", b"/n0", count_only=True)


class Growing(Processes):
    """Four machines; the first three make a cluster."""

    def __init__(self) -> None:
        super().__init__(4, flags=PATIENT)
        self.newcomer = self.names[-1]
        self.names = self.names[:-1]

    def start_newcomer(self) -> None:
        self.names = (*self.names, self.newcomer)
        self.start_newcomer_again()

    def start_newcomer_again(self) -> None:
        flags = self._flags
        self._flags = (*flags, "--initial-cluster-state", "existing")
        self.start(self.newcomer)
        self._flags = flags

    def member(self, *words: str, through: str = "m1") -> subprocess.CompletedProcess[str]:
        socket = self.socket(through).removeprefix("unix://")
        return forks.run([*forks.WHERRY, "store", "member", *words, "--socket", socket])

    def list(self, through: str = "m1") -> dict[str, Any]:
        done = self.member("list", "-w", "json", through=through)
        assert done.returncode == 0, done.stderr
        return {one.get("name", ""): one for one in json.loads(done.stdout)["members"]}

    def until_done(self, *words: str, through: str = "m1") -> str:
        """Repeat what is refused because the newcomer is behind, or a leader just changed."""
        refusals: list[str] = []

        def printed() -> str:
            done = self.member(*words, through=through)
            refusals[:] = [done.stderr]
            return done.stdout if done.returncode == 0 else ""

        return until(printed, refusals, timeout_s=WITHIN_S)

    def voter(self, name: str, *, through: str, but_not: int) -> dict[str, Any]:
        """Wait until a machine votes under another id; for a moment it is no member at all."""

        def found() -> dict[str, Any] | None:
            now = self.list(through).get(name)
            return now if now and now["ID"] != but_not and not now.get("isLearner") else None

        return until(found, f"{name} as a voter with a new id", timeout_s=WITHIN_S)


@pytest.fixture
def processes() -> Iterator[Growing]:
    made = Growing()
    try:
        made.start_all()
        yield made
    finally:
        made.close()


async def put(processes: Growing, first: int, count: int) -> None:
    client = processes.client(timeout_s=WITHIN_S)
    for number in range(first, first + count):
        await client.txn([], [Put(b"/n/%06d" % number, b"x" * 100)])
    await client.close()


async def holds(processes: Growing, name: str, count: int) -> None:
    """Wait until one member has so many keys, by itself: it learns what is committed a little
    later.
    """
    client = processes.pinned(name, timeout_s=WITHIN_S)
    try:
        async with asyncio.timeout(WITHIN_S):
            while (await client.range(KEYS, serializable=True)).count != count:
                await asyncio.sleep(0.05)
    finally:
        await client.close()


def leader(processes: Growing, through: str) -> str:
    """Wait until one member knows who leads."""

    async def ask() -> str:
        client = processes.pinned(through, timeout_s=WITHIN_S)
        try:
            async with asyncio.timeout(WITHIN_S):
                while not (named := (await client.status()).leader):
                    await asyncio.sleep(0.05)
        finally:
            await client.close()
        return named

    return asyncio.run(ask())


def test_a_member_is_added_as_a_learner_promoted_and_another_lost_and_removed(
    processes: Growing,
) -> None:
    asyncio.run(put(processes, 0, 200))
    before = processes.list()
    assert set(before) == {"m1", "m2", "m3"}
    newcomer = processes.newcomer
    added = processes.until_done(
        "add", newcomer, "--peer-addr", processes.peer(newcomer), "--learner"
    )
    assert " added to cluster " in added
    again = processes.member("add", "m9", "--peer-addr", "127.0.0.1:1", "--learner")
    assert again.stderr == "Error: etcdserver: too many learner members in cluster\n"
    number = f"{processes.list()[newcomer]['ID']:x}"
    early = processes.member("promote", number)
    assert early.stderr == (
        "Error: etcdserver: can only promote a learner member which is in sync with leader\n"
    )
    processes.start_newcomer()
    asyncio.run(put(processes, 200, 100))
    promoted = processes.until_done("promote", number, through="m2")
    assert promoted.startswith(f"Member {number:>16} promoted in cluster ")
    assert "isLearner" not in processes.list(newcomer)[newcomer]
    asyncio.run(holds(processes, newcomer, 300))

    victim = leader(processes, newcomer)
    processes.kill(victim)
    asyncio.run(put(processes, 300, 50))
    survivor = next(name for name in processes.names if name != victim)
    gone = f"{before[victim]['ID']:x}"
    removed = processes.until_done("remove", gone, through=survivor)
    assert removed.startswith(f"Member {gone:>16} removed from cluster ")
    asyncio.run(put(processes, 350, 50))
    assert victim not in processes.list(newcomer)

    processes.start(victim)
    assert processes.processes[victim].wait(timeout=WITHIN_S) != 0
    said = processes.log(victim)
    assert "the member has been permanently removed from the cluster" in said
    assert "move its store directory aside" in said
    del processes.processes[victim]
    asyncio.run(put(processes, 400, 10))


def test_refusal_while_a_member_is_down_names_the_remedy(processes: Growing) -> None:
    asyncio.run(put(processes, 0, 1))
    victim = leader(processes, "m1")
    gone = f"{processes.list()[victim]['ID']:x}"
    survivor = next(name for name in processes.names if name != victim)
    processes.kill(victim)
    asyncio.run(put(processes, 1, 1))  # The new leader has never heard from the victim.
    add = ("add", "m9", "--peer-addr", "127.0.0.1:1", "--learner")

    refused = processes.member(*add, through=survivor)

    assert refused.stderr.startswith("Error: etcdserver: unhealthy cluster\nAnother member is down")
    processes.until_done("remove", gone, through=survivor)
    processes.until_done(*add, through=survivor)


def test_a_leader_that_is_removed_hands_over_first_and_stops(processes: Growing) -> None:
    asyncio.run(put(processes, 0, 10))
    old = leader(processes, "m1")
    other = next(name for name in processes.names if name != old)
    number = f"{processes.list()[old]['ID']:x}"
    processes.until_done("remove", number, through=other)
    assert processes.processes[old].wait(timeout=WITHIN_S) != 0
    assert "permanently removed" in processes.log(old)
    del processes.processes[old]
    processes.names = tuple(name for name in processes.names if name != old)
    asyncio.run(put(processes, 10, 10))
    assert set(processes.list(other)) == set(processes.names)


def test_a_machine_with_a_new_disk_comes_back_under_a_new_id(processes: Growing) -> None:
    asyncio.run(put(processes, 0, 50))
    before = processes.list()
    lost = next(name for name in processes.names if name != leader(processes, "m1"))
    processes.kill(lost)
    for file in processes.data(lost).iterdir():
        file.unlink()
    asyncio.run(put(processes, 50, 50))
    processes.start(lost)
    through = next(name for name in processes.names if name != lost)
    now = processes.voter(lost, through=through, but_not=before[lost]["ID"])
    asyncio.run(holds(processes, lost, 100))
    assert processes.list(lost)[lost]["ID"] == now["ID"]


@pytest.mark.parametrize("how", [pytest.param("etcdctl", marks=pytest.mark.release), "wherry"])
def test_a_voter_keeps_the_id_that_was_printed_until_its_disk_is_lost(
    processes: Growing, how: str
) -> None:
    asyncio.run(processes.ready())
    newcomer = processes.newcomer
    if how == "etcdctl":
        tls = processes.tls("admin")
        flags = ["--endpoints", processes.etcd("m2"), "--cacert", str(tls.ca)]
        flags += ["--cert", str(tls.cert), "--key", str(tls.key), *ETCDCTL_PATIENT]
        words = ["member", "add", newcomer, f"--peer-urls=https://{processes.peer(newcomer)}"]
        done = subprocess.run(
            ["etcdctl", *flags, *words],
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
            env={**os.environ, "ETCDCTL_API": "3"},
        )
        assert done.returncode == 0, done.stderr
        said = done.stdout
    else:
        said = processes.until_done("add", newcomer, "--peer-addr", processes.peer(newcomer))
        assert f"{newcomer}={processes.peer(newcomer)}" in said
    printed = int(said.split()[1], 16)
    assert processes.list()[""]["ID"] == printed, "not started yet"
    processes.start_newcomer()
    found = until(
        lambda: processes.list("m2").get(newcomer), "the newcomer's name", timeout_s=WITHIN_S
    )
    asyncio.run(processes.ready())
    assert found["ID"] == printed
    assert not found.get("isLearner")
    processes.kill(newcomer)
    shutil.rmtree(processes.data(newcomer))
    processes.start_newcomer_again()
    processes.voter(newcomer, through="m2", but_not=printed)
