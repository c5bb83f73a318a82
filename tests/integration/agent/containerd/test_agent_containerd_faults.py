"""An agent, a containerd and all masters that die, and pods that live through it."""

import asyncio
import os
import signal
from pathlib import Path

import pytest

from support.agent.containerd_host import ContainerdHost
from support.agent.containerd_world import FOREVER, Play, World, container
from support.objects.agent import phase, ready
from support.programs import containerd_version
from support.waiting import eventually
from wherry.agent.runtime.cri.client import CriRuntime
from wherry.api.errors import UnavailableError
from wherry.api.kinds import CONFIG_MAP, POD, SERVICE
from wherry.client.api import EventType

UNTIL_TOLD = "until [ -e /v/go ]; do sleep 0.1; done"


def test_a_killed_agent_readopts_everything(play: Play) -> None:
    async def scenario(world: World) -> None:
        stays = await world.run()
        ends = await world.run(f"{UNTIL_TOLD}; touch /v/ended", shares=True, restartPolicy="Never")
        goes = await world.run()
        for name in (stays, ends, goes):
            await world.until(name, lambda p: phase(p) == "Running")
        before = await world.until(stays, ready)
        await world.kill()
        await world.api.delete(POD, goes, "default", grace_s=0)
        (world.shared / "go").touch()
        await eventually((world.shared / "ended").exists)
        await world.start()
        await world.until(ends, lambda p: phase(p) == "Succeeded")
        after = await world.pod(stays)
        assert container(after)["containerID"] == container(before)["containerID"]
        assert container(after)["restartCount"] == 0
        assert ready(after)
        agent = world.agent.agent

        def logs() -> list[Path]:
            return list((world.host.directory / "logs").glob(f"default_{goes}_*"))

        await eventually(lambda: not (agent.find_worker("default", goes) or logs()))

    play(scenario)


def test_pod_restored_during_its_removal_starts_again(play: Play) -> None:
    async def scenario(world: World) -> None:
        name = await world.run()
        saved = await world.until(name, ready)
        old = container(saved)["containerID"]
        await world.api.delete(POD, name, "default", grace_s=0)
        await world.api._store(POD, EventType.ADDED, saved)  # with its uid, as a restore does
        await world.until(name, lambda p: ready(p) and container(p)["containerID"] != old)

    play(scenario)


def test_restarted_agent_restarts_crashed_containers_without_any_master(play: Play) -> None:
    async def scenario(world: World) -> None:
        await world.put(CONFIG_MAP, "needed", data={"k": "kept"})
        ref = {"configMapKeyRef": {"name": "needed", "key": "k"}}
        name = await world.run(
            f"echo $X; {UNTIL_TOLD}; rm /v/go; exit 1",
            shares=True,
            container={"env": [{"name": "X", "valueFrom": ref}]},
        )
        await world.until(name, ready)
        await world.kill()
        world.api.dead = True
        await world.start()
        (world.shared / "go").touch()
        agent = world.agent.agent

        def attempt() -> int:
            worker = agent.find_worker("default", name)
            running = [] if worker is None else worker.runtime.containers
            return max((c.attempt for c in running if c.started_at), default=-1)

        await eventually(lambda: attempt() >= 1)
        await world.says(name, lambda log: log == "kept\n")
        world.api.dead = False
        await world.until(name, lambda p: container(p).get("restartCount", 0) >= 1)

    play(scenario)


async def test_hung_containerd_counts_as_unavailable_not_as_a_refusal(
    containerd: ContainerdHost,
) -> None:
    async def waits_for_its_deadline(client: CriRuntime) -> None:
        with pytest.raises(UnavailableError, match="does not answer: Deadline Exceeded"):
            await client.version()

    # `late` connects while containerd hangs, as the installer's trial may on a slow machine.
    async with CriRuntime(containerd.endpoint) as runtime, CriRuntime(containerd.endpoint) as late:
        await runtime.version()
        os.kill(containerd.pid, signal.SIGSTOP)
        try:
            await asyncio.to_thread(os.waitid, os.P_PID, containerd.pid, os.WSTOPPED)
            await asyncio.gather(waits_for_its_deadline(runtime), waits_for_its_deadline(late))
        finally:
            os.kill(containerd.pid, signal.SIGCONT)
        await runtime.version()
        await late.version()


async def reboot(world: World) -> None:
    await world.kill()
    await asyncio.to_thread(world.host.reboot)
    await asyncio.to_thread(world.host.start)
    await world.start()


def test_pods_run_again_after_a_reboot(play: Play) -> None:
    async def scenario(world: World) -> None:
        name = await world.run()
        crashed = await world.run(f"{UNTIL_TOLD}; rm /v/go; exit 1", shares=True)
        once = await world.run(restartPolicy="Never")
        await world.until(name, ready)
        await world.until(once, ready)
        await world.until(crashed, ready)
        (world.shared / "go").touch()
        await world.until(crashed, lambda p: container(p).get("restartCount") == 1 and ready(p))
        await reboot(world)
        after = await world.until(name, lambda p: ready(p) and container(p)["restartCount"] == 1)
        assert container(after)["lastState"]["terminated"]["reason"] == "Unknown"
        again = await world.until(crashed, lambda p: ready(p) and container(p)["restartCount"] == 2)
        assert "BackOff" not in world.reasons(crashed), "a reboot is no crash"
        ended = await world.until(once, lambda p: phase(p) == "Failed")
        assert container(ended)["state"]["terminated"]["exitCode"] == 255
        running = {after["status"]["podIP"], again["status"]["podIP"]}
        addresses = world.host.directory / "cni-state" / "agenttest"
        await eventually(lambda: {p.name for p in addresses.glob("10.*")} == running)

    play(scenario)


def test_pods_run_again_after_a_reboot_while_every_master_is_dead(play: Play) -> None:
    async def scenario(world: World) -> None:
        await world.put(CONFIG_MAP, "needed", data={"k": "kept"})
        await world.put(SERVICE, "web", spec={"clusterIP": "10.96.0.5", "ports": [{"port": 80}]})
        ref = {"configMapKeyRef": {"name": "needed", "key": "k"}}
        token = {"serviceAccountToken": {"path": "token", "expirationSeconds": 3600}}
        sources = [{"configMap": {"name": "needed"}}, token]
        name = await world.run(
            f"echo $X $WEB_SERVICE_HOST $(cat /t/k); until [ -s /t/token ]; do sleep 0.1; done; "
            f"echo and a token; {FOREVER}",
            container={
                "env": [{"name": "X", "valueFrom": ref}],
                "volumeMounts": [{"name": "t", "mountPath": "/t"}],
            },
            volumes=[{"name": "t", "projected": {"sources": sources}}],
        )
        await world.until(name, ready)
        known = world.host.directory / "agent" / "checkpoints" / "services.json"
        await world.says(name, lambda log: log == "kept 10.96.0.5 kept\nand a token\n")
        await eventually(lambda: known.exists() and b"10.96.0.5" in known.read_bytes())
        world.api.dead = True
        await reboot(world)
        agent = world.agent.agent

        def runs() -> bool:
            worker = agent.find_worker("default", name)
            containers = worker.runtime.containers if worker is not None else ()
            return any(c.attempt == 1 and c.started_at for c in containers)

        await eventually(runs)
        await world.says(name, lambda log: log == "kept 10.96.0.5 kept\n")
        world.api.dead = False
        await world.says(name, lambda log: log.endswith("and a token\n"))
        await world.until(name, lambda p: ready(p) and container(p)["restartCount"] == 1)

    play(scenario)


def test_pods_keep_running_across_a_containerd_restart(play: Play) -> None:
    async def scenario(world: World) -> None:
        stays = await world.run()
        ends = await world.run(
            f"{UNTIL_TOLD}; touch /v/ended; exit 5", shares=True, restartPolicy="Never"
        )
        before = await world.until(stays, ready)
        await world.until(ends, lambda p: phase(p) == "Running")
        world.host.kill()
        (world.shared / "go").touch()
        await eventually((world.shared / "ended").exists)
        world.host.start()
        pod = await world.until(ends, lambda p: phase(p) == "Failed")
        # Since 1.7, a starting containerd deletes a shim without processes, and with it the code.
        codes = (5,) if containerd_version().startswith("1.6") else (5, 255)
        assert container(pod)["state"]["terminated"]["exitCode"] in codes
        after = await world.pod(stays)
        assert container(after)["containerID"] == container(before)["containerID"]
        late = await world.run()
        await world.until(late, ready)

    play(scenario)
