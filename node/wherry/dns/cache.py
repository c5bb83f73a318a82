"""The cache for names outside of the cluster.

    younger than its TTL      answered from the cache, with what is left of the TTL
    missing                   one query goes upstream, however many clients wait for it
    expired, up to an hour    the same; but after `PATIENCE_S` or a failure, clients get the
                              old answer

"No such name" and "no such type" are kept as long as their SOA says (RFC 2308), and without one not
at all. Expired answers follow RFC 8767.
"""

import asyncio
import logging
from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Final

from wherry.api.clock import Clock
from wherry.api.errors import UnavailableError
from wherry.dns import metrics
from wherry.dns.address import Server
from wherry.dns.answer import Name, Rcode
from wherry.dns.message import UpstreamReply, build_query, is_truncated, parse_reply
from wherry.dns.upstream import Upstream

log = logging.getLogger(__name__)
PATIENCE_S: Final = 1.0
"""How long a client waits for a renewal before it gets the expired answer; resolvers wait 5 s by
default, and 2 s in many images."""
STALE_S: Final = 3600.0
STALE_TTL_S: Final = 5
_LARGEST_BYTES: Final = 4096
_MAX_WAITING: Final = 500
"""The most clients that wait for upstream servers: half of the listener's queries in flight, so
that silent servers do not hold up names of the cluster."""


@dataclass(frozen=True, slots=True)
class Question:
    """A DNS question for upstream `servers`, and the cache's key; () means the node's servers."""

    name: Name
    type: int
    servers: tuple[Server, ...] = ()


@dataclass(slots=True)
class _Entry:
    reply: bytes
    kind: str
    expires_s: float
    failing: bool = False
    """The servers did not renew this entry in time, so the next client gets it without waiting."""


@dataclass(slots=True)
class _PendingLookup:
    question: Question
    tcp: bool
    done: asyncio.Event = field(default_factory=asyncio.Event)
    reply: UpstreamReply = field(default_factory=UpstreamReply)


class UpstreamCache:
    """An LRU cache of `size` upstream DNS replies, each fresh for at most `most_ttl_s`."""

    def __init__(
        self, upstream: Upstream, *, size: int, most_ttl_s: int, clock: Clock, rng: Random
    ) -> None:
        self._upstream = upstream
        self._size = size
        self._most_ttl_s = most_ttl_s
        self._clock = clock
        self._rng = rng
        self._entries: OrderedDict[Question, _Entry] = OrderedDict()
        self._lookups: dict[Question, _PendingLookup] = {}
        self._queue: asyncio.Queue[_PendingLookup] = asyncio.Queue()
        self._waiting = asyncio.Semaphore(_MAX_WAITING)

    async def run(self) -> None:
        """Send the queued questions to the upstream servers, until cancelled.

        A lookup goes on even if its clients stop waiting.
        """
        async with asyncio.TaskGroup() as tasks:
            while True:
                tasks.create_task(self._look_up(await self._queue.get()))

    async def resolve(self, question: Question, *, tcp: bool) -> UpstreamReply:
        """Return the reply to `question` from the cache or upstream; SERVFAIL if there is none."""
        metrics.CACHE_REQUESTS.inc()
        entry = self._entries.get(question)
        left_s = entry.expires_s - self._clock.monotonic() if entry else 0.0
        if entry is not None:
            self._entries.move_to_end(question)
            if left_s > 0:
                metrics.CACHE_HITS[entry.kind].inc()
                return parse_reply(entry.reply, most_ttl_s=int(left_s))
        metrics.CACHE_MISSES.inc()
        lookup = self._lookups.get(question)
        if lookup is None:
            lookup = self._lookups[question] = _PendingLookup(question, tcp)
            self._queue.put_nowait(lookup)
        if entry is None or -left_s > STALE_S:
            await self._wait_unless_overloaded(lookup)
            return lookup.reply
        if not entry.failing:
            with suppress(TimeoutError):
                async with asyncio.timeout(PATIENCE_S):
                    await self._wait_unless_overloaded(lookup)
        if lookup.reply.is_conclusive:
            return lookup.reply
        entry.failing = True
        metrics.SERVED_STALE.inc()
        return parse_reply(entry.reply, most_ttl_s=STALE_TTL_S)

    async def _wait_unless_overloaded(self, lookup: _PendingLookup) -> None:
        if not self._waiting.locked():
            async with self._waiting:
                await lookup.done.wait()

    async def _look_up(self, lookup: _PendingLookup) -> None:
        question = lookup.question
        try:
            for edns in (True, False):  # a server that does not know EDNS says FORMERR
                raw = await self._exchange(question, tcp=lookup.tcp, edns=edns)
                lookup.reply = parse_reply(raw, most_ttl_s=self._most_ttl_s)
                if lookup.reply.is_conclusive:
                    self._store_reply(question, raw, lookup.reply)
                if lookup.reply.rcode is not Rcode.FORMERR:
                    break
        except UnavailableError as error:
            log.debug("%r: %s", ".".join(question.name), error)
        finally:
            del self._lookups[question]
            lookup.done.set()

    async def _exchange(self, question: Question, *, tcp: bool, edns: bool) -> bytes:
        message = build_query(self._rng.getrandbits(16), question.name, question.type, edns=edns)
        if message is None:
            raise UnavailableError("the name is too long")
        reply = await self._upstream.exchange(message, tcp=tcp, servers=question.servers)
        if is_truncated(reply) and not tcp:
            return await self._upstream.exchange(message, tcp=True, servers=question.servers)
        return reply

    def _store_reply(self, question: Question, raw: bytes, reply: UpstreamReply) -> None:
        self._evict(question)
        if reply.ttl_s and len(raw) <= _LARGEST_BYTES:
            kind = "denial" if reply.authority else "success"
            self._entries[question] = _Entry(raw, kind, self._clock.monotonic() + reply.ttl_s)
            metrics.CACHE_ENTRIES[kind].inc()
        if len(self._entries) > self._size:
            self._evict(next(iter(self._entries)))

    def _evict(self, question: Question) -> None:
        if entry := self._entries.pop(question, None):
            metrics.CACHE_ENTRIES[entry.kind].dec()
