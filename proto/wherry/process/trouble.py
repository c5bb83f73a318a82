"""Logs a failure that lasts when it begins, changes and ends, and not at each attempt."""

import logging


class Trouble:
    """One task's current failure; `ended` is logged when an attempt succeeds again."""

    def __init__(self, log: logging.Logger, ended: str) -> None:
        self._log = log
        self._ended = ended
        self.message: str | None = None

    def failed(self, message: str) -> None:
        """Note a failed attempt."""
        if message != self.message:
            self._log.warning("%s", message)
        self.message = message

    def succeeded(self) -> None:
        """Note an attempt that worked."""
        if self.message is not None:
            self._log.info("%s", self._ended)
        self.message = None
