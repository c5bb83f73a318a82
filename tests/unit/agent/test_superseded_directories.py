"""A real node's volumes never mount a directory that a move or a restore has superseded."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec
import orjson
import pytest

from support.agent.node_storage import node_storage
from support.fake_api import FakeApi
from support.objects.agent import pod
from wherry.agent.storage.kept.marks import MAX_ORPHANS, SUPERSEDED, DirectoryMarks
from wherry.agent.storage.projection import MountError
from wherry.api import kinds, local_path
from wherry.api.objects.storage import PROVISIONED_BY
from wherry.api.volumes.backup import POD_LABEL
from wherry.api.volumes.superseded import STALE, Mark, Place, with_prefix
from wherry.client.clock import SystemClock

POD = pod(
    {"nodeName": "n1", "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "db"}}]}
)


def mark_of(directory: Path, owner: str, revision: int = 1) -> Mark:
    successor = Place("n1", "n1", f"{directory}.a")
    return Mark(
        node="n1",
        directory=str(directory),
        successor=successor,
        revision=revision,
        namespace="ns",
        owners=(owner,),
    )


class Node:
    """The volume `pv` of the PVC `db` points at a directory whose files have gone on to `pv.a`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.path = root / "storage/pv"
        self.api = FakeApi(SystemClock())
        self._create(kinds.NODE, {"metadata": {"name": "n1"}})
        claim = {"spec": {"volumeName": "pv"}, "status": {"phase": "Bound"}}
        made = self._create(kinds.PERSISTENT_VOLUME_CLAIM, {"metadata": {"name": "db"}, **claim})
        ref = {"namespace": "ns", "name": "db", "uid": made["metadata"]["uid"]}
        notes = {PROVISIONED_BY: local_path.PROVISIONER, local_path.OWNER: "n1"}
        spec = {"claimRef": ref, "local": {"path": str(self.path)}}
        meta = {"name": "pv", "annotations": notes}
        self._create(kinds.PERSISTENT_VOLUME, {"metadata": meta, "spec": spec})
        for directory in (self.path, self.path.with_suffix(".a")):
            directory.mkdir(parents=True)
            (directory / "rows").touch()
        self.marks = DirectoryMarks(self.path.parent)
        self.marks.write(mark_of(self.path, f"pv/{ref['uid']}"))

    def _create(self, kind: kinds.Kind, body: dict[str, Any]) -> Any:
        namespace = "ns" if kind.namespaced else ""
        return orjson.loads(asyncio.run(self.api.create(kind, orjson.dumps(body), namespace)))

    def mount(self, which: Any = POD) -> None:
        volumes = node_storage(self.root, api=self.api).volumes
        asyncio.run(volumes.set_up(which, which.spec.volumes[0], None))


def test_waiting_pod_starts_when_its_volume_has_followed_the_mark(tmp_path: Path) -> None:
    node = Node(tmp_path)
    with pytest.raises(MountError, match=r"pv\.a on node n1\. Its volume follows them"):
        node.mount()
    assert with_prefix(node.api.objects(kinds.NODE)[0]["metadata"]["annotations"], STALE)
    patch = orjson.dumps({"spec": {"local": {"path": f"{node.path}.a"}}})
    asyncio.run(node.api.patch(kinds.PERSISTENT_VOLUME, "pv", patch))
    node.mount()


def test_damaged_mark_still_keeps_pods_off(tmp_path: Path) -> None:
    node = Node(tmp_path)
    (node.path.parent / SUPERSEDED / "pv").write_text("{")
    with pytest.raises(MountError, match="is damaged"):
        node.mount()


def test_volume_that_was_bound_to_another_pvc_is_mounted(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.marks.write(mark_of(node.path, "pv/an-earlier-pvc"))
    node.mount()
    assert not node.marks.has(node.path)


def test_superseded_directory_is_not_backed_up(tmp_path: Path) -> None:
    node = Node(tmp_path)
    looking = pod({"volumes": [{"name": "v", "hostPath": {"path": str(node.path)}}]})
    node.mount(looking)
    meta = msgspec.structs.replace(looking.metadata, labels={POD_LABEL: "uid"})
    with pytest.raises(MountError, match="is superseded"):
        node.mount(msgspec.structs.replace(looking, metadata=meta))


def test_only_the_oldest_marks_of_erased_directories_are_dropped(tmp_path: Path) -> None:
    (tmp_path / "pv-0").mkdir()
    (tmp_path / SUPERSEDED).mkdir()
    for number in range(MAX_ORPHANS + 1):
        mark = mark_of(tmp_path / f"pv-{number}", "o", number)
        (tmp_path / SUPERSEDED / f"pv-{number}").write_bytes(msgspec.json.encode(mark))
    marks = DirectoryMarks(tmp_path)
    marks.write(mark_of(tmp_path / "newest", "o", 1000))
    assert [marks.has(tmp_path / f"pv-{number}") for number in range(3)] == [True, False, True]
