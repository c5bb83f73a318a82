"""What happens around the making of a sandbox: volumes before or beside it, namespaces it
leaves.
"""

import asyncio
import subprocess
from pathlib import Path

import pytest

from support.agent.containerd_world import Play, World, waiting
from support.objects.agent import phase
from support.waiting import eventually
from wherry.agent.runtime.cri import leaked_netns_cleanup
from wherry.agent.storage.mounts import LinuxMounter
from wherry.api.kinds import CONFIG_MAP


@pytest.mark.parametrize(("volume", "sandboxes"), [("kube-api-access-abcde", 1), ("own", 0)])
def test_no_container_starts_without_its_volume(play: Play, volume: str, sandboxes: int) -> None:
    async def story(w: World) -> None:
        sources = [{"serviceAccountToken": {"path": "token"}}, {"configMap": {"name": "ca"}}]
        name = await w.run(
            "cat /v/token /v/ca.crt; sleep 999",
            volumes=[{"name": volume, "projected": {"sources": sources}}],
            container={"volumeMounts": [{"name": volume, "mountPath": "/v"}]},
        )
        await eventually(lambda: "FailedMount" in w.reasons(name))
        await w.until(name, lambda pod: waiting(pod) == "ContainerCreating")
        made = await w.agent.agent.runtime.pod_status(
            w.agent.agent.find_worker("default", name).ref
        )
        assert (len(made.sandboxes), made.containers) == (sandboxes, ())
        await w.put(CONFIG_MAP, "ca", data={"ca.crt": " authority\n"})
        await w.until(name, lambda pod: phase(pod) == "Running")
        assert await w.says(name, lambda log: "\n" in log) == "token-of-default authority\n"

    play(story)


def test_only_orphaned_network_namespaces_are_removed(play: Play, monkeypatch) -> None:
    async def story(w: World) -> None:
        await w.until(await w.run(), lambda pod: phase(pod) == "Running")
        runtime = w.agent.agent.runtime
        directory = Path((await runtime.configuration()).netns_directory)
        assert directory.is_relative_to(w.host.directory)

        def there() -> set[Path]:
            return set(directory.iterdir())

        of_pods = there()
        forgotten = directory / "cni-forgotten"
        forgotten.touch()
        await asyncio.to_thread(subprocess.check_call, ["unshare", f"--net={forgotten}", "true"])
        assert leaked_netns_cleanup._unused_namespaces(there()) == {forgotten}
        # From here on as if the pause process had died: the sandbox alone keeps its namespace.
        monkeypatch.setattr(leaked_netns_cleanup, "_unused_namespaces", lambda _: there())
        sweeper = leaked_netns_cleanup.LeakedNetnsCleaner(runtime, LinuxMounter().unmount)
        await sweeper.sweep()
        runtime.sandboxes_starting += 1
        await sweeper.sweep()
        runtime.sandboxes_starting -= 1
        assert forgotten in there()
        await sweeper.sweep()
        assert there() == of_pods != set()

    play(story)
