"""Collects the stores' reports, and keeps the one choice that requests and watches follow.

A client that uses its preferred store, and gets its answers, sends nothing else. It is *in doubt*
while a request waits or is refused, while its store has a problem, and while it uses another store
than the preferred one. It then asks these two stores for their `Status` five times a second, and
all others as well if the store in use is not good enough. `choice.py` decides from the answers.

The client has no task of its own. Whoever waits in doubt does the asking (`while_asking`).
"""

import asyncio
import logging
import math
from collections.abc import Awaitable
from dataclasses import dataclass
from functools import partial
from typing import Final, TypeVar

from wherry.store.rpc import messages
from wherry.store.rpc.channel import OverdueError, StoreEndpoints, WatchStream
from wherry.store.rpc.choice import FRESH_S, Health, Report, choose, grace_until, judge

log = logging.getLogger(__name__)
T = TypeVar("T")

ASK_S: Final = 0.2
SILENT_S: Final = 2.0
"""A store that leaves `Status` unanswered for so long is frozen or cut off.

A store answers it without its disk and its peers. The time does not run while a large frame moves.
"""
_HEAD_START_S: Final = 0.05  # of each store before the next one in the list


@dataclass(slots=True)
class _Inquiry:
    """The last time that a store was asked, and the revision that the watches had reached then."""

    at: float = -math.inf
    revision: int = 0
    is_open: bool = False  # the answer has not come yet


class StoreSelector:
    """One client's choice among its stores.

    Attributes:
        chosen: The endpoint in use.
        in_doubt: Whether that is not the preferred store, or has reported a problem.
        watched_revision: The newest revision that a watch has delivered.
        watches: The open watches. They are closed when the choice changes.
    """

    def __init__(self, endpoints: StoreEndpoints) -> None:
        self._endpoints = endpoints
        self._reports = dict.fromkeys(endpoints.listed, Report())
        self._inquiries: dict[str, _Inquiry] = {}
        self._asking = asyncio.Lock()
        self._news: asyncio.Future[None] | None = None
        self.chosen = endpoints.listed[0]
        self.in_doubt = False
        self.watched_revision = 0
        self.watches: dict[WatchStream, None] = {}

    @property
    def problems(self) -> str:
        """What is wrong with which store; "" if nothing is known to be."""
        reports = self._reports.items()
        return "; ".join(f"{each}: {report.problem}" for each, report in reports if report.problem)

    @property
    def awaits_own_store(self) -> bool:
        """Whether requests should wait a moment, because the own store may be back unnoticed.

        It may be back from a restore, and then no write must go to the old cluster.
        """
        own = self._endpoints.own_store
        if own is None or own == self.chosen or _now() - self._reports[own].at <= FRESH_S:
            return False
        last = self._inquiries.get(own, _Inquiry())
        return not last.is_open or _now() - last.at < ASK_S

    def is_led(self, endpoint: str) -> bool:
        """Tell whether a store answers and has a leader, as far as is known."""
        report = self._reports.get(endpoint, Report())
        return report.has_leader and self._health(endpoint) < Health.UNREACHABLE

    def _health(self, endpoint: str) -> Health:
        report = self._reports.get(endpoint, Report())
        return judge(report, _now(), in_use=endpoint == self.chosen)

    def record_failure(self, endpoint: str, error: BaseException) -> None:
        self._record(endpoint, Health.UNREACHABLE, str(error) or "no answer")

    def _record(
        self, endpoint: str, health: Health, problem: str = "", *, has_leader: bool = False
    ) -> None:
        now = _now()
        previous = self._reports.get(endpoint, Report())
        grace = grace_until(previous, health, now)
        reports = self._reports | {endpoint: Report(health, now, problem, has_leader, grace)}
        left = self.chosen
        if endpoint == left and health >= Health.NOT_READY:
            self._endpoints.reload()
        self._reports = {each: reports.get(each, Report()) for each in self._endpoints.listed}
        self.chosen = choose(self._reports, left, now)
        is_preferred = self.chosen == self._endpoints.listed[0]
        self.in_doubt = not is_preferred or bool(self._reports[self.chosen].problem)
        if self.chosen != left:
            why = f"{left}: {reports[left].problem}"
            if is_preferred and not self.in_doubt:
                why = "it is preferred, and ready again"
            log.info("switching to the store at %s: %s", self.chosen, why)
            self.close_watches()
        if self.chosen != left or health != previous.health or now - previous.at > FRESH_S:
            self._announce()

    def close_watches(self) -> None:
        while self.watches:
            self.watches.popitem()[0].close()

    def news(self) -> asyncio.Future[None]:
        """Return a future for the next connection, change of the choice, or report with news.

        It is shared, so wait for it with `asyncio.wait`, which does not cancel it.
        """
        if self._news is None:
            self._news = asyncio.get_running_loop().create_future()
        return self._news

    def _announce(self) -> None:
        if self._news is not None:
            self._news.set_result(None)
            self._news = None

    async def wait_until_ready(self, within_s: float) -> None:
        """Wait until the chosen store is ready, for `within_s` at most."""
        deadline = _now() + within_s
        while self._health(self.chosen) > Health.READY and _now() < deadline:
            await asyncio.wait([self.news()], timeout=deadline - _now())

    async def while_asking(self, work: Awaitable[T]) -> T:
        """Await `work`, and keep the stores' reports fresh meanwhile."""
        async with asyncio.TaskGroup() as tasks:
            asking = tasks.create_task(self._ask_regularly())
            try:
                return await work
            except Exception as error:  # noqa: BLE001  # raised below
                # A group that ends by an error would wrap it, and would drop a cancellation that
                # arrives meanwhile.
                failure = error
            finally:
                asking.cancel()
        raise failure

    async def _ask_regularly(self) -> None:
        asks: dict[str, asyncio.Task[None]] = {}
        async with self._asking, asyncio.TaskGroup() as tasks:
            while True:
                for endpoint in self._reports:
                    if self._is_due(endpoint) and (endpoint not in asks or asks[endpoint].done()):
                        asks[endpoint] = tasks.create_task(self._ask(endpoint))
                        if endpoint != self.chosen:
                            await asyncio.sleep(_HEAD_START_S)
                await asyncio.wait([self.news()], timeout=_HEAD_START_S)

    def _is_due(self, endpoint: str) -> bool:
        last = self._inquiries.get(endpoint, _Inquiry())
        matters = endpoint in (self.chosen, self._endpoints.listed[0])
        if not matters and self._health(self.chosen) is Health.READY:
            return False
        return not last.is_open and _now() >= last.at + ASK_S

    async def _ask(self, endpoint: str) -> None:
        """Connect if need be, and send `Status`. Its answer counts also after this has ended."""
        # Under constant writes a follower never has the very last revision, so it gets `ASK_S`.
        needed = self._inquiries.get(endpoint, _Inquiry(revision=self.watched_revision)).revision
        inquiry = self._inquiries[endpoint] = _Inquiry(_now(), self.watched_revision)
        channel = self._endpoints.ready_channel(endpoint)
        if channel is None:
            try:
                channel = await self._endpoints.channel(endpoint)
            except OSError as error:
                self.record_failure(endpoint, error)
                return
            self._announce()
        inquiry.is_open = True
        answer = channel.send_request(messages.Status, math.inf, _now() + SILENT_S)
        answer.add_done_callback(partial(self._on_status, endpoint, needed))

    def _on_status(
        self, endpoint: str, needed: int, answer: asyncio.Future[messages.Answer]
    ) -> None:
        error = answer.exception()
        if isinstance(error, OverdueError):
            error.answer.add_done_callback(partial(self._on_status, endpoint, needed))
        else:
            self._inquiries[endpoint].is_open = False
        if self._endpoints.is_closed:
            return
        if error is not None:
            self.record_failure(endpoint, error)
        elif isinstance(status := answer.result(), messages.Member):
            if not status.ready:
                problem = "not ready" if status.leader else "no leader"
                self._record(endpoint, Health.NOT_READY, problem, has_leader=bool(status.leader))
            else:
                health = Health.READY if status.revision >= needed else Health.BEHIND
                self._record(endpoint, health, has_leader=True)


def _now() -> float:
    return asyncio.get_running_loop().time()
