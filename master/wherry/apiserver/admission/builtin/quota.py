"""The ResourceQuota admission plugin, which enforces quotas also under concurrent requests.

The object and the quota's new `status.used` are written in one transaction, on condition that the
quota is as it was read. So two writers can never spend the same remainder. Deletions are not
credited here: the resourcequota controller counts again, and its write fails when anything was
charged since.

    hard pods=2, used pods=1      A reads 1, B reads 1
    A: if quota at revision 7 then create pod a, used=2      revision 8
    B: if quota at revision 7 ...                            fails; B reads 2 and is refused

A quota whose usage is not fully counted yet is written unchanged for the same reason: the
controller's first count fails and is repeated. The creation of a quota also writes the namespace
(`NamespaceLifecycle`), so that no server overlooks a new quota. Source: kubernetes
`apiserver/pkg/admission/plugin/resourcequota`.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Final
from weakref import WeakValueDictionary

import orjson

from wherry.api import Object, kinds
from wherry.api.clock import Clock
from wherry.api.errors import ConfigError, ForbiddenError
from wherry.api.kinds import Kind
from wherry.apiserver import refusal
from wherry.apiserver.admission.builtin.limited_resources import Configuration, uncovered
from wherry.apiserver.admission.chain import Attempt, Operation, Plugin
from wherry.apiserver.admission.view import View
from wherry.apiserver.cache.storage import encode
from wherry.apiserver.plan import Guard
from wherry.apiserver.verbs import ApiRequest
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.rules.formats import amount_of
from wherry.kinds.usage import add, in_scope, missing, tracked, usage_of
from wherry.process.config_file import convert
from wherry.store.kv import Compare, Put, Target

QUOTA: Final = BUILT_IN[kinds.RESOURCE_QUOTA]
_MAY_GROW: Final = (kinds.PERSISTENT_VOLUME_CLAIM, kinds.POD, kinds.SERVICE)
"""The kinds whose quota usage can grow by an update."""


class ExceededError(Exception):
    """A quota does not allow an object; the text says why."""


def charged(
    kind: Kind, obj: Object, old: Object | None, quota: Object, now: float
) -> Object | None:
    """Return the ResourceQuota with the object's usage added; None if it does not apply.

    Raises:
        ExceededError: the quota does not allow the object.
    """
    if not tracked(kind, quota["spec"].get("hard", {})) or not in_scope(kind, obj, quota):
        return None
    name, status = quota["metadata"]["name"], quota.get("status", {})
    hard, used = status.get("hard", {}), status.get("used", {})
    counted = tracked(kind, hard)
    if kind == kinds.POD and (lacking := missing(obj, counted)):
        raise ExceededError(f"failed quota: {name}: {lacking}")
    if unknown := [each for each in counted if each not in used]:
        raise ExceededError(f"status unknown for quota: {name}, resources: {','.join(unknown)}")
    usage = usage_of(kind, obj, now=now)
    if old is not None and in_scope(kind, old, quota):
        usage = add(usage, usage_of(kind, old, now=now), -1)
    asked = {each: usage[each] for each in counted if amount_of(usage.get(each, "0")) > 0}
    if old is not None and not asked:
        return None
    after = add(used, asked)
    if over := [each for each in asked if amount_of(after[each]) > amount_of(hard[each])]:
        raise ExceededError(
            f"exceeded quota: {name}, requested: {_shown(asked, over)}, "
            f"used: {_shown(used, over)}, limited: {_shown(hard, over)}"
        )
    return {**quota, "status": {**status, "used": after}} if asked else quota


def _shown(amounts: Mapping[str, str], names: list[str]) -> str:
    return ",".join(f"{name}={amounts[name]}" for name in names)


class ResourceQuota(Plugin):
    """Charges the quotas of a namespace for its new objects; this plugin runs last."""

    def __init__(self, clock: Clock, configuration: Object | None = None) -> None:
        self._clock = clock
        try:
            self._configuration = convert(configuration or {}, Configuration)
        except ValueError as error:
            raise ConfigError(f"the configuration of ResourceQuota: {error}") from error

    def handles(self, operation: Operation, kind: Kind, subresource: str) -> bool:
        """Apply to the requests that can increase usage."""
        if not kind.namespaced or subresource not in ("", "resize"):
            return False
        return operation is Operation.CREATE or (
            operation is Operation.UPDATE and kind in _MAY_GROW
        )

    async def validate(self, attempt: Attempt, view: View) -> None:
        """Refuse an object that exceeds a quota; else charge the quota in the same transaction."""
        if not _takes(attempt):
            return
        if attempt.fresh:  # another writer came first, perhaps to a quota
            await view.catch_up()
        try:
            guards = self._charge(attempt, view)
        except ForbiddenError:
            if attempt.fresh:
                raise
            await view.catch_up()
            guards = self._charge(attempt, view)
        attempt.guards += guards

    def _charge(self, attempt: Attempt, view: View) -> list[Guard]:
        guards, request = [], attempt.request
        kind, now = request.resource.kind, self._clock.now()
        entries = view.within(QUOTA, request.namespace)
        quotas = [orjson.loads(entry.object) for entry in entries]
        limited = self._configuration.of(kind)
        if limited and (
            why := uncovered(limited, kind, attempt.object, attempt.old, quotas, now=now)
        ):
            raise attempt.forbidden(why)
        for entry, quota in zip(entries, quotas, strict=True):
            try:
                new = charged(kind, attempt.object, attempt.old, quota, now)
            except ExceededError as error:
                raise refusal.forbidden(request.resource, request.name, str(error)) from error
            if new is not None:
                compare = Compare(entry.key, Target.MOD, "=", entry.revision)
                guards.append(Guard(compare, put=Put(entry.key, encode(new))))
        return guards


def _takes(attempt: Attempt) -> bool:
    """Tell whether a request can increase quota usage.

    A pod update cannot, unless it is a resize or changes the quota scope by
    `activeDeadlineSeconds`.
    """
    request = attempt.request
    if attempt.old is None or request.resource.kind != kinds.POD or request.subresource:
        return True
    spec, was = attempt.object["spec"], attempt.old["spec"]
    return ("activeDeadlineSeconds" in spec) != ("activeDeadlineSeconds" in was)


def is_counted(request: ApiRequest, view: View) -> bool:
    """Tell whether a ResourceQuota in the request's namespace tracks the request's kind."""
    quotas = view.within(QUOTA, request.namespace) if request.namespace else ()
    kind = request.resource.kind
    return any(tracked(kind, orjson.loads(q.object)["spec"].get("hard", {})) for q in quotas)


class Turns:
    """Per-namespace locks that serialize this server's creations that a ResourceQuota counts.

    Each creation changes the quota's revision, so of a hundred concurrent creations all but one
    would have to be retried.
    """

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def turn(self, namespace: str, view: View) -> AsyncIterator[None]:
        """Hold the namespace's creation lock; after waiting for it, let the cache catch up."""
        lock = self._locks.setdefault(namespace, asyncio.Lock())
        waited = lock.locked()
        async with lock:
            if waited:
                await view.catch_up()
            yield
