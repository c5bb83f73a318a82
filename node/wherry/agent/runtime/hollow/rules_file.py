"""Reads the file of `--hollow-rules` again while the nodes run."""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from wherry.agent.runtime.hollow.rules import HollowRule
from wherry.api.errors import ConfigError

log = logging.getLogger(__name__)
READ_S: Final = 1.0
Rules = tuple[HollowRule, ...]


class RulesFile:
    """Polls the `--hollow-rules` file with `read`, and calls `use` when the rules change.

    `in_use` are the rules at the start.
    """

    def __init__(
        self, read: Callable[[], Rules], in_use: Rules, use: Callable[[Rules], None]
    ) -> None:
        self._read = read
        self._in_use = in_use
        self._use = use
        self._problem: str | None = None

    def problem(self) -> str | None:
        """Return the error in the rules file while it is invalid; otherwise None."""
        return self._problem

    async def run(self) -> None:
        """Read the rules file every second and apply changes, until cancelled."""
        while True:
            await asyncio.sleep(READ_S)
            try:
                rules = self._read()
                self._problem = None
            except ConfigError as error:
                said = self._problem
                self._problem = f"{error}; the earlier rules stay in use"
                if said != self._problem:
                    log.warning("%s", self._problem)
                continue
            if rules != self._in_use:
                log.info("the rules have changed", extra={"rules": len(rules)})
                self._in_use = rules
                self._use(rules)
