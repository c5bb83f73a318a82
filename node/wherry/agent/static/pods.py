"""Runs a pod for each file of a directory.

A file that cannot be read leaves its pod as it is, so a typing error or an editor that saves in
several steps stops nothing. A changed pod starts when its predecessor has ended.
"""

import asyncio
import contextlib
import logging
import os
from pathlib import Path
from typing import Final

from wherry.agent.agent import Agent
from wherry.agent.static.mirror import MirrorPods
from wherry.agent.views import Pod
from wherry.api.errors import ConfigError

log = logging.getLogger(__name__)
POLL_S: Final = 2.0
MOST_BYTES: Final = 1 << 20
FILE_ANNOTATION: Final = "wherry.io/config.file"
_SUFFIXES: Final = (".yaml", ".yml", ".json", ".manifest")


class StaticPods:
    """See the module."""

    def __init__(self, directory: Path, agent: Agent, mirrors: MirrorPods) -> None:
        self._directory = directory
        self._agent = agent
        self._mirrors = mirrors
        self._read: dict[str, tuple[bytes, Pod | str]] = {}  # by file: content, and pod or error
        self._told: set[str] = set()

    async def run(self) -> None:
        """Follow the directory until cancelled."""
        await self._agent.started.wait()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._mirrors.run())
            while True:
                try:
                    problems = self._reconcile()
                except OSError as error:
                    problems = {f"static pods stay as they are: {error}"}
                for problem in sorted(problems - self._told):
                    log.warning("%s", problem)
                    self._agent.node_event("Warning", "InvalidStaticPod", problem)
                self._told = problems
                await asyncio.sleep(POLL_S)

    def _reconcile(self) -> set[str]:
        """Start and stop pods; return what is wrong with files."""
        actual = {
            p.metadata.annotations[FILE_ANNOTATION]: p for p in self._agent.pods() if p.static
        }
        desired: dict[str, Pod] = {}
        problems = set()
        self._read = {name: self._parse(name) for name in self._files()}
        for name, (_, found) in self._read.items():
            if isinstance(found, str):
                problems.add(f"{self._directory / name}: {found}")
            pod = actual.get(name) if isinstance(found, str) else found
            if pod is not None and desired.setdefault(pod.metadata.key, pod) is not pod:
                problems.add(f"{self._directory / name}: another file has pod {pod.metadata.key}")
        missing = {pod.metadata.uid: pod for pod in desired.values()}
        for pod in actual.values():
            if missing.pop(pod.metadata.uid, None) is None:
                self._agent.pod_changed(pod, None)
                self._mirrors.wake()
        for pod in missing.values():
            before = self._agent.find(pod.metadata.namespace, pod.metadata.name)
            if before is None or before.pod is not None:
                self._agent.pod_changed(None, pod)
                self._mirrors.wake()
        return problems

    def _files(self) -> list[str]:
        with contextlib.suppress(FileNotFoundError), os.scandir(self._directory) as entries:
            names = [entry.name for entry in entries if entry.is_file()]
            return sorted(
                n for n in names if n.endswith(_SUFFIXES) and n[0] != "." and n.isprintable()
            )
        return []

    def _parse(self, name: str) -> tuple[bytes, Pod | str]:
        # Validation costs memory that a node without static pods can save.
        from wherry.agent.static.manifest import static_pod

        with (self._directory / name).open("rb") as file:
            data = file.read(MOST_BYTES + 1)
        if len(data) > MOST_BYTES:
            return data, f"longer than {MOST_BYTES} bytes"
        if name in self._read and self._read[name][0] == data:
            return self._read[name]
        try:
            return data, static_pod(data, self._agent.name, {FILE_ANNOTATION: name})
        except ConfigError as error:
            return data, str(error)
