"""What needs containerd 2.1 and runc 1.2."""

import json
import os
import subprocess
from collections.abc import Iterator

import pytest

from support.agent.containerd_host import BUSYBOX, PAUSE
from support.agent.containerd_world import Play, World, container
from support.objects.agent import phase
from support.programs import later_program
from wherry.agent.plugins.interface import ContainerEdits, PodPlugin
from wherry.agent.pod.isolation.plugin import ROOT_IDS
from wherry.api.kinds import SECRET

pytestmark = pytest.mark.release


@pytest.fixture(scope="module", autouse=True)
def containerd_2() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(later_program("containerd").parent), prepend=os.pathsep)
        yield


async def output(world: World, script: str, **spec) -> list[str]:
    name = await world.run(f"{script}; echo end", restartPolicy="Never", **spec)
    pod = await world.until(
        name, lambda p: phase(p) == "Succeeded" or "Failed" in "".join(world.reasons(name))
    )
    assert phase(pod) == "Succeeded", "\n".join(world.messages())
    return (await world.says(name, lambda log: log.endswith("end\n"))).split()[:-1]


def mounts(*names: str, **more) -> list[dict]:
    return [{"name": name, "mountPath": f"/{name}", **more} for name in names]


def test_user_namespace_pod_gets_volumes_and_unmasked_proc(play: Play) -> None:
    async def scenario(world: World) -> None:
        await world.put(SECRET, "s", data={"k": "dgo="})
        said = await output(
            world,
            (
                "cat /proc/self/uid_map /s/k; touch /e/f; stat -c %u /e/f; "
                "grep -c ' /proc/' /proc/mounts; ls /i/bin/busybox"
            ),
            hostUsers=False,
            volumes=[
                {"name": "s", "secret": {"secretName": "s", "defaultMode": 0o400}},
                {"name": "e", "emptyDir": {}},
                {"name": "i", "image": {"reference": BUSYBOX}},
            ],
            container={
                "volumeMounts": mounts("s", "e", "i"),
                "securityContext": {"procMount": "Unmasked"},
            },
        )
        assert int(said.pop(1)) in ROOT_IDS
        assert said == ["0", "65536", "v", "0", "0", "/i/bin/busybox"]

    play(scenario)


def test_image_pull_back_off_names_the_image_of_the_volume(play: Play) -> None:
    async def scenario(world: World) -> None:
        name = await world.run(
            volumes=[{"name": "i", "image": {"reference": "127.0.0.1:9/data:1"}}],
            container={"volumeMounts": mounts("i")},
        )
        pod = await world.until(name, lambda p: "ImagePullBackOff" in str(container(p)))
        message = container(pod)["state"]["waiting"]["message"]
        assert message.startswith('Back-off pulling image "127.0.0.1:9/data:1"')

    play(scenario)


def test_a_sub_path_of_an_image_volume_is_mounted_or_refused(play: Play) -> None:
    async def scenario(world: World) -> None:
        spec = {
            "volumes": [{"name": "i", "image": {"reference": BUSYBOX}}],
            "container": {"volumeMounts": mounts("i", subPath="bin")},
        }
        if (await world.agent.agent.runtime.features()).image_sub_paths:
            assert await output(world, "ls /i/busybox", **spec) == ["/i/busybox"]
        else:
            name = await world.run(**spec)
            await world.until(name, lambda p: "needs containerd 2.2" in str(container(p)))

    play(scenario)


def test_recursive_read_only_covers_a_mount_below(play: Play) -> None:
    async def scenario(world: World) -> None:
        top = world.host.directory / "top"
        (top / "below").mkdir(parents=True)
        subprocess.check_call(["mount", "-t", "tmpfs", "none", top / "below"])
        both = mounts("a", readOnly=True) + mounts("b", readOnly=True, recursiveReadOnly="Enabled")
        said = await output(
            world,
            "for d in a b; do touch /$d/below/x 2>/dev/null; echo $?; done",
            volumes=[{"name": name, "hostPath": {"path": str(top)}} for name in "ab"],
            container={"volumeMounts": both},
        )
        assert said == ["0", "1"]

    play(scenario)


def test_strict_groups_policy_cdi_device_and_pause_image_work(play: Play) -> None:
    class Device(PodPlugin):
        async def container_edits(self, *_) -> ContainerEdits:
            return ContainerEdits(cdi_devices=("example.test/gpu=a",))

    async def scenario(world: World) -> None:
        device = {"name": "a", "containerEdits": {"env": ["GPU=a"]}}
        spec = {"cdiVersion": "0.5.0", "kind": "example.test/gpu", "devices": [device]}
        (world.host.directory / "cdi/gpu.json").write_text(json.dumps(spec))
        agent = world.agent.agent
        agent.plugins.append(Device())
        for policy, groups in (("Strict", {"4321"}), ("Merge", {"4321", "4322"})):
            ann = {"supplementalGroupsPolicy": policy, "runAsUser": 4321}
            gpu, *said = await output(world, "echo $GPU; id -G", securityContext=ann)
            assert (gpu, set(said)) == ("a", groups)
        assert container(await world.pod("p1"))["user"]["linux"]["uid"] == 4321
        features = await agent.runtime.features()
        assert (features.cdi, features.registry_directory) == (True, "")
        assert [i.tags[0] for i in await agent.runtime.list_images() if i.pinned] == [PAUSE]

    play(scenario)
