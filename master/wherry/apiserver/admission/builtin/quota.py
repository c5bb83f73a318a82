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

import msgspec
import orjson

from wherry.api import Object, kinds
from wherry.api.clock import Clock
from wherry.api.errors import ConfigError, ForbiddenError
from wherry.api.kinds import Kind
from wherry.api.objects.resource_claim import DeviceClass, classes_by_resource
from wherry.apiserver import status_errors
from wherry.apiserver.admission.builtin.limited_resources import (
    ResourceQuotaConfiguration,
    missing_quota_message,
)
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.cache.entry_codec import encode
from wherry.apiserver.verbs import ApiRequest
from wherry.apiserver.write_plan import TxnGuard
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.quota_usage import (
    ExtendedResources,
    add_usage,
    in_scope,
    missing_resources_error,
    tracked_resource_names,
    usage_of,
)
from wherry.kinds.rules.formats import quantity_value
from wherry.process.config_file import convert
from wherry.store.kv import Compare, CompareTarget, Put

QUOTA: Final = BUILT_IN[kinds.RESOURCE_QUOTA]
_MAY_GROW: Final = (kinds.PERSISTENT_VOLUME_CLAIM, kinds.POD, kinds.SERVICE)
"""The kinds whose quota usage can grow by an update."""


class QuotaExceededError(Exception):
    """A quota does not allow an object; the text says why."""


def quota_with_usage_added(
    kind: Kind,
    obj: Object,
    old: Object | None,
    quota: Object,
    now: float,
    extended: ExtendedResources | None = None,
) -> Object | None:
    """Return the ResourceQuota with the object's usage added; None if it does not apply.

    Raises:
        QuotaExceededError: the quota does not allow the object.
    """
    if not tracked_resource_names(kind, quota["spec"].get("hard", {})) or not in_scope(
        kind, obj, quota
    ):
        return None
    name = quota["metadata"]["name"]
    status = quota.get("status", {})
    hard = status.get("hard", {})
    used = status.get("used", {})
    counted = tracked_resource_names(kind, hard)
    if kind == kinds.POD and (lacking := missing_resources_error(obj, counted)):
        raise QuotaExceededError(f"failed quota: {name}: {lacking}")
    if unknown := [each for each in counted if each not in used]:
        raise QuotaExceededError(
            f"status unknown for quota: {name}, resources: {','.join(unknown)}"
        )
    usage = usage_of(kind, obj, now=now, extended=extended)
    if old is not None and in_scope(kind, old, quota):
        usage = add_usage(usage, usage_of(kind, old, now=now), -1)
    asked = {each: usage[each] for each in counted if quantity_value(usage.get(each, "0")) > 0}
    if old is not None and not asked:
        return None
    after = add_usage(used, asked)
    if over := [each for each in asked if quantity_value(after[each]) > quantity_value(hard[each])]:
        raise QuotaExceededError(
            f"exceeded quota: {name}, requested: {_format_amounts(asked, over)}, "
            f"used: {_format_amounts(used, over)}, limited: {_format_amounts(hard, over)}"
        )
    return {**quota, "status": {**status, "used": after}} if asked else quota


def _format_amounts(amounts: Mapping[str, str], names: list[str]) -> str:
    return ",".join(f"{name}={amounts[name]}" for name in names)


class ResourceQuota(AdmissionPlugin):
    """Charges the quotas of a namespace for its new objects; this plugin runs last."""

    def __init__(self, clock: Clock, configuration: Object | None = None) -> None:
        self._clock = clock
        try:
            self._configuration = convert(configuration or {}, ResourceQuotaConfiguration)
        except ValueError as error:
            raise ConfigError(f"the configuration of ResourceQuota: {error}") from error

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to the requests that can increase usage."""
        if not kind.namespaced or subresource not in ("", "resize"):
            return False
        return operation is AdmissionOperation.CREATE or (
            operation is AdmissionOperation.UPDATE and kind in _MAY_GROW
        )

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse an object that exceeds a quota; else charge the quota in the same transaction."""
        if not _increases_usage(attempt):
            return
        if attempt.fresh:  # another writer came first, perhaps to a quota
            await view.wait_for_cache_sync()
        try:
            guards = self._charge_quotas(attempt, view)
        except ForbiddenError:
            if attempt.fresh:
                raise
            await view.wait_for_cache_sync()
            guards = self._charge_quotas(attempt, view)
        attempt.guards += guards

    def _charge_quotas(self, attempt: AdmissionAttempt, view: AdmissionView) -> list[TxnGuard]:
        request = attempt.request
        kind = attempt.request.resource.kind
        entries = view.list_in_namespace(QUOTA, request.namespace)
        limited = self._configuration.limits_for_kind(kind)
        if not entries and not limited:
            return []
        guards = []
        now = self._clock.now()
        quotas = [orjson.loads(entry.object) for entry in entries]
        if limited and (
            why := missing_quota_message(
                limited, kind, attempt.object, attempt.old, quotas, now=now
            )
        ):
            raise attempt.forbidden_error(why)
        is_claim = kind == kinds.RESOURCE_CLAIM
        extended = _extended_resources(view, request.namespace) if is_claim else None
        for entry, quota in zip(entries, quotas, strict=True):
            try:
                new = quota_with_usage_added(
                    kind, attempt.object, attempt.old, quota, now, extended
                )
            except QuotaExceededError as error:
                raise status_errors.forbidden(request.resource, request.name, str(error)) from error
            if new is not None:
                compare = Compare(entry.key, CompareTarget.MOD, "=", entry.revision)
                guards.append(TxnGuard(compare, put=Put(entry.key, encode(new))))
        return guards


def _extended_resources(view: AdmissionView, namespace: str) -> ExtendedResources:
    def find_pod(name: str) -> Object | None:
        entry = view.get_cached(BUILT_IN[kinds.POD], namespace, name)
        return orjson.loads(entry.object) if entry is not None else None

    entries = view.list_cached(BUILT_IN[kinds.DEVICE_CLASS])
    classes = (msgspec.json.decode(entry.object, type=DeviceClass) for entry in entries)
    return ExtendedResources(classes_by_resource(classes), find_pod)


def _increases_usage(attempt: AdmissionAttempt) -> bool:
    """Tell whether a request can increase quota usage.

    A pod update cannot, unless it is a resize or changes the quota scope by
    `activeDeadlineSeconds`.
    """
    request = attempt.request
    if attempt.old is None or request.resource.kind != kinds.POD or request.subresource:
        return True
    spec = attempt.object["spec"]
    was = attempt.old["spec"]
    return ("activeDeadlineSeconds" in spec) != ("activeDeadlineSeconds" in was)


def is_tracked_by_quota(request: ApiRequest, view: AdmissionView) -> bool:
    """Tell whether a ResourceQuota in the request's namespace tracks the request's kind."""
    quotas = view.list_in_namespace(QUOTA, request.namespace) if request.namespace else ()
    kind = request.resource.kind
    return any(
        tracked_resource_names(kind, orjson.loads(q.object)["spec"].get("hard", {})) for q in quotas
    )


class QuotaLocks:
    """Per-namespace locks that serialize this server's creations that a ResourceQuota counts.

    Each creation changes the quota's revision, so of a hundred concurrent creations all but one
    would have to be retried.
    """

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def lock_namespace(self, namespace: str, view: AdmissionView) -> AsyncIterator[None]:
        """Hold the namespace's creation lock; after waiting for it, let the cache catch up."""
        lock = self._locks.setdefault(namespace, asyncio.Lock())
        waited = lock.locked()
        async with lock:
            if waited:
                await view.wait_for_cache_sync()
            yield
