"""Health and metrics of one process: `/healthz /livez /readyz /problems /metrics` on loopback.

Plain HTTP, and therefore bound to 127.0.0.1 only. A check is a function that returns None
when all is well and a sentence when not.

Readiness decides whether the process gets work. A *problem* is what an administrator has to mend,
whether the process is ready or not. `wherry up` prints it and `wherry status` lists it, and
`problem_collector.py` takes it to the cluster: to `wherry why`, the dashboard, alerts and a metric.

The few lines of HTTP here replace `wherry.http` on purpose. That server wakes every second and runs
a full garbage collection after some 500 connections, which probes would cause in every process.
"""

import asyncio
import json
import logging
import socket
from collections.abc import Awaitable, Callable
from functools import cache
from pathlib import Path
from typing import Final

from wherry.system.metrics_page import render_metrics

log = logging.getLogger(__name__)
Check = Callable[[], str | None]
_LOOPBACK = "127.0.0.1"
_START: Final = "start"
_HEAD_LIMIT = 8192
_READ_S = 5.0
PROBE_S: Final = 1.0
METRICS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
_FROM: Final = ("127.0.0.2", 0)
"""The source address of probes. From 127.0.0.1 a probe could be given the very port that it
asks, and connect to itself."""


class Health:
    """The readiness checks and problem reports behind a process's health endpoints.

    The process counts as live as long as its event loop answers. It is not ready before it has
    added a check: the endpoints already answer while it reads its data, which may still fail.
    """

    def __init__(self) -> None:
        self._checks: dict[str, Check] = {_START: lambda: "it is starting"}
        self._problems: dict[str, Check] = {}
        self.pages: dict[str, Callable[[], tuple[int, str, bytes]]] = {}
        """Further paths, or other answers for the usual ones; as `answer` returns them."""
        self.before_scrape: Callable[[], Awaitable[None]] | None = None
        """Is awaited before `/metrics` is rendered."""

    def add_check(self, name: str, check: Check) -> None:
        """Make readiness depend on `check`."""
        self._checks.pop(_START, None)
        self._checks[name] = check

    def mark_started(self) -> None:
        """Make a process ready that has nothing to check."""
        self._checks.pop(_START, None)

    def add_problem(self, name: str, check: Check) -> None:
        """Report the sentence of `check`, which names a cause and its remedy, at `/problems`.

        The problem counts as breaking something, unless `name` ends in `-at-risk` or the table in
        `api/objects/problems.py` says otherwise.
        """
        self._problems[name] = check

    def problems(self) -> dict[str, str]:
        """Return the message of each problem that stands now, by name."""
        return {name: why for name, check in self._problems.items() if (why := check())}

    def failures(self) -> dict[str, str]:
        """Return the message of each failed check, by name."""
        return {name: why for name, check in self._checks.items() if (why := check())}

    def readyz_report(self) -> str:
        """Return the text of `/readyz?verbose`."""
        failed = self.failures()
        lines = [
            f"[-]{name} failed: {failed[name]}" if name in failed else f"[+]{name} ok"
            for name in self._checks
        ]
        return "\n".join([*lines, "readyz check failed" if failed else "readyz check passed", ""])

    def response_for_path(self, target: str) -> tuple[int, str, bytes]:
        """Return (status, content type, body) for a path."""
        path = target.partition("?")[0]
        if path in self.pages:
            return self.pages[path]()
        if path == "/metrics":
            return 200, METRICS_TYPE, render_metrics()
        if path in ("/healthz", "/livez"):
            return 200, "text/plain", b"ok"
        if path == "/problems":
            return 200, "application/json", json.dumps(self.problems()).encode()
        if path == "/readyz":
            code = 503 if self.failures() else 200
            verbose = "verbose" in target or code != 200
            return code, "text/plain", self.readyz_report().encode() if verbose else b"ok"
        return 404, "text/plain", b"404 page not found\n"

    async def serve(self, port: int) -> asyncio.Server:
        """Serve the health endpoints on 127.0.0.1:`port`; the caller closes the server."""
        return await asyncio.start_server(
            self._handle_connection, _LOOPBACK, port, limit=_HEAD_LIMIT
        )

    async def serve_socket(self, path: Path) -> asyncio.Server:
        """Serve the health endpoints on a Unix socket; the caller closes the server."""
        return await asyncio.start_unix_server(self._handle_connection, path, limit=_HEAD_LIMIT)

    async def _handle_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            async with asyncio.timeout(_READ_S):
                head = await reader.readuntil(b"\r\n\r\n")
            parts = head.split(b"\r\n", 1)[0].decode("latin-1").split(" ")
            target = parts[1] if len(parts) > 1 else ""
            if target.startswith("/metrics"):  # a second, with hundreds of custom kinds
                if self.before_scrape is not None:
                    await self.before_scrape()
                code, kind, body = await asyncio.to_thread(self.response_for_path, target)
            else:
                code, kind, body = self.response_for_path(target)
            reason = {200: "OK", 404: "Not Found", 503: "Service Unavailable"}[code]
            writer.write(
                f"HTTP/1.1 {code} {reason}\r\nContent-Type: {kind}\r\n"
                f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n".encode()
                + body
            )
            async with asyncio.timeout(_READ_S):
                await writer.drain()
        except (OSError, TimeoutError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            log.debug("health connection dropped")
        finally:
            writer.close()


async def probe_not_ready_reason(port: int) -> str | None:
    """Return None if `/readyz` on a loopback port answers 200, and else why not."""
    answer = await fetch(port, "/readyz")
    if answer is None:
        return "it does not answer yet"
    ok, body = answer
    return None if ok else failed_checks(body)


async def fetch_problems(port: int) -> dict[str, str] | None:
    """Return the problems of the process on a loopback port, by name; None if it gives no list."""
    ok, body = await fetch(port, "/problems") or (False, "")
    try:
        found = json.loads(body) if ok else None
    except ValueError:  # cut short, or another program has the port
        return None
    return found if isinstance(found, dict) else None


@cache
def _probe_source_address() -> tuple[str, int] | None:
    """Return the probes' source address 127.0.0.2; None if it cannot be bound, as on macOS."""
    with socket.socket() as attempt:
        try:
            attempt.bind(_FROM)
        except OSError:
            return None
    return _FROM


async def fetch(
    where: int | Path, path: str, timeout_s: float | None = None
) -> tuple[bool, str] | None:
    """GET a path on a loopback port or a Unix socket, by default within `PROBE_S`.

    Return whether the status was 200, and the body. Return None if there is no answer.
    """
    try:
        async with asyncio.timeout(timeout_s or PROBE_S):
            if isinstance(where, Path):
                reader, writer = await asyncio.open_unix_connection(where)
            else:
                reader, writer = await asyncio.open_connection(
                    _LOOPBACK, where, local_addr=_probe_source_address()
                )
            try:
                writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
                await writer.drain()
                answer = await reader.read()
            finally:
                writer.close()
    except (OSError, TimeoutError):
        return None
    head, _, body = answer.partition(b"\r\n\r\n")
    return b" 200 " in head.partition(b"\r\n")[0], body.decode(errors="replace")


def failed_checks(answer: str) -> str:
    """Return the failed checks in an answer of `/readyz?verbose`, as NAME: WHY."""
    failed = [line.removeprefix("[-]") for line in answer.splitlines() if line.startswith("[-]")]
    return "; ".join(line.replace(" failed: ", ": ", 1) for line in failed) or "it is not ready"
