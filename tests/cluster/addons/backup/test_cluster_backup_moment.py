"""Without annotations, a backup or an export is of one moment, and its pause always ends."""

import hashlib
import re
import sqlite3
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest
from rich.console import Console

from lablib import state
from lablib.chaos.database import _kill_hosts
from lablib.chaos.experiment import restore as start_dead
from lablib.images import on_demand
from lablib.images.applications import APPLICATIONS
from lablib.processes import Processes
from lablib.steps import Steps
from support.clusters.backups import Backups
from support.clusters.banks import BANKS, application
from support.clusters.lab import call, running_lab
from support.search import sized
from support.waiting import until
from wherry.api import local_path

COUNTER = """
import http.server, mmap, os, threading, time
for name in ("data", "wal"):
    with open(f"/{name}/count", "ab") as file:
        file.write(os.urandom(max(int(os.environ["BYTES"]) - file.tell(), 0)))
files = [open(f"/{name}/count", "r+b") for name in ("data", "wal")]
first, second = (mmap.mmap(file.fileno(), 0) for file in files)
server = http.server.HTTPServer(("", 80), http.server.SimpleHTTPRequestHandler)
threading.Thread(target=server.serve_forever, daemon=True).start()
for count in range(10**9):
    while os.path.exists("/tmp/idle"):
        open("/tmp/rests", "w").close()
        time.sleep(0.1)
    first[:8] = count.to_bytes(8)
    second[-8:] = count.to_bytes(8)
    time.sleep(0.001)
"""
"""Counts in two PVCs, only through mmap. At any moment, the second is at most one step behind."""


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Backups]:
    flags = ("--masters", "1", "--nodes", "1", "--no-demo", "--enable", "backup")
    with running_lab(*flags) as (lab, _):
        yield Backups.set_up(lab, tmp_path_factory.mktemp("backups"))


@pytest.fixture
def volume(system: Backups) -> Iterator[Backups]:
    made = system.namespace()
    yield made
    print(made.kubectl.printed("logs", "deploy/app", "--tail=5"))  # shown with a failure
    made.kubectl("delete", "namespace", made.kubectl.namespace, "--wait=false")


def start_counter(volume: Backups, megabytes: int, **container: object) -> None:
    container |= {
        "image": "python:3.11",
        "command": ["python3", "-c", COUNTER],
        "env": [{"name": "BYTES", "value": str(megabytes * 10**6)}],
        "readinessProbe": {"httpGet": {"port": 80}, "periodSeconds": 1},
    }
    volume.apply(*application(container, {"data": "/data", "wal": "/wal"}))
    volume.kubectl("rollout", "status", "deploy/app")


def count_of(data: Path) -> int:
    with (data / "count").open("rb") as file:
        return int.from_bytes(file.read(8))


def steps_behind(data: Path, wal: Path) -> int:
    return count_of(data) - int.from_bytes((wal / "count").read_bytes()[-8:])


def pause_of(said: str) -> float:
    found = re.search(r"(?:pause of|paused for) (\S+) s", said)
    return float(found[1]) if found else 0.0


def local_copies(volume: Backups) -> list[Path]:
    return [*volume.path().parent.glob(".incoming/*")]


@pytest.mark.parametrize(
    ("megabytes", "backups"), sized([(20, 1)], release=[(50, 4), (1000, 1)]), ids=str
)
@pytest.mark.parametrize("name", BANKS)
def test_backups_of_a_database_under_writes_restore_with_the_right_sum(
    volume: Backups, name: str, megabytes: int, backups: int
) -> None:
    bank = BANKS[name]
    if name in APPLICATIONS:
        on_demand.ensure(state.running(volume.lab.name), APPLICATIONS[name])
    total = bank.deploy(volume, megabytes)
    pauses = []
    for _ in range(backups):
        begun = bank.transfers(volume)
        until(lambda begun=begun: bank.transfers(volume) > begun, "transfers")
        pauses.append(pause_of(volume("backup", "data")))
        volume("restore", "data")
        assert bank.transfers(volume) > begun
        assert bank.audited(volume) == [*bank.intact, str(total)]
    print(f"{name}, {megabytes} MB: pauses of {pauses} s")
    assert all(pauses), "the database was written throughout"


def test_export_of_a_database_under_writes_has_the_right_sum(
    volume: Backups, tmp_path: Path
) -> None:
    bank = BANKS["sqlite"]
    total = bank.deploy(volume, 50)
    until(lambda: bank.transfers(volume), "transfers")
    for number in range(sized(1, release=2)):
        volume("export", "data", tmp_path / str(number))
        with closing(sqlite3.connect(tmp_path / f"{number}/bank.db")) as copy:
            found = [copy.execute(query).fetchone()[0] for query in bank.audit.split(";")]
        assert found == ["ok", total]


def test_writes_through_mmap_to_two_pvcs_are_copied_at_one_moment(
    volume: Backups, tmp_path: Path
) -> None:
    start_counter(volume, 5)
    assert "with a pause of" in volume("backup", "wal")
    for claim in ("data", "wal"):
        host = f"--host={volume.kubectl.namespace}/{claim}"
        volume.restic("restore", "latest", host, "--tag=kind=files", "--target", tmp_path / claim)
    assert steps_behind(tmp_path / "data/data", tmp_path / "wal/data") in (0, 1)
    volume("export", "data", "wal", tmp_path / "both")
    assert steps_behind(tmp_path / "both/data", tmp_path / "both/wal") in (0, 1)
    assert "export data wal FOLDER" in volume.warns("export", "data", tmp_path / "one")

    volume.shell("touch /tmp/idle; until [ -e /tmp/rests ]; do sleep 0.1; done")
    assert "without a pause" in volume("backup", "data")
    until(lambda: not local_copies(volume), "the removal of the local copies")


def agent_of(volume: Backups) -> psutil.Process:
    layout = state.running(volume.lab.name)
    return psutil.Process(Processes(layout).identity(layout.host("node-1"), "agent").pid)


class PausedBackup:
    """A backup whose pod is frozen now, and stays so: the agent has got SIGSTOP."""

    def __init__(self, volume: Backups) -> None:
        self.layout = state.running(volume.lab.name)
        self.processes = Processes(self.layout)
        self.agent = agent_of(volume)
        uid = volume.pod()["metadata"]["uid"]
        below = f"wherry/{volume.lab.name}/*/kubepods/*/pod{uid}"
        cgroups = Path("/sys/fs/cgroup")
        [self._state] = [
            *cgroups.glob(f"freezer/{below}/freezer.state"),
            *cgroups.glob(f"{below}/cgroup.freeze"),
        ]
        while True:
            self.command = subprocess.Popen(
                volume.command("volume", "backup", "data"), stderr=subprocess.DEVNULL
            )
            while not self.is_frozen() and self.command.poll() is None:
                time.sleep(0.001)  # `until` looks too seldom for a pause
            self.agent.suspend()
            if self.is_frozen():
                break
            self.agent.resume()
            assert self.command.wait(300) == 0
        [self.guard] = (p for p in self.agent.children() if "freezer_guard" in str(p.cmdline()))

    def is_frozen(self) -> bool:
        return self._state.read_text().strip() in ("FROZEN", "1")


@pytest.mark.release
def test_pvc_without_annotation_is_saved_in_the_stop_that_its_companion_asks_for(
    volume: Backups,
) -> None:
    start_counter(volume, 1)
    volume.kubectl("annotate", "pvc", "wal", "backup.wherry.io/stop=true")
    assert "whose pods were stopped" in volume("backup", "data")
    volume.kubectl("scale", "deploy/app", "--replicas=0")
    volume("restore", "data")
    assert steps_behind(volume.path("data"), volume.path("wal")) in (0, 1)


@pytest.mark.release
@pytest.mark.parametrize(
    "victim", ["agent", "agent-hangs", "guard", "agent-and-guard", "task", "add-on", "master"]
)
def test_pod_is_thawed_whatever_dies_during_the_pause(volume: Backups, victim: str) -> None:
    start_counter(volume, 100)
    pod = volume.pod()["metadata"]["uid"]
    data = volume.path()
    paused = PausedBackup(volume)
    layout = paused.layout
    frozen_at = count_of(data)

    def restart() -> None:
        start_dead(layout, paused.processes, Steps(Console(quiet=True)))

    try:
        if "guard" in victim:
            paused.guard.kill()
        if victim in ("agent", "agent-and-guard"):
            paused.processes.kill(layout.host("node-1"), "agent")
        elif victim == "task":
            volume.kubectl("delete", "backuptasks", "--all")
        elif victim == "add-on":
            paused.processes.kill(layout.host("master-1"), "addon-backup")
        elif victim == "master":
            _kill_hosts(layout, layout.host("master-1"))
        if victim == "agent-and-guard":
            restart()  # as its supervisor does
        elif victim not in ("agent", "agent-hangs"):
            paused.agent.resume()
        until(lambda: not paused.is_frozen(), "the thaw", timeout_s=60)
        until(lambda: count_of(data) > frozen_at, "the program's next write")
    finally:
        if paused.agent.is_running():
            paused.agent.resume()
        restart()
        volume.lab.attempt("start", "master-1", "addon-backup")
        paused.command.wait(300)
    assert "with a pause of" in volume("backup", "data")
    assert volume.pod()["metadata"]["uid"] == pod
    until(lambda: not local_copies(volume), "the removal of the local copies")


@pytest.mark.release
def test_longest_pause_fails_no_probe_and_its_copy_is_a_last_resort(volume: Backups) -> None:
    probe = {"httpGet": {"port": 80}, "periodSeconds": 1, "timeoutSeconds": 3}
    start_counter(volume, 100, startupProbe=probe | {"failureThreshold": 99}, livenessProbe=probe)
    assert "with a pause of" in volume("backup", "data")
    paused = PausedBackup(volume)
    paused.guard.suspend()  # so the pause lasts until the agent gives the guard up
    paused.agent.resume()
    assert paused.command.wait(300) != 0
    assert "Liveness probe failed" not in volume.kubectl("get", "events")
    assert volume.pod()["status"]["containerStatuses"][0]["restartCount"] == 0

    *_, good, last = (line.split() for line in volume("backups", "data").splitlines())
    assert (good[-2:], last[-2:]) == (["crash-consistent", "complete"], ["live", "incomplete"])
    assert "could not be copied at one moment" in volume.why()
    assert "has a newer copy that is incomplete" in volume.warns("verify", "data")
    assert f"restored the backup of {good[1]}" in volume("restore", "data")


@pytest.mark.release
def test_on_a_small_disk_only_the_directories_that_change_are_copied(
    volume: Backups, tmp_path: Path
) -> None:
    node = volume.kubectl.json("node", "node-1")["metadata"]
    root = node["annotations"][local_path.DIRECTORY]
    there = ["nsenter", f"--target={agent_of(volume).pid}", "--mount", "--"]
    small = ["mount", "--mkdir", "-t", "tmpfs", "-o", "size=200m", "small", root]
    assert call([*there, *small]).returncode == 0
    try:
        script = "mkdir -p /data/db /data/photos; while sleep 0.01; do echo >> /data/db/rows; done"
        volume.deploy("node-1", script=script)
        photo = volume.shell("cd /data/photos; head -c 90000000 /dev/urandom | tee a | md5sum")
        age = "echo $(($(date +%s) - $(stat -c %Z /data/photos/a)))"
        until(lambda: int(volume.shell(age)) > 3, "the photo to be old")
        assert "at one moment" in volume("backup", "data")
        host = f"--host={volume.kubectl.namespace}/data"
        volume.restic("restore", "latest", host, "--tag=kind=files", "--target", tmp_path)
        assert hashlib.md5((tmp_path / "data/photos/a").read_bytes()).hexdigest() in photo  # noqa: S324
        assert (tmp_path / "data/db/rows").exists()

        volume.shell("mv /data/photos/a /data/db/")
        assert "has no room to spare" in volume.fails("backup", "data")
        assert volume("backups").split()[-2:] == ["live", "incomplete"]
        assert "has a live copy" in volume.fails("export", "data", tmp_path / "out")
        assert (tmp_path / "out/db/a").exists()
        volume.kubectl("annotate", "pvc", "data", "backup.wherry.io/stop=false")
        assert "whose pods were not stopped" in volume("backup", "data")
        assert "is intact" not in volume("verify", "data")
    finally:
        call([*there, "umount", "--lazy", root])
        Path(root).with_name("volume-disks").unlink()  # or the node waits for that disk
