"""Runs HAProxy, and replaces it without dropping a connection.

    1  the controller holds the listening sockets, so connections wait while no process accepts them
    2  a new process starts with the new files and the same sockets
    3  once it runs, the old one gets SIGUSR1: it accepts no more, and ends with its last connection

If the new process does not start, the old one goes on. Halves of the table are then checked until
the entries are found that HAProxy refuses, such as a key that is too short, and these are left out.
"""

import asyncio
import logging
import re
import signal
import socket
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from wherry.addons.ingress.daemon import Daemon
from wherry.addons.ingress.render import CONFIG, Bound, Setup, render
from wherry.addons.ingress.table import STANDARD_PORTS, Entry, Port, Table
from wherry.api.errors import ConfigError, WherryError

log = logging.getLogger(__name__)
MOST_DRAINING: Final = 100
"""Each replaced process that still has connections takes memory; beyond these the oldest is ended."""
DRAIN_S: Final = 20.0
_PID_FILE: Final = "haproxy.pid"
_BACKLOG: Final = 4096
_ALERT: Final = re.compile(r"^\[ALERT\][^:]*: (?:config : )?(?:parsing \[.*?\] ?: )?(.*)", re.M)


class HaproxyError(WherryError):
    """HAProxy did not start, and no entry of the table is to blame; retried."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HaproxyConfig:
    """Where HAProxy listens; `moved` maps ports of the table to other ports of this host."""

    directory: Path
    addresses: Sequence[str]
    status_port: int
    default_pem: str
    moved: Mapping[int, int] = field(default_factory=dict)
    log_fd: int | None = None
    """Gets a line for each request; not 1, which a daemon closes."""
    program: str = "/usr/sbin/haproxy"


class Haproxy:
    """The current process, those that drain, and their sockets."""

    def __init__(self, config: HaproxyConfig) -> None:
        self._config = config
        self._files = config.directory / "haproxy"
        self._ports: dict[int, tuple[Bound, ExitStack]] = {}
        self._status: list[int] = []
        self._closing = ExitStack()
        self._processes: list[Daemon] = []
        self._current: Daemon | None = None
        self._table: Table = ()
        self._refused: dict[Entry, str] = {}

    @property
    def running(self) -> bool:
        """Tell whether a process accepts connections."""
        return self._current is not None and self._current.alive()

    async def serve(self, table: Table) -> dict[Entry, str]:
        """Serve this table from now on; return the entries that are left out, and why.

        Raises:
            HaproxyError: the last table is still served.
            ConfigError: HAProxy is missing, or a port that is always needed is in use.
        """
        self._refused = {each: self._refused[each] for each in table if each in self._refused}
        unbound = self._bind([each for each in table if isinstance(each, Port)])
        while True:
            refused = self._refused | unbound
            usable = tuple(each for each in table if each not in refused)
            if (usable == self._table and self.running) or await self._replace(usable):
                break
            self._refused |= await self._blame(usable)
        for number in self._ports.keys() - {e.number for e in usable if isinstance(e, Port)}:
            self._ports.pop(number)[1].close()
        return refused

    async def close(self) -> None:
        """Give open connections `DRAIN_S` to end, then end all processes."""
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(DRAIN_S):
                    if self.running:  # a process that drains needs a successor
                        await self._replace(self._table)
                    for process in self._processes:
                        process.send(signal.SIGUSR1)
                        await process.wait()
        finally:
            for process in self._processes:
                process.send(signal.SIGKILL)
            for _, sockets in self._ports.values():
                sockets.close()
            self._closing.close()
            for process in self._processes:
                await process.wait()

    # -- sockets -----------------------------------------------------------------

    def _bind(self, ports: Sequence[Port]) -> dict[Entry, str]:
        try:
            self._files.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._status = self._status or self._listen(self._config.status_port, self._closing)
        except OSError as error:
            raise ConfigError(f"cannot prepare HAProxy: {error}") from error
        unbound: dict[Entry, str] = {}
        for port in (each for each in ports if each.number not in self._ports):
            path = self._config.directory / f"{port.number}.sock"
            try:
                with ExitStack() as sockets:
                    public = self._listen(self._config.moved.get(port.number, port.number), sockets)
                    bound = Bound(
                        public, sockets.enter_context(_listen_at(path)).fileno(), str(path)
                    )
                    self._ports[port.number] = bound, sockets.pop_all()
            except OSError as error:
                unbound[port] = f"cannot listen for port {port.number}: {error}"
                if port in STANDARD_PORTS:
                    raise ConfigError(unbound[port]) from error
        return unbound

    def _listen(self, port: int, sockets: ExitStack) -> list[int]:
        found = []
        for address in self._config.addresses:
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            made = socket.create_server((address, port), family=family, backlog=_BACKLOG)
            found.append(sockets.enter_context(made).fileno())
        return found

    # -- processes ---------------------------------------------------------------

    async def _replace(self, table: Table) -> bool:
        """Start a process and let the others drain; tell whether it started."""
        # As a daemon: in the foreground, HAProxy 2.6 leaves the shared sockets in its epoll set when
        # it stops, and then wakes up for each connection of its successors.
        starter = await self._spawn(table, "-D", "-p", _PID_FILE, stderr=DEVNULL)
        try:
            await starter.wait()
        finally:  # also when cancelled, so that `close` ends the daemon
            process = self._adopt() if await starter.wait() == 0 else None
        if process is None:
            return False
        if self._current is not None:
            self._current.send(signal.SIGUSR1)
        self._current, self._table = process, table
        for oldest in self._processes[: -MOST_DRAINING - 1]:
            log.warning("too many HAProxy processes drain; closing the connections of the oldest")
            oldest.send(signal.SIGTERM)
        log.info("HAProxy serves a new table", extra={"entries": len(table), "pid": process.pid})
        return True

    def _adopt(self) -> Daemon | None:
        with suppress(ProcessLookupError):
            process = Daemon(int((self._files / _PID_FILE).read_text()))
            self._processes = [*(each for each in self._processes if each.alive()), process]
            return process
        return None

    async def _spawn(self, table: Table, *flags: str, stderr: int) -> Process:
        ports = {e.number: self._ports[e.number][0] for e in table if isinstance(e, Port)}
        setup = Setup(ports, self._status, self._config.default_pem, self._config.log_fd)
        fds = [*self._status, *(fd for p in ports.values() for fd in (*p.public, p.handover))]
        try:
            self._write(render(table, setup))
            return await asyncio.create_subprocess_exec(
                *(self._config.program, "-f", CONFIG, *flags),
                cwd=self._files,
                env={},
                pass_fds=fds if setup.log_fd is None else [*fds, setup.log_fd],
                stdin=DEVNULL,
                stdout=DEVNULL,
                stderr=stderr,
            )
        except FileNotFoundError as error:
            raise ConfigError(f"{self._config.program} is missing: install HAProxy") from error
        except OSError as error:
            raise HaproxyError(f"cannot start HAProxy: {error}") from error

    def _write(self, files: Mapping[str, str]) -> None:
        """Replace the files; HAProxy reads them only at its start."""
        for old in self._files.iterdir():
            old.unlink()
        for name, text in files.items():
            (self._files / name).write_text(text)

    # -- entries that HAProxy refuses --------------------------------------------

    async def _blame(self, table: Table) -> dict[Entry, str]:
        ports = tuple(each for each in table if isinstance(each, Port))
        if why := await self._check(ports):
            raise HaproxyError(why)
        found = await self._bisect(ports, tuple(e for e in table if not isinstance(e, Port)))
        if not found:
            raise HaproxyError("HAProxy ended at its start, though it accepts each entry")
        return found

    async def _bisect(self, ports: Table, suspects: Table) -> dict[Entry, str]:
        why = await self._check(ports + suspects)
        if not why or len(suspects) < 2:
            return dict.fromkeys(suspects, why) if why else {}
        half = len(suspects) // 2
        return await self._bisect(ports, suspects[:half]) | await self._bisect(
            ports, suspects[half:]
        )

    async def _check(self, table: Table) -> str:
        """Return HAProxy's first objection to a table, "" if it has none."""
        process = await self._spawn(table, "-c", stderr=PIPE)
        _, said = await process.communicate()
        alert = _ALERT.search(said.decode(errors="replace"))
        return f"HAProxy: {alert[1][:500]}" if process.returncode and alert else ""


def _listen_at(path: Path) -> socket.socket:
    path.unlink(missing_ok=True)
    with ExitStack() as on_failure:
        made = on_failure.enter_context(socket.socket(socket.AF_UNIX))
        made.bind(str(path))
        made.listen(_BACKLOG)
        on_failure.pop_all()
    return made
