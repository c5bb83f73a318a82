"""A pod's first container waits for the proxy's word that its NetworkPolicies are enforced."""

import asyncio

import pytest

from support.agent.containerd_world import Play, World, container, settled, waiting
from wherry.agent.plugins import policy_gate
from wherry.host.policy_request import CHECKPOINT, ENFORCED, PolicyRequest
from wherry.proxy.policy.server import serve

pytestmark = [pytest.mark.containerd, pytest.mark.integration, pytest.mark.netns]


def test_a_new_pod_waits_for_the_proxy(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(policy_gate, "CONNECT_S", 0.3)

    async def story(w: World) -> None:
        directory, agent = w.host.directory / "proxy", w.agent.agent
        agent.plugins.append(policy_gate.PolicyGate(directory, "n1", agent.pods))
        asked: list[PolicyRequest] = []

        async def enforce(request: PolicyRequest) -> str:
            asked.append(request)
            return ENFORCED

        name = await w.run()
        await settled(lambda: any("wherry proxy does not answer" in m for m in w.messages()))
        held = await w.until(name, lambda pod: "podIP" in pod.get("status", {}))
        assert waiting(held) == "ContainerCreating"
        assert "Created" not in w.reasons(name)
        async with asyncio.TaskGroup() as tasks:
            proxy = tasks.create_task(serve(directory, enforce))
            await w.until(name, lambda pod: "running" in container(pod)["state"])
            proxy.cancel()
        told = asked[0].pod
        assert (told.labels, told.addresses) == ({"app": name}, (held["status"]["podIP"],))

        (directory / CHECKPOINT).touch()  # the dead proxy knew of no policy
        await w.until(await w.run(), lambda pod: "running" in container(pod)["state"])

    play(story)
