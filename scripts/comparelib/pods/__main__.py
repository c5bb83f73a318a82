"""Run the same generated pods on Wherry's agent and on a real kubelet, and compare what users see.

Statuses and Events are compared when a pod has come to rest, and again after its deletion. A pod
that differs runs a second time, because the kubelet races with itself; a difference of both runs
counts. The exit code is 1 if one is not in docs/differences.md. Needs root.
"""

import argparse
import asyncio
import json
import re
import secrets
import signal
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

from comparelib.known import Known
from comparelib.pods.generate import IMAGE, SETTINGS, Json, pod_spec
from comparelib.pods.outcome import differences, is_throttled, outcome
from lablib import bringup, state, teardown
from lablib.errors import LabError
from lablib.layout import Layout
from lablib.live import Live
from lablib.names import Runtime
from lablib.steps import Steps, consoles, explain
from wherry.api import kinds
from wherry.client.kubeconfig import load
from wherry.client.rest import RestApi

PATTERNS = Path(__file__).with_name("known.txt")
LAB = "compare"
NODES = ("node-2", "node-1")
"""The kubelet's and the agent's."""
QUIET_S = 16
"""A pod is at rest when its outcome has stayed for longer than the first back-off of 10 s."""
PATIENCE_S = 45
"""How long two pods at rest may differ before that is a difference."""
LONGEST_S = 240


class Nodes:
    """Runs a pod on both nodes, in a namespace of its own."""

    def __init__(self, api: RestApi, known: Known) -> None:
        self._api = api
        self._known = known
        self._namespace = f"compare-{secrets.token_hex(3)}"
        self.pods = Live(api, kinds.POD, self._namespace)
        self.events = Live(api, kinds.EVENT, self._namespace)

    async def prepare(self) -> None:
        """Make the namespace with its ConfigMap and Secret, and let both nodes pull the image."""
        await self._create(kinds.NAMESPACE, self._namespace, {})
        await self._create(kinds.CONFIG_MAP, SETTINGS, {"data": {"key": "value"}})
        await self._create(kinds.SECRET, SETTINGS, {"stringData": {"key": "value"}})
        container = {"name": "pull", "image": IMAGE, "command": ["true"]}
        for node in NODES:
            spec = {"nodeName": node, "restartPolicy": "Never", "containers": [container]}
            await self._create(kinds.POD, node, {"spec": spec})
        async with asyncio.timeout(LONGEST_S):
            await self.pods.until(lambda: all(self._phase(node) == "Succeeded" for node in NODES))

    async def close(self) -> None:
        """Delete the namespace."""
        await self._api.delete(kinds.NAMESPACE, self._namespace)

    async def run(self, name: str, spec: Json) -> list[str]:
        """Return the differences of one pod, at rest and after its deletion."""
        names = [f"{name}-{node}" for node in NODES]
        for each, node in zip(names, NODES, strict=True):
            # The finalizer keeps the last status in sight.
            body = {"spec": spec | {"nodeName": node}}
            await self._create(kinds.POD, each, body, finalizers=["example.test/compare"])
        await self.pods.until(lambda: self.pods.items.keys() >= set(names))
        at_rest = await self._compare(names, QUIET_S, _has_begun)
        for each in names:
            await self._api.delete(kinds.POD, each, self._namespace)
        deleted = await self._compare(names, 3, _has_ended, known=at_rest)
        for each in names:
            release = b'{"metadata":{"finalizers":null}}'
            await self._api.patch(kinds.POD, each, release, self._namespace)
        return [
            *(f"pod at rest: {line}" for line in at_rest),
            *(f"pod deleted: {line}" for line in deleted if line not in at_rest),
        ]

    async def _compare(
        self,
        names: list[str],
        quiet_s: int,
        is_due: Callable[[Any, list[Any]], bool],
        known: list[str] | None = None,
    ) -> list[str]:
        """Wait until both pods are due, at rest and alike, or until waiting is of no use."""
        stage = "pod at rest" if known is None else "pod deleted"
        before = None
        unchanged_s = 0
        found = []
        for _ in range(LONGEST_S):
            await asyncio.sleep(1)
            seen = [(self.pods.items[name], self._events_of(name)) for name in names]
            throttled = any(is_throttled(events) for _, events in seen)
            now = [outcome(*each, throttled=throttled) for each in seen]
            unchanged_s = unchanged_s + 1 if now == before and all(is_due(*e) for e in seen) else 0
            before = now
            found = differences(*now)
            new = [line for line in found if line not in (known or ())]
            alike = all(self._known.pattern_of(f"{stage}: {line}") for line in new)
            if unchanged_s >= (quiet_s if alike else min(3 * quiet_s, PATIENCE_S)):
                return found
        return [*found, f"no rest within {LONGEST_S} s"]

    def _events_of(self, name: str) -> list[Any]:
        return [e for e in self.events.items.values() if e["involvedObject"]["name"] == name]

    def _phase(self, name: str) -> str:
        return str(self.pods.items[name]["status"]["phase"]) if name in self.pods.items else ""

    async def _create(self, kind: kinds.Kind, name: str, body: Json, **metadata: object) -> None:
        whole = {"metadata": {"name": name, **metadata}, **body}
        namespace = "" if kind is kinds.NAMESPACE else self._namespace
        await self._api.create(kind, json.dumps(whole).encode(), namespace)


def _has_begun(pod: Any, events: list[Any]) -> bool:
    """Tell whether a pod is more than slow: it has run, or has a reason to be Pending."""
    inits = pod["status"].get("initContainerStatuses", ())
    return (
        pod["status"]["phase"] != "Pending"
        or any(event["type"] == "Warning" for event in events)
        or any("running" in each["state"] and each["name"].startswith("init") for each in inits)
    )


def _has_ended(pod: Any, _events: list[Any]) -> bool:
    """Tell whether the node has confirmed the deletion."""
    return bool(pod["metadata"].get("deletionGracePeriodSeconds") == 0)


async def compare(layout: Layout, options: argparse.Namespace) -> int:
    """Run the pods, print each new kind of difference, and return how many pods had one."""
    known = Known(PATTERNS.read_text())
    counts = Counter[str]()
    printed = set[str]()
    numbers = iter(range(options.start, options.start + options.pods))

    async def run(number: int, spec: Json, attempt: int) -> list[str]:
        found = await nodes.run(f"pod-{number}-{attempt}", spec)
        return [line for line in found if not known.count(line)]

    async def work() -> None:
        for number in numbers:
            spec = pod_spec(Random(f"{options.seed} {number}"))  # noqa: S311
            first = await run(number, spec, 1)
            second = await run(number, spec, 2) if first and options.again else first
            lasting = [line for line in first if line in second]
            counts["differ" if lasting else "raced" if first else "alike"] += 1
            if counts.total() % 50 == 0:
                print(f"{counts.total()} pods are done", file=sys.stderr, flush=True)
            new = [line for line in lasting or first if re.sub(r"\d", "", line) not in printed]
            printed.update(re.sub(r"\d", "", line) for line in new)
            if new or lasting:
                title = f"\npod {number}" + ("" if lasting else ", in its first run only")
                print(f"{title}: {json.dumps(spec)}", *new, sep="\n    ", flush=True)

    if main_task := asyncio.current_task():
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, main_task.cancel)
    async with RestApi(load(layout.kubeconfig)) as api, asyncio.TaskGroup() as tasks:
        nodes = Nodes(api, known)
        watches = [tasks.create_task(each.run()) for each in (nodes.pods, nodes.events)]
        await nodes.prepare()
        await asyncio.wait([tasks.create_task(work()) for _ in range(options.at_once)])
        await nodes.close()
        for watch in watches:
            watch.cancel()
    print("", *known.report(), sep="\n")
    print(
        f"\n{options.pods} pods: {counts['differ']} with new differences; "
        f"{counts['raced']} differed in their first run only"
    )
    return counts["differ"]


@contextmanager
def _lab(name: str | None) -> Iterator[Layout]:
    if name is not None:
        layout = state.running(name)
        if layout.kubelets != NODES[:1]:
            raise LabError(f"lab {name!r} was not started with --kubelet node-2")
        yield layout
        return
    layout = bringup.up(LAB, 1, 2, Runtime.CRI, Steps(consoles()[1]), kubelets=NODES[:1])
    try:
        yield layout
    finally:
        teardown.destroy(LAB)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/compare pods", description=__doc__)
    parser.add_argument("--pods", type=int, default=30, help="how many; default 30")
    parser.add_argument("--seed", type=int, default=0, help="the same seed gives the same pods")
    parser.add_argument("--start", type=int, default=0, help="the number of the first pod")
    parser.add_argument(
        "--at-once", type=int, choices=range(1, 101), default=20, metavar="N", help="default 20"
    )
    parser.add_argument("--once", dest="again", action="store_false", help="no second runs")
    parser.add_argument("--lab", help="a lab that is up, with --kubelet node-2; default: a new one")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))  # removes the lab
    try:
        with _lab(options.lab) as layout:
            return int(bool(asyncio.run(compare(layout, options))))
    except LabError as error:
        explain(error, consoles()[1], "compare")
        return 2
    except (asyncio.CancelledError, KeyboardInterrupt):
        print("interrupted", file=sys.stderr)
        return 130


if __name__ == "__main__":
    sys.exit(main())
