"""When the agent's `/readyz` says that it is ready; `wherry install` and `wherry up` wait for
it.
"""

from support.agent.containerd_world import Play, World
from support.waiting import eventually
from wherry.api.errors import UnavailableError
from wherry.api.kinds import NODE


def test_the_agent_is_ready_only_once_its_node_exists(play: Play, monkeypatch) -> None:
    async def scenario(world: World) -> None:
        create = world.api.create

        async def refusing(kind, *arguments, **options):
            if kind == NODE:
                raise UnavailableError("no API server answers")
            return await create(kind, *arguments, **options)

        async def restart() -> None:
            async def listed() -> bool:
                return "listed" not in (world.agent.not_ready_reason() or "")

            await world.kill()
            await world.start()
            await eventually(listed)

        async def ready() -> bool:
            return world.agent.not_ready_reason() is None

        await world.agent.agent.heartbeat.registered.wait()
        monkeypatch.setattr(world.api, "create", refusing)
        await restart()
        await eventually(ready, what="a known Node needs no write")
        await world.api.delete(NODE, "n1")
        await restart()
        assert world.agent.not_ready_reason() == "the Node is not registered yet"
        monkeypatch.undo()
        await eventually(ready)

    play(scenario)
