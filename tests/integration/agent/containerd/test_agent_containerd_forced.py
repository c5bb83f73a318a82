"""What a pod has on its node belongs to its sandbox until that has ended, not to the API's object.

The fake API removes a pod without shortening its grace period, as an agent sees it that was dead
during a forced deletion. So the old pod runs until the test lets it end.
`test_agent_containerd_policy.py` has the same for NetworkPolicies.
"""

import orjson

from support.agent.containerd_host import BUSYBOX
from support.agent.containerd_world import FOREVER, container
from support.agent.device_plugin import RESOURCE, serving
from support.agent.storage_world import run
from support.objects.agent import phase
from support.waiting import eventually
from wherry.api import mesh
from wherry.api.kinds import POD

STUBBORN = "trap '' TERM; until [ -e /v/end ]; do sleep 0.2; done"


def runs(pod):
    return "running" in container(pod)["state"]


async def deleted_by_force(world, **spec):
    """Return a pod that runs on, under an agent that has never seen it in the API."""
    name = await world.run(STUBBORN, terminationGracePeriodSeconds=600, **spec)
    pod = await world.until(name, runs)
    await world.kill()
    await world.api.delete(POD, name, "default", grace_s=0)
    await world.start()
    return pod


async def successor_waits(world, why, **spec):
    """Start a pod; see that it runs only after the old one has ended."""
    name = await world.run(**spec)
    await eventually(
        lambda: any(why in text for text in world.messages()) or "Started" in world.reasons(name)
    )
    assert not runs(await world.pod(name))
    (world.shared / "end").touch()
    await world.until(name, runs)


def test_host_port_of_a_force_deleted_pod_is_held_until_its_sandbox_ends(play):
    ports = {"ports": [{"containerPort": 80, "hostPort": 8080}]}

    async def story(world):
        await deleted_by_force(world, shares=True, container=ports)
        await successor_waits(world, "a host port is still in use", container=ports)

    play(story)


def test_device_of_a_force_deleted_pod_is_held_until_its_sandbox_ends(play):
    limits = {"resources": {"limits": {RESOURCE: "1"}}}

    async def story(world):
        directory = world.agent.storage.kubelet_dir / "device-plugins"

        def offered():
            return world.agent.resources.resource_status().allocatable.get(RESOURCE) == 1

        async with serving(directory, "a"):
            await eventually(offered)
            await deleted_by_force(world, shares=True, container=limits)
        async with serving(directory, "a"):
            await eventually(offered)
            await successor_waits(world, "number of devices unavailable", container=limits)

    play(story)


def test_force_deleted_pod_keeps_ip_volume_and_mesh_rules_while_it_runs(play):
    async def story(world):
        sidecar = {"name": mesh.SIDECAR, "image": BUSYBOX, "command": ["sh", "-c", FOREVER]}
        volumes = {
            "v": {"hostPath": {"path": str(world.shared)}},
            mesh.IDENTITY_VOLUME: {"emptyDir": {"medium": "Memory"}},
        }
        old = await deleted_by_force(
            world,
            initContainers=[sidecar | {"restartPolicy": "Always"}],
            volumes=[{"name": name, **source} for name, source in volumes.items()],
            container={"volumeMounts": [{"name": v, "mountPath": f"/{v}"} for v in volumes]},
        )
        await world.until(await world.run(), runs)
        await world.agent._orphans.sweep()

        uid = old["metadata"]["uid"]
        root = world.host.directory
        held = [
            root / "cni-state/agenttest" / old["status"]["podIP"],
            root / "agent/mesh" / uid / mesh.SOCKET_FILE,
            root / "agent/pods" / uid / "volumes/kubernetes.io~empty-dir" / mesh.IDENTITY_VOLUME,
        ]
        assert [path for path in held if path.exists()] == held
        runtime = world.agent.agent.runtime
        [sandbox] = [p.sandbox for p in await runtime.list_pods() if p.pod.uid == uid]
        namespace = await runtime.network_namespace(sandbox.id)
        assert "REDIRECT" in run("nsenter", f"--net={namespace}", "iptables-save", "-t", "nat")

        (world.shared / "end").touch()
        await eventually(lambda: not any(path.exists() for path in held))

    play(story)


def test_runningpods_lists_runtime_pods_and_metric_counts_terminations(play):
    async def story(world):
        ended = await world.run("exit 77", restartPolicy="Never")
        await world.until(ended, lambda pod: phase(pod) == "Failed")
        old = await deleted_by_force(world, shares=True)

        status, text = await world.ask("/runningpods")
        (world.shared / "end").touch()
        assert status == 200
        [listed] = orjson.loads(text)["items"]
        assert listed["metadata"]["uid"] == old["metadata"]["uid"]
        assert [each["name"] for each in listed["spec"]["containers"]] == ["c"]
        labels = 'container_type="container",exit_code="77",reason="Error"'
        metrics = (await world.ask("/metrics"))[1]
        assert f"kubelet_terminated_containers_total{{{labels}}} 1.0" in metrics

    play(story)
