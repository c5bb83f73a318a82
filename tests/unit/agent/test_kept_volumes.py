"""Which kept volumes a node erases, and that its death at any step loses no file."""

import asyncio
import errno
import itertools
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import orjson
import pytest

from support.fake_api import FakeApi
from support.file_trees import described
from wherry.agent.node.eviction.evictor import EvictionPolicy
from wherry.agent.node.eviction.kept_volume_room import PATIENCE_S, KeptVolumeRoom, shortages
from wherry.agent.resources.machine_info import Filesystem, ResourceSupply
from wherry.agent.server.kept_volumes import KeptVolumeHandler
from wherry.agent.storage.drivers.local_path import LocalPathDirectories
from wherry.agent.storage.drivers.local_path_survey import DirectorySurvey
from wherry.agent.storage.interface import STATE
from wherry.agent.storage.kept import retention
from wherry.agent.storage.kept.retention import Shortage, Shortages
from wherry.agent.storage.kept.volumes import KeptVolumes
from wherry.agent.storage.lost_volumes import KnownMountPoints, LostVolumeGuard
from wherry.agent.storage.moved_directories import MovedDirectories
from wherry.agent.storage.volume_io_threads import VolumeThreads
from wherry.api import local_path
from wherry.api.errors import BadRequestError, ConflictError
from wherry.api.kinds import PERSISTENT_VOLUME
from wherry.api.objects.storage import PROVISIONED_BY, PersistentVolume
from wherry.api.volumes.kept import ORIGIN, KeptVolume
from wherry.client.clock import SystemClock
from wherry.machine.step_back.consequences import PlanEffect, PlanTopic
from wherry.machine.step_back.purge import plan_purge
from wherry.store.quota.space import SpaceUsage, reserve_bytes

DAY_S = 86400
GIB = 1 << 30
CALLS = ("open", "mkdir", "rename", "replace", "unlink", "rmdir", "fsync")


class Node(SystemClock):
    """An agent's kept volumes, and its clock."""

    def __init__(self, root: Path, keep_s: float = DAY_S) -> None:
        self.root = root
        self.time = 1000.0
        self.events = list[str]()
        self.step_s = 0.0
        self.kept = KeptVolumes("n", root, keep_s, self.event, self, Random(1), VolumeThreads())
        self.directories = LocalPathDirectories(self.kept)

    def now(self) -> float:
        return self.time + self.step_s

    def monotonic(self) -> float:
        return self.time

    async def free(self, size_bytes: int, inodes: int = 0) -> bool:
        lacking = Shortages(near=Shortage(size_bytes, inodes))
        return await self.kept.erase_for_room(await self.kept.choose_for_room(lacking, 0))

    def event(self, ref: Any, type_: str, _reason: str, _message: str) -> None:
        self.events.append(f"{type_} {ref['name']}")

    def manifest(self, name: str, origin_of: str = "") -> dict[str, Any]:
        """The volume `name` is in the namespace of its first letter."""
        origin = orjson.dumps({"claimUid": origin_of or name, "namespaceUid": "u"}).decode()
        notes = {PROVISIONED_BY: local_path.PROVISIONER, local_path.OWNER: "n", ORIGIN: origin}
        spec = {
            "local": {"path": str(self.root / name)},
            "persistentVolumeReclaimPolicy": "Delete",
            "claimRef": {"namespace": name[0], "name": name, "uid": name},
        }
        meta = {"name": name, "annotations": notes}
        return {"metadata": meta, "spec": spec, "status": {"phase": "Released"}}

    def fill(self, name: str, blocks: int = 1, origin_of: str = "") -> PersistentVolume:
        (self.root / name).mkdir(parents=True)
        (self.root / name / "rows").write_text(name)
        (self.root / name / "bulk").write_bytes(os.urandom(blocks << 16))
        self.time += 1
        return msgspec.convert(self.manifest(name, origin_of), PersistentVolume)

    def delete(self, volume: PersistentVolume) -> None:
        assert asyncio.run(self.directories.remove(volume)) == local_path.DONE

    def listed(self) -> dict[str, KeptVolume]:
        asyncio.run(self.kept.tidy())
        return {each.claim: each for each in asyncio.run(self.kept.list_volumes())}

    def on_disk(self) -> list[str]:
        return sorted(file.read_text() for file in self.root.glob("**/rows"))


def test_deleted_volumes_expire_unless_reserved_and_displaced_ones_never(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.delete(node.fill("a"))
    node.delete(node.fill("b"))
    asyncio.run(node.kept.displace(node.fill("c"), "u"))
    node.time += DAY_S - 10
    asyncio.run(node.kept.reserve(node.listed()["b"].id))
    for passed_s, left in ((0, "abc"), (20, "bc"), (3600, "c"), (1000 * DAY_S, "c")):
        node.time += passed_s
        assert sorted(node.listed()) == node.on_disk() == list(left)
    assert node.events == ["Normal a", "Normal b"]


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_step_of_the_clock_erases_nothing(tmp_path: Path, is_restarted: bool) -> None:
    node = Node(tmp_path)
    node.delete(node.fill("a"))
    node.time += DAY_S / 2
    node.listed()
    node = Node(tmp_path) if is_restarted else node
    node.step_s = 400 * DAY_S
    assert node.listed()["a"].expires_at == pytest.approx(node.now() + DAY_S / 2, abs=2)
    node.time += DAY_S / 2 + 2
    assert node.listed() == {}


def room_on_a_disk(node: Node, free: list[int]) -> KeptVolumeRoom:
    """The disk has 50 GiB, of which `free[0]` are free, or 10 GiB more once "a" is erased."""

    def disk(_path: Path) -> Filesystem:
        gained = 0 if "a" in node.on_disk() else 10 * GIB
        return Filesystem(ResourceSupply(50 * GIB, free[0] + gained), ResourceSupply(0, 0))

    async def no_images(_device: int) -> bool:
        return False

    return KeptVolumeRoom(node.kept, EvictionPolicy().thresholds, no_images, None, disk)


def test_a_disk_that_is_full_for_a_moment_erases_nothing_and_evicts_nobody(tmp_path: Path) -> None:
    node = Node(tmp_path)
    free = [0]
    node.delete(node.fill("a"))
    room = room_on_a_disk(node, free)

    async def look(*steps: tuple[float, int]) -> None:
        for passed_s, free[0] in steps:
            node.time += passed_s
            await room.make_room()

    async def main() -> None:
        await look((0, GIB - 1), (8, GIB - 1))
        assert room.can_prevent_eviction
        await look((1, 20 * GIB), (PATIENCE_S, GIB - 1))
        assert node.on_disk() == ["a"]
        await look((PATIENCE_S, GIB - 1))
        assert (node.on_disk(), room.can_prevent_eviction) == ([], False)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("free_bytes", "told"), [(7 * GIB, ""), (5 * GIB, "after an hour"), (GIB, "after a minute")]
)
def test_a_node_with_volumes_warns_before_it_lacks_room(tmp_path, free_bytes, told) -> None:
    node = Node(tmp_path)
    node.fill("a")
    room = room_on_a_disk(node, [free_bytes])
    asyncio.run(room.make_room())
    assert told in room.risk
    assert ("less than 6.0 GiB free" in room.risk) == bool(told)


def test_switching_it_off_erases_new_and_kept_volumes(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.delete(node.fill("a"))
    node = Node(tmp_path, keep_s=0)
    node.delete(node.fill("b"))
    assert node.on_disk() == ["a"]
    assert (node.listed(), node.on_disk()) == ({}, [])


def test_the_namespace_that_keeps_most_gives_up_space_first(tmp_path: Path) -> None:
    node = Node(tmp_path)
    asyncio.run(node.kept.displace(node.fill("d", 20), "u"))
    for name, blocks in (("shop", 2), ("c1", 4), ("c2", 3), ("c3", 1)):
        node.delete(node.fill(name, blocks))
    assert asyncio.run(node.free(5 << 16))
    assert (node.events, node.on_disk()) == (["Warning c1", "Warning c2"], ["c3", "d", "shop"])
    assert asyncio.run(node.free(0, 4))
    assert not asyncio.run(node.free(1))
    assert node.on_disk() == ["d"]


def test_the_numbers_of_kept_and_displaced_volumes_are_bounded(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(retention, "MAX_KEPT", 3)
    monkeypatch.setattr(retention, "MAX_DISPLACED", 1)
    node = Node(tmp_path)
    asyncio.run(node.kept.displace(node.fill("d1"), "u"))
    for name in ("shop", "c1", "c2", "c3"):
        node.delete(node.fill(name))
    assert (sorted(node.listed()), node.events) == (["c2", "c3", "d1", "shop"], ["Warning c1"])
    with pytest.raises(BadRequestError, match="wherry volume erase"):
        asyncio.run(node.kept.displace(node.fill("d2"), "u"))
    assert (tmp_path / "d2/rows").exists()


def test_the_origin_of_an_earlier_pvc_gives_no_namespace_the_files(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.delete(node.fill("a"))
    node.delete(node.fill("b", origin_of="another"))
    assert {k: v.namespace_uid for k, v in node.listed().items()} == {"a": "u", "b": ""}


def test_files_with_a_damaged_record_stay(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.delete(node.fill("a"))
    next(tmp_path.glob(".kept/*/record.json")).write_bytes(b"\0\xff")
    node.time += 2 * DAY_S
    assert (node.listed()[""].namespace_uid, node.on_disk()) == ("", ["a"])


def test_a_disk_without_room_for_a_record_still_deletes(tmp_path, monkeypatch) -> None:
    def full(*_: Any) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    node = Node(tmp_path)
    node.delete(node.fill("a"))
    node.delete(node.fill("b1"))
    volume = node.fill("b2")
    monkeypatch.setattr(os, "mkdir", full)
    node.delete(volume)
    assert (node.on_disk(), node.events) == (["a"], ["Warning b1", "Warning b2"])


def test_no_files_are_swapped_under_a_pod_or_for_another_pvc(tmp_path: Path) -> None:
    node = Node(tmp_path / "storage")
    api = FakeApi(SystemClock())
    node.delete(node.fill("a"))
    node.fill("b")
    asyncio.run(api.create(PERSISTENT_VOLUME, orjson.dumps(node.manifest("b"))))
    (tmp_path / f"pods/uid/{STATE}/group-none/b").mkdir(parents=True)
    survey = DirectorySurvey(api, node.directories, tmp_path / "pods")
    moved = MovedDirectories(tmp_path / "handles", tmp_path)
    guard = LostVolumeGuard(api, survey, KnownMountPoints(tmp_path / "x"), moved)
    handler = KeptVolumeHandler(api, guard)
    query = {"action": "restore", "id": node.listed()["a"].id, "volume": "b", "namespaceUid": "u"}
    for uid, why in (("other", "bound to another PVC"), ("b", "still uses")):
        with pytest.raises(ConflictError, match=why):
            asyncio.run(handler.handle((query | {"claimUid": uid}).__getitem__))


@pytest.mark.parametrize("size_bytes", [GIB, 50 * GIB, 4000 * GIB])
@pytest.mark.parametrize("store_bytes", [1 << 20, 8 * GIB])
def test_kept_volumes_go_before_logs_pods_and_the_store(size_bytes: int, store_bytes: int) -> None:
    def disk(free: int, free_inodes: int = 1000) -> Filesystem:
        return Filesystem(ResourceSupply(size_bytes, free), ResourceSupply(1000, free_inodes))

    policy = EvictionPolicy()
    level = shortages(disk(0), policy.thresholds, store_bytes).margin.size_bytes
    assert not any(shortages(disk(level), policy.thresholds, store_bytes).margin)
    assert policy.spare_bytes(disk(level)) > 0
    store = SpaceUsage(store_bytes, swept=True, segment_bytes=64 << 20, free_bytes=0, spare=False)
    assert level > reserve_bytes(store) + size_bytes // 50
    assert shortages(disk(level, 100), policy.thresholds, store_bytes).margin == (0, 50)


def test_purge_plan_names_the_kept_volumes(tmp_path: Path) -> None:
    node = Node(tmp_path / "agent/storage")
    node.delete(node.fill("data"))
    name = f"d/data in {node.root}/.kept/{node.listed()['data'].id}"
    [lost] = plan_purge(tmp_path, has_other_masters=True).consequences
    assert (lost.effect, lost.topic, lost.name) == (PlanEffect.LOST, PlanTopic.KEPT_VOLUME, name)


class Killed(BaseException):
    """The agent is dead, so every further system call fails too, those of cleanups included."""


def survives(calls: int, work: Callable[..., Any], *arguments: Any) -> bool:
    """Run `work`, and die after so many system calls; tell whether it ended before."""
    left = itertools.count(calls, -1)

    def mortal(call: Callable[..., Any]) -> Callable[..., Any]:
        def counted(*args: Any, **options: Any) -> Any:
            if next(left) <= 0:
                raise Killed
            return call(*args, **options)

        return counted

    with pytest.MonkeyPatch.context() as patch, suppress(Killed):
        for name in CALLS:
            patch.setattr(os, name, mortal(getattr(os, name)))
        asyncio.run(work(*arguments))
        return True
    return False


def test_an_agent_killed_at_any_step_of_keeping_or_restoring_loses_no_file(tmp_path: Path) -> None:
    for calls in itertools.count():
        node = Node(root := tmp_path / str(calls))
        old = node.fill("old")
        new = node.fill("new")
        before = described(root / "old"), described(root / "new")
        ended = survives(calls, node.directories.remove, old)
        ended &= survives(calls, Node(root).kept.tidy)
        node = Node(root)
        assert ("old" in node.listed()) != (root / "old").exists()
        node.delete(old)
        kept_id = node.listed()["old"].id

        ended &= survives(calls, node.kept.restore, kept_id, new, "u")
        node = Node(root)
        assert ("old" in node.listed(), node.on_disk()) == (True, ["new", "old"])
        asyncio.run(node.kept.restore(kept_id, new, "u"))
        displaced = node.listed()["new"]
        aside = root / ".kept" / displaced.id / "files"
        assert (described(root / "new"), described(aside)) == before
        assert displaced.expires_at is None
        if ended:
            break
    assert calls > 20


def test_an_agent_killed_while_it_erases_never_lists_half_a_volume(tmp_path: Path) -> None:
    for calls in itertools.count():
        node = Node(root := tmp_path / str(calls))
        node.delete(node.fill("a"))
        ended = survives(calls, node.free, 1)
        whole = ["bulk", "rows"] if Node(root).listed() else []
        assert sorted(file.name for file in root.glob(".kept/*/files/*")) == whole
        if ended:
            break
    assert not whole
