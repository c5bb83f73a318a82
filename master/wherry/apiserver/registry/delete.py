"""Implements the verbs delete and deletecollection."""

import asyncio
from typing import Any

import orjson
from msgspec.structs import replace

from wherry.api import Object
from wherry.api.errors import NotFoundError, StatusError
from wherry.api.kinds import POD
from wherry.apiserver import status_errors
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation
from wherry.apiserver.cache.entry_codec import encode
from wherry.apiserver.registry import graceful_deletion
from wherry.apiserver.registry.dependencies import RegistryDependencies, to_write_result
from wherry.apiserver.registry.request_options import check_delete_preconditions
from wherry.apiserver.registry.update import next_value
from wherry.apiserver.verbs import ApiRequest, DeleteOptions, ListOptions, ListPage, WriteResult
from wherry.apiserver.write_plan import CurrentObject, TxnGuard

_DELETES_AT_ONCE = 64
"""How many objects of a collection are deleted concurrently, so that the store syncs once for
all. Each deletion has its own revision: a resuming watcher would miss the rest of a shared one."""


async def delete(
    parts: RegistryDependencies, request: ApiRequest, options: DeleteOptions, *, listed: str = ""
) -> WriteResult:
    """Delete an object, or mark it for deletion if finalizers or a grace period hold it.

    If `listed` is a uid, an object of that name with another uid counts as not found.
    """
    told = graceful_deletion.deletion_warnings(request.resource.kind, options)
    request.warnings += [warning for warning in told if warning not in request.warnings]

    # The agent learns from the pod that its grace period is 0. So a pod that is deleted by force is
    # first stored with that mark, and then removed, as in Kubernetes. This is such a pod's uid.
    forced: str | None = None

    async def transform(current: CurrentObject, _guards: list[TxnGuard]) -> bytes | None:
        nonlocal forced
        old = current.decode()
        if listed and old["metadata"].get("uid") != listed:
            raise status_errors.not_found(request.resource, request.name)
        attempt = AdmissionAttempt(
            AdmissionOperation.DELETE, request, old=old, fresh=current.fresh, deletion=options
        )
        await parts.admission.admit(attempt, parts)
        new = value_after_deletion(parts, request, old, old, current, options)
        forced = None
        if (
            new is None
            and not request.dry_run
            and graceful_deletion.pod_may_be_running(request.resource.kind, old)
        ):
            forced, meta = old["metadata"].get("uid", ""), dict(old["metadata"])
            graceful_deletion.set_deletion_timestamp(meta, 0, parts.clock.now())
            return encode({**old, "metadata": meta})
        return new

    async def remove(current: CurrentObject, _guards: list[TxnGuard]) -> None:
        old = current.decode()
        if old["metadata"].get("uid", "") != forced:
            raise status_errors.not_found(request.resource, request.name)

    done = to_write_result(await parts.writer.update_or_delete(request, transform))
    if forced is not None:
        try:
            return to_write_result(await parts.writer.update_or_delete(request, remove))
        except NotFoundError:  # the agent has seen the mark, and was faster
            return WriteResult(done.object, deleted=True)
    if not done.deleted or request.resource.kind != POD:
        return done
    # A pod that cannot run is removed in one write; the answer has the mark, as in Kubernetes.
    pod = orjson.loads(done.object)
    graceful_deletion.set_deletion_timestamp(pod["metadata"], 0, parts.clock.now())
    return WriteResult(orjson.dumps(pod), deleted=True)


def value_after_deletion(
    parts: RegistryDependencies,
    request: ApiRequest,
    last: Object,
    old: Object,
    current: CurrentObject,
    options: DeleteOptions,
) -> bytes | None:
    """Return None to remove the object `old`, or the value that marks it for deletion.

    If the object is only marked, the mark is set on `last`: `old` with any last changes.
    """
    check_delete_preconditions(request, old, options)
    resource = request.resource
    decision = graceful_deletion.decide_deletion(
        resource.kind, last, options, now=parts.clock.now()
    )
    if isinstance(decision, graceful_deletion.MarkForDeletion):
        return next_value(resource, decision.object, old, current)
    return None


async def delete_collection(
    parts: RegistryDependencies, request: ApiRequest, selection: ListOptions, options: DeleteOptions
) -> ListPage:
    """Delete the selected objects; one that vanishes meanwhile counts as deleted.

    An object that is created under a listed name meanwhile was not selected, and stays.
    """
    page = await parts.reader.list(request.resource, request.namespace, selection)
    todo = iter(page.items)

    async def delete_worker() -> None:
        for raw in todo:
            meta = orjson.loads(raw)["metadata"]
            one = replace(request, namespace=meta.get("namespace", ""), name=meta["name"])
            try:
                await delete(parts, one, options, listed=meta.get("uid", ""))
            except NotFoundError:
                continue

    try:
        async with asyncio.TaskGroup() as tasks:
            for _ in range(min(_DELETES_AT_ONCE, len(page.items))):
                tasks.create_task(delete_worker())
    except ExceptionGroup as failed:
        # Not `except*`: before Python 3.11.4 what is raised there is put into a group again.
        refused, failures = failed.split(StatusError)
        if refused is None or failures is not None:
            raise
        raise _first_error(refused) from failed
    return page


def _first_error(group: ExceptionGroup[StatusError]) -> StatusError:
    found: Any = group
    while isinstance(found, BaseExceptionGroup):
        found = found.exceptions[0]
    error: StatusError = found
    return error
