"""No pod starts on an empty volume that has had files, has a backup, or lacks its disk."""

import asyncio
import os
import shutil
from pathlib import Path
from typing import Any

import msgspec
import orjson
import pytest
from msgspec.structs import replace

from support.agent.node_storage import node_storage
from support.fake_api import FakeApi
from support.objects.agent import pod
from wherry.agent.spec.views import VolumeMount
from wherry.agent.storage.lost_volumes import KnownMountPoints
from wherry.agent.storage.projection import MountError
from wherry.api import kinds, local_path
from wherry.api.objects.storage import PROVISIONED_BY, PersistentVolume
from wherry.api.volumes import backup
from wherry.client.clock import SystemClock

POD = pod(
    {"nodeName": "n1", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "db"}}]}
)


class Node:
    """An agent's storage, with the claim `db` on the volume `pv`."""

    def __init__(self, root: Path, source: str = "local-path") -> None:
        self.root = root
        self.path = root / "storage/pv"
        self.api = FakeApi(SystemClock())
        self.create(kinds.NODE, {"metadata": {"name": "n1"}})
        claim = {"spec": {"volumeName": "pv"}, "status": {"phase": "Bound"}}
        made = self.create(kinds.PERSISTENT_VOLUME_CLAIM, {"metadata": {"name": "db"}, **claim})
        self.uid = made["metadata"]["uid"]
        notes = {PROVISIONED_BY: local_path.PROVISIONER, local_path.OWNER: "n1"}
        spec: dict[str, Any] = {"claimRef": {"namespace": "ns", "name": "db", "uid": self.uid}}
        if source == "hostPath":
            spec["hostPath"] = {"path": str(self.path), "type": "DirectoryOrCreate"}
        else:
            spec["local"] = {"path": str(self.path)}
        meta = {"name": "pv", "annotations": notes if source == "local-path" else {}}
        self.create(kinds.PERSISTENT_VOLUME, {"metadata": meta, "spec": spec})

    def create(self, kind: kinds.Kind, body: dict[str, Any]) -> Any:
        namespace = "ns" if kind.namespaced else ""
        return orjson.loads(asyncio.run(self.api.create(kind, orjson.dumps(body), namespace)))

    def annotate(self, kind: kinds.Kind, name: str, key: str, value: str) -> None:
        patch = orjson.dumps({"metadata": {"annotations": {key: value}}})
        asyncio.run(self.api.patch(kind, name, patch, "ns" if kind.namespaced else ""))

    def saved(self, uid: str = "") -> None:
        self.annotate(kinds.PERSISTENT_VOLUME, "pv", backup.SAVED, uid or self.uid)

    def mount(self, *, master: bool = True) -> None:
        volumes = node_storage(self.root, api=self.api if master else None).volumes
        asyncio.run(volumes.set_up(POD, POD.spec.volumes[0], None))

    @property
    def asks(self) -> bool:
        (node,) = self.api.objects(kinds.NODE)
        return backup.MISSING + "pv" in node["metadata"].get("annotations", {})


@pytest.mark.parametrize("source", ["local-path", "local", "hostPath"])
def test_missing_directory_of_a_backed_up_volume_is_not_recreated(
    tmp_path: Path, source: str
) -> None:
    node = Node(tmp_path, source)
    node.saved()
    with pytest.raises(MountError, match="is missing, and PVC db has a backup"):
        node.mount()
    assert not node.path.exists()
    assert node.asks == (source == "local-path"), "another volume's disk may just not be mounted"


def test_volume_with_only_directories_counts_as_empty(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.saved()
    for name in ("lost+found", "sub/path", backup.WORK):
        (node.path / name).mkdir(parents=True)
    (node.path / backup.WORK / "old").touch()
    with pytest.raises(MountError, match=r"is empty.*wherry volume restore db -n ns"):
        node.mount()
    assert not node.asks, "the application may have emptied it"
    (node.path / "sub/path/file").touch()
    node.mount()
    (node.path / backup.WORK / "swapping").touch()
    with pytest.raises(MountError, match="has not finished"):
        node.mount()


def test_allow_empty_annotation_lets_the_pod_start(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.saved()
    with pytest.raises(MountError, match=f"{backup.ALLOW_EMPTY}=true"):
        node.mount()
    node.annotate(kinds.PERSISTENT_VOLUME_CLAIM, "db", backup.ALLOW_EMPTY, "true")
    node.mount()
    assert node.path.is_dir()


@pytest.mark.parametrize("is_marked", [False, True])
def test_used_volume_without_a_backup_waits_for_its_owner(tmp_path: Path, is_marked: bool) -> None:
    node = Node(tmp_path)
    if is_marked:  # the node has lost its whole disk
        node.annotate(kinds.PERSISTENT_VOLUME, "pv", local_path.USED, "true")
    else:  # the provisioner has not seen the report yet
        node.mount()
        node.path.rmdir()
    with pytest.raises(MountError, match=r"missing on node n1.*keeps no other.*allow-empty=true"):
        node.mount()
    assert (node.path.exists(), node.asks) == (False, False)
    node.annotate(kinds.PERSISTENT_VOLUME_CLAIM, "db", backup.ALLOW_EMPTY, "true")
    node.mount()
    assert node.path.is_dir()


def test_displaced_files_are_offered_and_not_taken_unasked(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.mount()
    (node.path / "rows").write_text("1")
    volume = msgspec.convert(node.api.objects(kinds.PERSISTENT_VOLUME)[0], PersistentVolume)
    [aside] = asyncio.run(node_storage(tmp_path).kept.displace(volume, ""))
    with pytest.raises(MountError, match=f"restore db -n ns --kept --replace --id {aside.id}"):
        node.mount()


def test_restarted_container_does_not_get_a_new_directory(tmp_path: Path) -> None:
    node = Node(tmp_path)
    volumes = node_storage(tmp_path, api=node.api).volumes
    container = replace(
        POD.spec.containers[0], volume_mounts=[VolumeMount(name="v", mount_path="/v")]
    )

    async def main() -> None:
        await volumes.set_up(POD, POD.spec.volumes[0], None)
        await volumes.mounts(POD, container, 0, {})
        node.path.rmdir()
        with pytest.raises(MountError, match="is missing"):
            await volumes.mounts(POD, container, 1, {})

    asyncio.run(main())


def test_backup_of_an_earlier_pvc_of_the_same_name_does_not_block_mounting(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.saved("another uid")
    node.mount()
    assert node.path.is_dir()


def test_checkpoint_from_before_the_first_backup_is_not_trusted(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.mount()
    node.mount(master=False)
    node.saved()
    node.path.rmdir()
    with pytest.raises(MountError, match="no master reports whether"):
        node.mount(master=False)
    with pytest.raises(MountError, match="has a backup"):
        node.mount()


def test_unmounted_disk_fails_the_mount_and_triggers_no_restore(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.saved()
    (tmp_path / "storage").mkdir()
    (tmp_path / "volume-disks").write_text(f"/elsewhere\0{tmp_path}/storage")
    with pytest.raises(MountError, match=f"mount the disk at {tmp_path}/storage"):
        node.mount()
    assert not node.asks


@pytest.mark.parametrize("source", ["local-path", "local", "hostPath"])
def test_unmounted_disk_fails_the_mount_without_a_backup_too(tmp_path: Path, source: str) -> None:
    node = Node(tmp_path, source)
    (tmp_path / "storage").mkdir()
    (tmp_path / "volume-disks").write_text(f"{tmp_path}/storage")
    with pytest.raises(MountError, match=f"mount the disk at {tmp_path}/storage.*allow-empty=true"):
        node.mount()
    assert not node.path.exists()
    node.path.mkdir()
    with pytest.raises(MountError, match="is empty"):
        node.mount()
    assert not node.asks
    node.annotate(kinds.PERSISTENT_VOLUME_CLAIM, "db", backup.ALLOW_EMPTY, "true")
    node.mount()


def test_disks_are_known_from_earlier_mounts_and_from_fstab(tmp_path: Path) -> None:
    fstab = tmp_path / "fstab"
    disk = tmp_path / "my disk"
    disks = KnownMountPoints(tmp_path / "known", fstab)
    disks.remember(Path("/proc/sys/volume"))
    assert "/proc" in (tmp_path / "known").read_text()
    (tmp_path / "link").symlink_to(disk / "storage")
    line = f"UUID=1 {tmp_path}/my\\040disk/ ext4 nofail 0 2\r\nproc /proc proc defaults\n"
    for text, absent in ((f"#{line}", None), (line, disk)):
        fstab.write_text(text)
        assert disks.find_unmounted_disk(tmp_path / "link/pv") == absent
    assert disks.find_unmounted_disk(Path("/proc/volume")) is None


def test_a_claim_with_only_dumps_is_guarded_and_reported(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.saved()
    node.annotate(kinds.PERSISTENT_VOLUME_CLAIM, "db", backup.INCLUDE, "false")
    node.path.mkdir(parents=True)
    with pytest.raises(MountError, match=r"wherry volume dump db -n ns.*--empty"):
        node.mount()
    assert node.asks


def test_a_volume_from_a_restored_store_gets_its_kept_files_before_a_backup(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.mount()
    (node.path / "rows").write_text("1")
    node.saved()
    (volume,) = node.api.objects(kinds.PERSISTENT_VOLUME)
    asyncio.run(node_storage(tmp_path).kept.keep(msgspec.convert(volume, PersistentVolume)))
    assert not node.path.exists()
    node.mount()
    assert ((node.path / "rows").read_text(), node.asks) == ("1", False)


@pytest.mark.parametrize(
    "how",
    [
        pytest.param("renamed", marks=pytest.mark.skipif(os.geteuid() != 0, reason="needs root")),
        "linked",
    ],
)
def test_moved_directory_is_not_refilled_from_the_backup(tmp_path: Path, how: str) -> None:
    node = Node(tmp_path)
    node.mount()
    (node.path / "rows").write_text("1")
    node.saved()
    aside = node.path.rename(tmp_path / "aside")
    if how == "linked":
        node.path.symlink_to(aside := tmp_path / "other-disk")
    with pytest.raises(MountError, match=f"it was moved to {aside} on node n1"):
        node.mount()
    assert not node.asks
    node.path.unlink(missing_ok=True)
    shutil.rmtree(tmp_path / "aside")
    with pytest.raises(MountError, match="the add-on backup restores it"):
        node.mount()
    assert node.asks
