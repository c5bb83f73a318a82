"""Notices a proxy or DNS whose Services are out of date although the agent reaches the masters."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from wherry.process.sync_report import fetch_sync_problem

PERIOD_S: Final = 15.0
_LOOKS: Final = 3  # in a row; a restart, or a return of the masters, takes fewer
_PROCESSES: Final = ("proxy", "dns")


class ServiceSyncMonitor:
    """Asks the node's proxy and DNS at their health `ports`.

    Attributes:
        problem: The message of the Node's condition ServicesOutdated; "" if both are in sync.
    """

    def __init__(
        self,
        ports: Mapping[str, int],
        reaches_masters: Callable[[], bool],
        ask: Callable[[int], Awaitable[str]] = fetch_sync_problem,
    ) -> None:
        self._ports = {name: ports[name] for name in _PROCESSES if name in ports}
        self._reaches_masters = reaches_masters
        self._ask = ask
        self.problem = ""

    async def run(self) -> None:
        failures = Counter[str]()
        while self._ports:
            await asyncio.sleep(PERIOD_S)
            problems = []
            for name, port in self._ports.items():
                why = await self._ask(port) if self._reaches_masters() else ""
                failures[name] = failures[name] + 1 if why else 0
                if failures[name] >= _LOOKS:
                    problems.append(f"the node's {name} {why}")
            self.problem = "; ".join(problems)
