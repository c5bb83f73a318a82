"""Every kind by stock kubectl, the oldest and the newest: created, shown, described, explained,
deleted.
"""

import asyncio
import json
import re
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import uvloop

from lablib.kubectl import QUICK_GO
from support import ROOT
from support.apiserver.world import Running, running_apiserver
from support.clients.kubectl_session import NEWEST, OLDEST, program, with_builds
from support.clients.kubectl_transcript import Version
from support.clusters.lab import call
from support.objects.every_kind import row_of, samples
from support.pki.certificates import TestPki

EXPECTED = ROOT / "tests/support/objects/api_resources.txt"
EXPLAINED_AT_ONCE = 2
BY_DEAD_VERSIONS = {
    (1, 20): {"CronJob", "PodDisruptionBudget", "EndpointSlice"},
}
"""What a build describes by a beta version that upstream 1.36 does not serve either."""
_SPACES = re.compile(r" +")
Run = Callable[..., Awaitable[str]]


def runner(kubectl: Path, running: Running, home: Path) -> Run:
    """Return a function that runs kubectl and returns what it printed; it must succeed."""
    admin = running.admin
    flags = (
        f"--server={running.url}",
        f"--certificate-authority={admin.ca}",
        f"--client-certificate={admin.cert}",
        f"--client-key={admin.key}",
        f"--cache-dir={home / 'cache'}",
    )

    async def run(*arguments: str) -> str:
        # In a thread, because uvloop would fork this whole process for each call.
        environment = {"HOME": str(home), "KUBECONFIG": "", **QUICK_GO}
        done = await asyncio.to_thread(call, [kubectl, *flags, *arguments], env=environment)
        assert done.returncode == 0, (arguments, done.stdout, done.stderr)
        return done.stdout

    return run


def expected_resources() -> list[list[str]]:
    return [_SPACES.split(line.strip()) for line in EXPECTED.read_text().splitlines()]


def write(path: Path, objects: list[dict[str, Any]]) -> str:
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
    return str(path)


async def story(run: Run, build: Version, objects: list[dict[str, Any]], home: Path) -> None:
    everything = write(home / "everything.json", objects)
    known = [each for each in objects if each["kind"] not in BY_DEAD_VERSIONS.get(build, set())]
    listed = (await run("api-resources", "--no-headers")).splitlines()
    assert [_SPACES.split(line.strip()) for line in listed] == expected_resources()

    assert (await run("create", "-f", everything)).count(" created") == len(objects)
    wide = await run("get", "-f", everything, "-o", "wide")
    for sample in objects:
        assert sample["metadata"]["name"] in wide
    shown = await run("get", "-f", everything, "-o", "yaml")
    for sample in objects:
        assert f"kind: {sample['kind']}\n" in shown
    described = await run("describe", "-f", write(home / "known.json", known))
    assert len(re.findall(r"^Name: ", described, re.MULTILINE)) >= len(known)
    assert "Healthy" in await run("get", "componentstatuses")
    await run("get", "all,horizontalpodautoscalers.v1.autoscaling,events.v1.events.k8s.io")

    limit = asyncio.Semaphore(EXPLAINED_AT_ONCE)

    async def explain(sample: dict[str, Any]) -> None:
        kind = row_of(sample).kind
        async with limit:
            text = await run("explain", kind.plural, f"--api-version={kind.api_version}")
        assert re.search(rf"KIND: +{kind.kind}\n", text), text
        assert "FIELDS:" in text

    async with asyncio.TaskGroup() as tasks:
        for sample in objects:
            tasks.create_task(explain(sample))
    deleted = await run("delete", "-f", everything, "--wait=false")
    assert deleted.count(" deleted") == len(objects)


@with_builds(NEWEST, release=[OLDEST])
@pytest.mark.release
def test_kubectl_creates_describes_explains_and_deletes_every_kind(
    build: Version, tmp_path: Path
) -> None:
    kubectl = program(build)

    async def main() -> None:
        async with asyncio.timeout(600), running_apiserver(TestPki(tmp_path)) as running:
            run = runner(kubectl, running, tmp_path)
            await run("create", "namespace", "default")
            await story(run, build, samples(), tmp_path)

    uvloop.run(main())
