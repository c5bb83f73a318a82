"""Counts how long the agent has run with kept volumes, whatever the wall clock says.

A board without a clock boots in the past, and NTP then moves it on by days. So a kept volume
expires only when both clocks say that its time is over. The count is saved now and then in
`.kept/uptime`; what a restart loses of it only keeps the volumes longer.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from wherry.api.clock import Clock
from wherry.api.volumes.kept import KeptVolume
from wherry.process.files import atomic_write

SAVE_S: Final = 600.0


class Uptime:
    """Seconds that only grow, and only while an agent runs. `resume` and `save` block."""

    def __init__(self, file: Path, clock: Clock) -> None:
        self._file = file
        self._clock = clock
        self._began = clock.monotonic()
        self._saved_s = 0.0

    def now(self) -> float:
        return self._clock.monotonic() - self._began

    def resume(self, volumes: Sequence[KeptVolume]) -> None:
        """Go on from the count of earlier agents; their disk may be mounted at any time."""
        reached = [each.uptime_s for each in volumes]
        with suppress(OSError, ValueError):
            reached.append(int(self._file.read_bytes()))
        self._began -= max(max(reached, default=0.0) - self.now(), 0.0)

    def save(self, *, is_needed: bool) -> None:
        """Write the count if that is due, or remove it; a full disk is no error."""
        with suppress(OSError):
            if not is_needed:
                self._file.unlink(missing_ok=True)
            elif self.now() >= self._saved_s + SAVE_S:
                self._saved_s = self.now()
                atomic_write(self._file, b"%d" % self._saved_s, mode=0o600)
