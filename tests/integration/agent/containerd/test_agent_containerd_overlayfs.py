"""A node whose containerd keeps its snapshots on an overlayfs, as in a container without a
volume.
"""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from lablib.shell import run
from support.agent.containerd_world import Play, World
from support.waiting import eventually
from wherry.agent.runtime.cri.client import CriRuntime
from wherry.api.kinds import NODE


@pytest.fixture
def overlayfs(tmp_path: Path) -> Iterator[Path]:
    for name in ("lower", "upper", "work", "root"):
        (tmp_path / name).mkdir()
    options = f"lowerdir={tmp_path}/lower,upperdir={tmp_path}/upper,workdir={tmp_path}/work"
    run(["mount", "-t", "overlay", "-o", options, "overlay", str(tmp_path / "root")])
    yield tmp_path / "root"
    run(["umount", "--lazy", str(tmp_path / "root")])


def test_the_node_is_not_ready_until_overlayfs_works(
    play: Play, overlayfs: Path, monkeypatch
) -> None:
    async def elsewhere(_runtime: CriRuntime) -> str:
        return str(overlayfs / "io.containerd.snapshotter.v1.overlayfs")

    async def scenario(world: World) -> None:
        async def ready() -> tuple[str, str]:
            await world.agent.agent.heartbeat.registered.wait()
            node = json.loads(await world.api.get(NODE, "n1"))
            [found] = (each for each in node["status"]["conditions"] if each["type"] == "Ready")
            return found["status"], found["message"]

        async def has(status: str) -> bool:
            return (await ready())[0] == status

        await world.kill()
        monkeypatch.setattr(CriRuntime, "image_directory", elsewhere)
        await world.start()
        await world.agent.agent.heartbeat.registered.wait()
        refusal = f"overlayfs refuses the file system (overlayfs) of {overlayfs}"
        assert refusal in (world.agent.agent.runtime_problem() or "")
        await eventually(lambda: has("False"))
        assert refusal in (await ready())[1]

        monkeypatch.undo()
        await eventually(lambda: has("True"))
        assert world.agent.agent.runtime_problem() is None

    play(scenario)
