"""The API server's verbs with faults in front of them.

A request arrives here authenticated, authorized and decoded, in whatever encoding it was sent.

A conflict is not made up. Another user changes the object just before the write, and the registry
refuses the write by itself. An operator may rightly drop a 409 and wait for the watch event of the
change that caused it; after a made-up 409 that event would never come.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from wherry.api.errors import (
    ExpiredError,
    StatusError,
    TimeoutStatusError,
    TooManyRequestsError,
)
from wherry.api.exchange import PatchType, WatchEvent
from wherry.apiserver import refusal
from wherry.apiserver.verbs import (
    ApiRequest,
    DeleteOptions,
    ListOptions,
    Page,
    Push,
    User,
    Verbs,
    WatchOptions,
    Written,
)
from wherry.http.connection import OUT_OF_TIME
from wherry.testing.faults.fault import REFUSALS, Call, Effect
from wherry.testing.faults.schedule import Hold, Rule, Schedule
from wherry.testing.faults.watch import Watch, initial_events

_RIVAL: Final = User("wherry:faults", ("system:masters",))
_RIVALS_LABEL: Final = "wherry.io/conflict"
T = TypeVar("T")


class Surroundings(Protocol):
    """What a fault needs from the rest of the cluster."""

    def revision(self) -> int:
        """Return the cluster's resourceVersion."""
        ...

    def restart(self, user: str) -> None:
        """Kill the processes of a user, and start them again."""
        ...

    def hold_until_quiet(self, hold: Hold) -> None:
        """Begin a hold that ends when nothing happens any more."""
        ...


class FaultyVerbs:
    """Implements `Verbs`; a request that no rule or hold concerns passes unchanged.

    Attributes:
        watches: Those that are open.
        stale_reads: How many reads were answered from the past.
    """

    def __init__(self, verbs: Verbs, schedule: Schedule, surroundings: Surroundings) -> None:
        self._verbs = verbs
        self._schedule = schedule
        self._surroundings = surroundings
        self.watches: list[Watch] = []
        self.stale_reads = 0

    def apply_holds(self) -> None:
        """Make every open watch follow the schedule's holds."""
        for watch in self.watches:
            watch.hold(held=self._schedule.is_held(watch.user, watch.resource))

    # -- reading ----------------------------------------------------------------------------

    async def get(self, request: ApiRequest, revision: str = "") -> bytes:
        """See `Verbs.get`."""
        return await self._perform(request, partial(self._get, request, revision))

    async def _get(self, request: ApiRequest, revision: str) -> bytes:
        if revision and not request.subresource:
            name = re.sub(r"[\\,=]", r"\\\g<0>", request.name)
            one = ListOptions(fields=f"metadata.name={name}", revision=revision)
            if (page := await self._past(request, one)) is not None:
                if not page.items:
                    raise refusal.not_found(request.resource, request.name)
                return page.items[0]
        return await self._verbs.get(request, revision)

    async def list(self, request: ApiRequest, options: ListOptions) -> Page:
        """See `Verbs.list`."""
        return await self._perform(request, partial(self._list, request, options))

    async def _list(self, request: ApiRequest, options: ListOptions) -> Page:
        if options.revision == "0" and not options.continue_token:
            page = await self._past(request, replace(options, limit=0))
        elif options.revision_match == "NotOlderThan" or not (
            options.revision_match or options.limit or options.continue_token
        ):
            page = await self._past(request, options)
        else:
            page = None  # the client has named the exact revision
        return page or await self._verbs.list(request, options)

    async def _past(self, request: ApiRequest, options: ListOptions) -> Page | None:
        """Return a list from the past if a hold asks for it, and the client allows it."""
        resource = request.resource.kind.qualified
        if revision := self._schedule.stale_revision(request.user.name, resource, options.revision):
            exact = replace(options, revision=str(revision), revision_match="Exact")
            with suppress(ExpiredError):  # no API server is behind the compaction
                page = await self._verbs.list(request, exact)
                self.stale_reads += 1
                return page
        return None

    def watch(
        self,
        request: ApiRequest,
        options: WatchOptions,
        push: Push | None = None,  # noqa: ARG002  # a pushed event could not be held back
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        """See `Verbs.watch`."""
        user, call = request.user.name, _call(request)
        if (rule := self._schedule.take(user, call)) is not None:
            raise _refusal(rule)
        self._schedule.succeed(user, call)
        return self._watch(request, options)

    async def _watch(
        self, request: ApiRequest, options: WatchOptions
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        kind, initial = request.resource.kind, options.send_initial_events
        watch = Watch(request.user.name, kind.qualified)
        self.watches.append(watch)
        watch.hold(held=self._schedule.is_held(watch.user, watch.resource))
        try:
            if initial or (initial is None and options.revision == "0"):
                state = ListOptions(options.labels, options.fields, revision=options.revision)
                if (page := await self._past(request, state)) is not None:
                    yield initial_events(kind, page, mark_end=bool(initial and options.bookmarks))
                    options = replace(
                        options, revision=str(page.revision), send_initial_events=None
                    )
            async with aclosing(watch.batches(self._verbs.watch(request, options))) as batches:
                async for batch in batches:
                    yield batch
        finally:
            self.watches.remove(watch)

    # -- writing ----------------------------------------------------------------------------

    async def create(self, request: ApiRequest, obj: dict[str, Any]) -> Written:
        """See `Verbs.create`."""
        meta = _metadata(obj)
        name = request.name or str(meta.get("name") or "*")
        return await self._perform(request, partial(self._verbs.create, request, obj), name=name)

    async def update(self, request: ApiRequest, obj: dict[str, Any]) -> Written:
        """See `Verbs.update`."""
        act = partial(self._verbs.update, request, obj)
        return await self._perform(request, act, conditional=_states_revision(obj))

    async def patch(self, request: ApiRequest, patch: Any, patch_type: PatchType) -> Written:
        """See `Verbs.patch`."""
        act = partial(self._verbs.patch, request, patch, patch_type)
        return await self._perform(request, act, conditional=_states_revision(patch))

    async def delete(self, request: ApiRequest, options: DeleteOptions) -> Written:
        """See `Verbs.delete`."""
        act = partial(self._verbs.delete, request, options)
        return await self._perform(request, act, conditional=bool(options.revision))

    async def delete_collection(
        self, request: ApiRequest, selection: ListOptions, options: DeleteOptions
    ) -> Page:
        """See `Verbs.delete_collection`."""
        act = partial(self._verbs.delete_collection, request, selection, options)
        return await self._perform(request, act)

    # -- faults -----------------------------------------------------------------------------

    async def _perform(
        self,
        request: ApiRequest,
        act: Callable[[], Awaitable[T]],
        *,
        name: str = "",
        conditional: bool = False,
    ) -> T:
        user, call = request.user.name, _call(request, name, conditional=conditional)
        if request.dry_run:
            return await act()
        rule = self._schedule.take(user, call)
        if rule is not None and rule.fault.effect in REFUSALS:
            raise _refusal(rule)
        if rule is not None and not await self._before(rule, request, call):
            rule.taken, rule = rule.taken - 1, None
        is_after = rule is not None and rule.fault.effect in (Effect.CRASH, Effect.LOST_REPLY)
        try:
            result = await act()
        except (StatusError, asyncio.CancelledError):
            if rule is not None and is_after:
                rule.taken -= 1  # nothing was written: the next attempt gets the fault
            raise
        self._schedule.succeed(user, call)
        if rule is not None and is_after:
            rule.given += 1
            if rule.fault.effect is Effect.CRASH:
                self._surroundings.restart(user)  # it is dead before the reply is sent
            raise TimeoutStatusError(OUT_OF_TIME)
        return result

    async def _before(self, rule: Rule, request: ApiRequest, call: Call) -> bool:
        """Do what precedes a write; return False if this write cannot have the fault."""
        user = request.user.name
        match rule.fault.effect:
            case Effect.CONFLICT:
                if not await self._touch(request):
                    return False
            case Effect.LATE_WATCH:
                self._surroundings.hold_until_quiet(Hold(user, call.whole))
            case Effect.EXPIRED_WATCH:
                self._surroundings.hold_until_quiet(Hold(user, expires=True))
            case Effect.STALE_READ:
                rule.marked = (user, self._surroundings.revision())
            case _:
                return True
        rule.given += 1
        return True

    async def _touch(self, request: ApiRequest) -> bool:
        """Give the object a new resourceVersion, and leave it as it was."""
        try:
            for value in ("true", None):
                rival = ApiRequest(
                    "patch", request.resource, request.namespace, request.name, user=_RIVAL
                )
                patch = {"metadata": {"labels": {_RIVALS_LABEL: value}}}
                await self._verbs.patch(rival, patch, PatchType.MERGE)
        except StatusError:  # the object is gone, or a webhook forbids the label
            return False
        return True


def _call(request: ApiRequest, name: str = "", *, conditional: bool = False) -> Call:
    resource = "/".join(filter(None, (request.resource.kind.qualified, request.subresource)))
    return Call(request.verb, resource, request.namespace, name or request.name, conditional)


def _refusal(rule: Rule) -> StatusError:
    rule.given += 1
    if rule.fault.effect is Effect.THROTTLE:
        return TooManyRequestsError("too many requests, please try again later", retry_after_s=1)
    return TimeoutStatusError(OUT_OF_TIME)


def _metadata(body: Any) -> dict[str, Any]:
    meta = body.get("metadata") if isinstance(body, dict) else None
    return meta if isinstance(meta, dict) else {}


def _states_revision(body: Any) -> bool:
    """Tell whether an object or a patch, which nobody has validated yet, has a resourceVersion."""
    if isinstance(body, list):
        paths = (step.get("path") for step in body if isinstance(step, dict))
        return "/metadata/resourceVersion" in paths
    return _metadata(body).get("resourceVersion") not in (None, "", "0")
