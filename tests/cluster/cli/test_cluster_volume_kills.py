"""`wherry volume move` while the command, the masters' processes or a node die."""

import contextlib
import json
import random
import shutil
import signal
import subprocess
from collections.abc import Iterator

import pytest

from lablib import state
from lablib.processes import Processes
from support.clusters.lab import running_lab
from support.clusters.volumes import Volumes
from support.controllers.storage_story import claim_spec
from support.file_trees import described, many
from support.waiting import until
from wherry.api.objects.storage import SELECTED_NODE
from wherry.api.volumes.claim_hold import HOLD, NEXT

pytestmark = pytest.mark.release

NODES = {"source": "node-1", "target": "node-2"}
KILLS = ["kill command"] * 8
KILLS += ["kill controller-manager", "kill apiserver", "kill source", "kill target"] * 3
OTHERS = ["interrupt command", "interrupt command", "cut source", "cut target"]


@pytest.fixture
def volume() -> Iterator[Volumes]:
    with running_lab("--masters", "1", "--nodes", "2", "--no-demo") as (lab, _):
        yield Volumes(lab, "default")


def claim_on_node_1(name: str) -> str:
    metadata = {"name": name, "annotations": {SELECTED_NODE: "node-1"}}
    kind = {"apiVersion": "v1", "kind": "PersistentVolumeClaim"}
    return json.dumps({**kind, "metadata": metadata, "spec": claim_spec()})


def move_and_break(volume: Volumes, name: str, fault: str, rng: random.Random) -> str:
    """Strike at a random time after a random line of the command's output; return that line."""
    verb, _, victim = fault.partition(" ")
    host = NODES.get(victim, "master-1")
    process = "agent" if victim in NODES else victim
    move = ("move", f"{name}-a", f"{name}-b", "--to", "node-2", "--yes", "--timeout", "90")
    with volume.start(*move) as command:
        lines = [command.stdout.readline() for _ in range(rng.randint(3, 7))]
        assert all(lines), lines
        with contextlib.suppress(subprocess.TimeoutExpired):
            command.wait(rng.choice((0, rng.uniform(0, 0.1), rng.uniform(0, 0.5))))
        if victim == "command":
            command.send_signal(signal.SIGKILL if verb == "kill" else signal.SIGINT)
        elif verb == "cut":
            volume.lab("cut", host)
        else:
            layout = state.running(volume.lab.name)
            Processes(layout).kill(layout.host(host), process)
            volume.lab("start", host, process)
        said = command.communicate(timeout=600)[0]
    assert "Traceback" not in said, said
    if verb == "interrupt":
        assert HOLD not in volume.kubectl("get", "pvc", f"{name}-a", f"{name}-b", "-o", "yaml")
    if verb == "cut":
        volume.lab("heal", host)
    return f"{lines[-1].strip()[:50]!r}, exit {command.returncode}: {said.splitlines()[-1:]}"


def nodes_serve(volume: Volumes) -> bool:
    health = (f"--raw=/api/v1/nodes/{node}/proxy/healthz" for node in NODES.values())
    answer = all(volume.kubectl.printed("get", path) == "ok" for path in health)
    return answer and not any(
        n["spec"].get("taints") for n in volume.kubectl.json("nodes")["items"]
    )


@pytest.mark.parametrize("faults", [KILLS, OTHERS], ids=["kills", "others"])
def test_a_move_that_is_killed_loses_nothing_and_leaves_nothing_stopped(volume, tmp_path, faults):
    seed = random.randrange(10**6)
    rng = random.Random(seed)
    names = [f"w{number}" for number in range(len(faults))]
    wanted = described(many(tmp_path / "in", 300, 6 << 20))
    claims = [claim_on_node_1(f"{name}-{letter}") for name in names for letter in "ab"]
    volume.kubectl("create", "-f", "-", stdin="\n".join(claims))
    for name in names:
        volume.deploy(name, f"{name}-a", f"{name}-b")
    until(lambda: len(list(volume.storage("node-1").glob("pvc-*"))) == len(claims), "all volumes")
    for directory in volume.storage("node-1").glob("pvc-*"):
        shutil.copytree(tmp_path / "in/0", directory / "0")

    for name, fault in zip(names, faults, strict=True):  # the holds expire side by side
        until(lambda: nodes_serve(volume), "both nodes")
        volume.running(name)
        print(f"seed {seed}, {name}: {fault} after {move_and_break(volume, name, fault, rng)}")

    def marked() -> bool:
        found = volume.kubectl.json("pv,pvc")["items"]
        return any({HOLD, NEXT} & each["metadata"]["annotations"].keys() for each in found)

    until(lambda: not marked(), "the end of all holds", timeout_s=300)
    for name in names:
        node = volume.running(name)["spec"]["nodeName"]
        print(f"{name} runs on {node}")
        for claim in (f"{name}-a", f"{name}-b"):
            directory = volume.directory(claim)
            assert directory.parent == volume.storage(node)
            assert {k: v for k, v in described(directory).items() if k != "count"} == wanted
        # Whatever a pod wrote, to whichever directory, is in the one that is used now.
        current = volume.directory(f"{name}-a")
        for other in current.parents[3].glob(f"*/agent/storage/{current.stem}*/count"):
            written = other.read_text()
            assert (current / "count").read_text().startswith(written)
    until(lambda: not any(volume.storage("node-2").glob(".incoming/*")), "no partial copy")
