"""Serves `GET /logSearch/NAMESPACE`, the node's side of `wherry logs`.

`GET /logSearch` searches all namespaces.

The parameters and the answer are those of `wherry.api.log_search`. The API server has authorized
the user, and adds `namespaceCreated` and perhaps `currentSinceNanos`.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import replace
from typing import Final

import msgspec

from wherry.agent.logs.archive import LogArchive
from wherry.agent.logs.line_matching import Pattern, record_time_ns
from wherry.agent.logs.pod_metadata import PodLogMetadata, build_pod_filter, pod_log_metadata
from wherry.agent.logs.search import CurrentLogs, LogSearch
from wherry.agent.node.agent import Agent
from wherry.agent.runtime.interface import ContainerState
from wherry.agent.runtime.logs import LogOptions
from wherry.api.clock import Clock
from wherry.api.errors import BadRequestError
from wherry.api.log_search import CURRENT_SINCE, SECOND, Batch, LogLine, LogQuery, Selected
from wherry.api.times import parse_time
from wherry.http import StreamingResponse

POLL_S: Final = 0.5
HEARTBEAT_S: Final = 5.0
THREADS: Final = 2
"""How many threads all log searches share; volumes and checkpoints need the others of the pool."""
_Batches = AsyncGenerator[Batch, None]


class LogSearchHandler:
    """Serves the `/logSearch` requests of one process; `archive` is None for hollow nodes."""

    def __init__(self, archive: LogArchive | None, clock: Clock) -> None:
        self._archive = archive
        self._clock = clock
        self._threads = asyncio.Semaphore(THREADS)

    def stream_results(
        self, agent: Agent, namespace: str, text: Callable[[str], str]
    ) -> StreamingResponse:
        """Stream the result of a log search; `text(name)` returns a query parameter.

        Raises:
            BadRequestError: a parameter is invalid.
        """
        query = LogQuery.parse(text)
        try:
            selected = build_pod_filter(namespace, parse_time(text("namespaceCreated")), query)
        except ValueError as error:
            raise BadRequestError(f"invalid namespaceCreated: {error}") from error
        try:
            since_ns = int(text(CURRENT_SINCE) or query.since_ns)
        except ValueError as error:
            raise BadRequestError(f"invalid {CURRENT_SINCE}: {error}") from error
        if self._archive is None:
            query = replace(query, since_ns=since_ns)  # a hollow node keeps only current logs
            batches = self._hollow_batches(agent, selected, query, Pattern(query.pattern))
        else:
            current = CurrentLogs(since_ns, frozenset(pod.metadata.uid for pod in agent.pods()))
            batches = self._batches_from_thread(
                LogSearch(
                    self._archive, agent.name, namespace, selected, query, self._clock, current
                )
            )
        return StreamingResponse(self._encode(batches, follow=query.follow))

    async def _encode(self, batches: _Batches, *, follow: bool) -> AsyncGenerator[bytes, None]:
        due = 0.0
        caught_up = False
        async with aclosing(batches):
            async for batch in batches:
                now = self._clock.monotonic()
                if batch.lines or batch.problems or not caught_up or now >= due:
                    yield msgspec.json.encode(batch) + b"\n"
                    due = now + HEARTBEAT_S
                if batch.complete:
                    if not follow:
                        return
                    caught_up = True
                    await asyncio.sleep(POLL_S)

    async def _batches_from_thread(self, search: LogSearch) -> _Batches:
        try:
            while True:
                async with self._threads:
                    batch = await asyncio.to_thread(search.next_batch)
                yield batch
        finally:
            await asyncio.to_thread(search.close)

    async def _hollow_batches(
        self,
        agent: Agent,
        selected: Callable[[PodLogMetadata], bool],
        query: LogQuery,
        text: Pattern,
    ) -> _Batches:
        """Yield search batches from the simulated logs of hollow containers, one batch per pass."""
        seen: set[str] = set()
        options = LogOptions(timestamps=True)
        while True:
            now = self._clock.now()
            lines = []
            workers = [
                w for w in agent.workers() if w.pod and selected(pod_log_metadata(w.pod, now))
            ]
            containers = frozenset(r.name for w in workers for r in w.runtime.containers)
            started = {
                record.id: (worker.ref, record)
                for worker in workers
                for record in worker.runtime.containers
                if record.state is not ContainerState.CREATED
                and query.container in ("", record.name)
            }
            for pod, record in (each for key, each in started.items() if key not in seen):
                async for piece in agent.host.read_log(pod, record, options, _not_running):
                    at = record_time_ns(piece)
                    line = piece.rstrip(b"\n").partition(b" ")[2]
                    if query.since_ns <= at < (query.until_ns or at + 1) and text.matches(line):
                        source = (agent.name, pod.name, pod.uid, record.name, record.attempt)
                        lines.append(LogLine(at, *source, "stdout", line.decode(), pod.namespace))
            seen = set(started)
            lines.sort(key=lambda line: line.time_ns)
            yield Batch(
                lines, int(now * SECOND), complete=True, selected=Selected(len(workers), containers)
            )


async def _not_running() -> bool:
    return False
