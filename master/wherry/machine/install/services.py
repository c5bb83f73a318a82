"""Starts and stops services: by systemd, or as detached processes where there is none."""

import os
import signal
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

from wherry.api.errors import ConfigError
from wherry.machine.install.commands import ask, run, tail
from wherry.machine.install.paths import SYSTEM_PATH
from wherry.machine.install.readiness import StartFailedError
from wherry.process.supervisor import STOP_ALL_S

_LOOK_S: Final = 0.1


class Services(Protocol):
    """The services of a machine; a method raises `ConfigError` if it fails."""

    def runs(self, name: str) -> bool:
        """Tell whether it runs, or is being started again."""
        ...

    def restart(self, name: str, command: Sequence[str]) -> None:
        """Start it anew, now and at every boot."""
        ...

    def stop(self, name: str) -> None:
        """Stop it for good, if it exists."""
        ...

    def has_failed(self, name: str) -> bool:
        """Tell whether it has ended since `restart`."""
        ...

    def last_lines(self, name: str) -> str:
        """Return the end of its log."""
        ...


def has_systemd() -> bool:
    """Tell whether systemd runs this machine, as sd_booted(3) does."""
    return Path("/run/systemd/system").is_dir()


def services_of(data_dir: Path) -> Services:
    """Return the services of this machine."""
    return Systemd() if has_systemd() else Detached(data_dir)


class Systemd:
    """Implements `Services` by systemctl."""

    def runs(self, name: str) -> bool:
        """Read the unit's state."""
        return self._show(name, "ActiveState") in ("active", "activating")

    def restart(self, name: str, command: Sequence[str]) -> None:
        """Restart the unit, which has the command."""
        del command
        run("systemctl", "enable", "--quiet", name)
        ask("systemctl", "reset-failed", name)
        try:
            run("systemctl", "restart", name)
        except ConfigError as error:
            raise StartFailedError(f"{name} does not start:\n{self.last_lines(name)}") from error

    def stop(self, name: str) -> None:
        """Stop and disable the unit."""
        if self._show(name, "LoadState") == "loaded":
            run("systemctl", "disable", "--quiet", name)
        if self._show(name, "ActiveState") != "inactive":
            run("systemctl", "stop", name)
        ask("systemctl", "reset-failed", name)

    def has_failed(self, name: str) -> bool:
        """Count the restarts by systemd; the second start may succeed where the first did not."""
        return int(self._show(name, "NRestarts") or 0) > 1 or not self.runs(name)

    def last_lines(self, name: str) -> str:
        """Read the journal."""
        return tail(ask("journalctl", "--unit", name, "--lines=15", "--output=cat") or "")

    def _show(self, name: str, key: str) -> str:
        return run("systemctl", "show", "--value", f"--property={key}", name).strip()


class Detached:
    """Implements `Services` by DATA-DIR/run/NAME.pid and DATA-DIR/logs/NAME.log."""

    def __init__(self, data_dir: Path) -> None:
        self._data = data_dir

    def runs(self, name: str) -> bool:
        """Look for the process."""
        return self._pid(name) is not None

    def restart(self, name: str, command: Sequence[str]) -> None:
        """Start a process in a session of its own."""
        self.stop(name)
        pid_file, log = self._pid_file(name), self._log(name)
        for path in (pid_file, log):
            path.parent.mkdir(parents=True, exist_ok=True)
        # The process writes the file itself, so none runs that the file does not name.
        script = 'echo $$ > "$0"; cd /; exec "$@"'
        pid = os.posix_spawn(
            "/bin/sh",
            ["sh", "-c", script, str(pid_file), *command],
            {"PATH": SYSTEM_PATH, "HOME": "/root"},
            file_actions=[
                (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
                (os.POSIX_SPAWN_OPEN, 1, log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600),
                (os.POSIX_SPAWN_DUP2, 1, 2),
            ],
            setsid=True,
        )
        while not self.runs(name) and os.waitpid(pid, os.WNOHANG) == (0, 0):
            time.sleep(_LOOK_S)

    def stop(self, name: str) -> None:
        """Ask the process to stop, and kill it if it does not."""
        looks = round((STOP_ALL_S + 15) / _LOOK_S)
        for look in range(2 * looks):
            if (pid := self._pid(name)) is None:
                self._pid_file(name).unlink(missing_ok=True)
                return
            if look in (0, looks):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL if look else signal.SIGTERM)
            time.sleep(_LOOK_S)
        raise ConfigError(f"{name} does not end: see {self._log(name)}")

    def has_failed(self, name: str) -> bool:
        """Look for the process, which nothing starts again."""
        return not self.runs(name)

    def last_lines(self, name: str) -> str:
        """Read the file."""
        return tail(self._log(name).read_text(errors="replace"))

    def _pid(self, name: str) -> int | None:
        """Return the pid, unless it is now that of a process which writes another log."""
        with suppress(OSError, ValueError):
            pid = int(self._pid_file(name).read_text())
            if Path(f"/proc/{pid}/fd/2").samefile(self._log(name)):
                return pid
        return None

    def _pid_file(self, name: str) -> Path:
        return self._data / "run" / f"{name}.pid"

    def _log(self, name: str) -> Path:
        return self._data / "logs" / f"{name}.log"
