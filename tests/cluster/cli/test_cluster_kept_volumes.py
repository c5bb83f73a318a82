"""Kept volumes on real nodes with small ext4 disks, one of which also has the master's store."""

import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from lablib import state
from support.clusters.lab import running_lab
from support.clusters.volumes import Volumes
from support.waiting import until

pytestmark = pytest.mark.release
MIB = 1 << 20


@pytest.fixture(scope="module")
def volume(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Volumes]:
    link = tmp_path_factory.mktemp("kept") / "store"
    flags = ("--masters=1", "--no-demo", "--node-disk=900", f"--agent-arg=--store-dir={link}")
    with running_lab(*flags) as (lab, _):
        made = Volumes(lab, "default")
        own, shared = (made.storage(host).parents[1] / "store" for host in ("master-1", "node-1"))
        lab("stop", "master-1", "store")
        shutil.move(own, shared)
        for each in (own, link):
            each.symlink_to(shared)
        lab("start", "master-1", "store")
        until(lambda: "node-1" in made.kubectl.printed("get", "nodes"), "the store")
        yield made


def allocate(file: Path, size_bytes: int) -> None:
    with file.open("wb") as opened:
        os.posix_fallocate(opened.fileno(), 0, size_bytes)


def test_a_pod_gets_its_rows_back_although_the_agents_are_killed(volume, tmp_path):
    def start_on(node: str) -> str:
        volume("import", "data", tmp_path, "--create", "--node", node)
        volume.deploy("db", "data")
        count = volume.directory("data") / "count"
        return until(lambda: count.exists() and count.read_text(), "a row")

    rows = start_on("node-1")
    volume.kubectl("delete", "deploy/db", "pvc/data")
    volume.lab("kill", "node-1", "agent")
    assert "node node-1 does not answer" in volume("list", "--kept", code=2)
    volume.lab("start", "node-1", "agent")
    until(lambda: not volume.kubectl.json("pv")["items"], "the volume's end")
    others = start_on("node-2")
    with volume.start("restore", "data", "--kept", "--replace") as command:
        until(lambda: "volume.wherry.io/" in str(volume.kubectl.json("pvc", "data")), "its start")
        for verb in ("kill", "start"):
            for node in ("node-1", "node-2"):
                volume.lab(verb, node, "agent")
        said = command.communicate(timeout=300)[0]
    assert command.returncode == 0, said
    pod = volume.running("db")
    count = volume.directory("data") / "count"
    until(lambda: pod["metadata"]["name"] in count.read_text(), "a row of the new pod")
    assert count.read_text().startswith(rows)
    [displaced] = volume.storage("node-2").glob(".kept/*/files/count")
    assert displaced.read_text().startswith(others)


def test_images_and_then_kept_volumes_go_before_a_pod_or_the_store_suffers(volume, tmp_path):
    def events(reason: str) -> list[str]:
        found = volume.kubectl.json("events", f"--field-selector=reason={reason}")["items"]
        return [each["message"] for each in found]

    for name in ("small", "large", "live"):
        volume("import", name, tmp_path, "--create", "--node", "node-1")
    volume.deploy("app", "live")
    pod = volume.running("app")["metadata"]["uid"]
    live = volume.directory("live")
    placed = '--overrides={"apiVersion":"v1","spec":{"nodeName":"node-1"}}'
    volume.kubectl("run", "once", "--image=nginx", placed)
    volume.kubectl("wait", "--for=condition=Ready", "pod/once", "--timeout=120s")
    volume.kubectl("delete", "pod/once")
    for name, size_bytes in (("small", 20 * MIB), ("large", 200 * MIB)):
        allocate(volume.directory(name) / "bulk", size_bytes)
        volume.kubectl("delete", "pvc", name)
        until(lambda name=name: name in volume("list", "--kept"), "the kept volume")

    # Pods are evicted at 130 MiB. Only the store's share makes that near at 160 MiB.
    allocate(live / "first", shutil.disk_usage(live).free - 160 * MIB)
    until(lambda: "deleted volume may be erased" in volume.kubectl("describe", "node/node-1"), "it")
    until(lambda: events("KeptVolumeErased"), "an Event")
    until(lambda: shutil.disk_usage(live).free > 300 * MIB, "the space")
    assert re.findall("small|large", volume("list", "--kept")) == ["small"]
    allocate(live / "second", 160 * MIB)  # that would have been the last byte
    volume.kubectl("create", "configmap", "written")
    assert volume.running("app")["metadata"]["uid"] == pod
    assert events("EvictionThresholdMet") == []
    layout = state.running(volume.lab.name)
    log = layout.log(layout.host("node-1"), "agent").read_text()
    assert log.index("removing the unused image") < log.index("erased the files")
