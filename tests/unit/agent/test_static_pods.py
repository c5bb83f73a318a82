"""The directory of static pods: only the removal of its file stops a pod."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random

import pytest

from support.agent.hollow_bench import Bench, play
from wherry.agent.node.static.mirror import MirrorPods
from wherry.agent.node.static.pods import POLL_S, StaticPods
from wherry.agent.spec.views import Pod
from wherry.api.kinds import EVENT, POD
from wherry.client.informer import Informer

WEB = (
    "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: c, image: i}]}\n"
)
Look = Callable[[], Awaitable[tuple[list[Pod], str]]]


def follow(directory: Path, story: Callable[[Look], Awaitable[None]]) -> None:
    """Run a story that can look at the static pods and at the warnings about them."""

    async def scenario(bench: Bench) -> None:
        async def look() -> tuple[list[Pod], str]:
            await asyncio.sleep(5 * POLL_S)
            events = [e for e in bench.api.objects(EVENT) if e["reason"] == "InvalidStaticPod"]
            return list(bench.agent.pods()), "\n".join(e["message"] for e in events)

        never_synced = Informer(bench.api, POD, Pod, rng=Random(1))
        mirrors = MirrorPods(bench.api, never_synced, bench.agent, bench.fleet._statuses)
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(StaticPods(directory, bench.agent, mirrors).run())
            await story(look)
            running.cancel()

    play(scenario)


def break_link(file: Path) -> None:
    file.unlink()
    file.symlink_to("absent-disk/web.yaml")


@pytest.mark.parametrize(
    ("spoil", "said"),
    [
        (lambda file: file.write_text(""), "expected apiVersion"),
        (break_link, "a link to a missing one"),
        (lambda file: file.parent.rename(file.parent.with_name("away")), "stay as they are"),
    ],
    ids=["empty", "broken link", "missing directory"],
)
def test_a_pod_stays_until_its_file_is_removed(
    tmp_path: Path, spoil: Callable[[Path], object], said: str
) -> None:
    file = tmp_path / "pods" / "web.yaml"

    async def story(look: Look) -> None:
        assert await look() == ([], "")
        file.parent.mkdir()
        file.write_text(WEB)
        [before], _ = await look()
        spoil(file)
        pods, warnings = await look()
        assert [pod.metadata.uid for pod in pods] == [before.metadata.uid]
        assert said in warnings
        file.parent.mkdir(exist_ok=True)
        file.unlink(missing_ok=True)
        assert (await look())[0] == []

    follow(file.parent, story)


def test_json_with_surrogates_runs_and_a_repeated_key_is_named(tmp_path: Path) -> None:
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "web", "annotations": {"mood": "🚀"}},
        "spec": {"containers": [{"name": "c", "image": "i"}]},
    }
    text = json.dumps(pod, indent="\t").replace('"kind"', '"kind": "Pot",\n"kind"')
    (tmp_path / "web.json").write_text(text)

    async def story(look: Look) -> None:
        [running], warnings = await look()
        assert running.metadata.annotations["mood"] == "🚀"
        assert 'web.json: line 4: key "kind" already set in map, in line 3' in warnings

    follow(tmp_path, story)
