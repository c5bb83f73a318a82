"""An agent on containerd beside real storage controllers, and pods with claims."""

import subprocess
from pathlib import Path
from typing import Any

from support.agent.containerd_host import BUSYBOX
from support.agent.containerd_world import Play, World
from support.controllers.storage_story import Json, Masters, masters
from support.objects.agent import phase
from support.waiting import eventually
from wherry.agent.storage.mounts import LinuxMounter
from wherry.api.kinds import (
    NODE,
    POD,
)

EXAMPLE = Path(__file__).parents[3] / "examples" / "csi_hostpath.py"


def run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


async def restart(world: World, api: Any) -> None:
    await world.kill()
    world.api = api
    await world.start()


def with_masters(play: Play, story: Any, csi_drivers: dict[str, str] | None = None) -> None:
    async def scenario(world: World) -> None:
        fake = world.api
        root = world.host.directory / "agent"
        async with masters(csi_drivers, world.clock.now()) as m:
            await restart(world, m.node_api)
            await m.until(NODE, lambda nodes: nodes and not nodes[0]["spec"].get("taints"))
            await story(world, m)
            await eventually(lambda: not any((root / "pods").iterdir()))
            assert LinuxMounter().mount_points_under(root) == [root / "secrets"]
            await restart(world, fake)

    play(scenario)


def claimed(name: str) -> Json:
    return {"persistentVolumeClaim": {"claimName": name}}


def spec(script: str, volumes: dict[str, Json], container: Json | None = None, **more: Any) -> Json:
    """A pod that has each volume at /NAME."""
    mounts = [{"name": name, "mountPath": f"/{name}"} for name in volumes]
    own = {"name": "c", "image": BUSYBOX, "command": ["sh", "-ec", script], "volumeMounts": mounts}
    return {
        "containers": [own | (container or {})],
        "volumes": [{"name": name, **source} for name, source in volumes.items()],
        "automountServiceAccountToken": False,
        "terminationGracePeriodSeconds": 1,
        **more,
    }


async def succeeds(m: Masters, name: str, pod: Json) -> None:
    def phases(pods: list[Json]) -> set[str]:
        return {phase(each) for each in pods if each["metadata"]["name"] == name}

    await m.create(POD, name, spec=pod | {"restartPolicy": "Never"})
    assert phases(await m.until(POD, lambda pods: phases(pods) & {"Succeeded", "Failed"})) == {
        "Succeeded"
    }
    await m.delete(POD, name)
