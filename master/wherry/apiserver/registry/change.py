"""Updates objects: replace, patch, apply, and the subresources that are parts of an object."""

from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from typing import Any

import orjson

from wherry.api.errors import AlreadyExistsError, InvalidError, NotFoundError
from wherry.apiserver import refusal
from wherry.apiserver.admission.chain import Operation, Request
from wherry.apiserver.cache.storage import encode
from wherry.apiserver.long_work import computed, is_large, validated
from wherry.apiserver.plan import Current, Plan
from wherry.apiserver.registry import deletion, managed, prepare
from wherry.apiserver.registry.create import create, create_checked
from wherry.apiserver.registry.managed import Edited
from wherry.apiserver.registry.parts import Parts, conformed, written
from wherry.apiserver.registry.request import apply_patch, check_subresource, refusal_of
from wherry.apiserver.registry.subresources import approval, ephemeral, resize, scale
from wherry.apiserver.verbs import Action, Context, Written
from wherry.client.api import PatchType
from wherry.kinds.resource import Resource
from wherry.kinds.scale import SCALE_VIEW

Object = dict[str, Any]
Edit = Callable[[Object], Awaitable[Edited]]
"""Computes the changed object from the current one; called again after a conflict."""
_APPLY_ATTEMPTS = 8
"""How often an object may appear and vanish under an apply."""
_WHOLE = ("", "scale")
"""Subresources that are validated as a change of the whole object."""


async def update(parts: Parts, ctx: Context, action: Action, obj: Object) -> Written:
    """See `Verbs.update`."""

    async def replace(old: Object) -> Edited:
        prepare.check_uid(action, obj, old["metadata"]["uid"])
        return Edited(obj)

    try:
        return await _change(parts, ctx, action, replace)
    except NotFoundError:
        sent = _checked(ctx, action, Edited(obj))
        prepare.check_uid(action, sent, "")
        stated = sent["metadata"].get("resourceVersion")
        if action.subresource or stated or not action.resource.strategy.create_on_update:
            raise
        if ctx.may_create is not None:
            ctx.may_create()
        return await create(parts, ctx, action, obj)


async def patch(
    parts: Parts, ctx: Context, action: Action, patch: Any, patch_type: PatchType
) -> Written:
    """See `Verbs.patch`."""

    async def patched(old: Object) -> Edited:
        merge = partial(apply_patch, action, old, patch, patch_type)
        made = await computed(merge, long=_is_large(patch))
        return Edited(made, refuse=refusal_of(made, patch, patch_type))

    if patch_type is PatchType.APPLY:
        return await _apply(parts, ctx, action, patch)
    return await _change(parts, ctx, action, patched)


async def _apply(parts: Parts, ctx: Context, action: Action, patch: Any) -> Written:
    """Apply a configuration; the object is created where it is missing."""
    now = parts.clock.now()
    check_subresource(action)
    large = _is_large(patch)
    config = await computed(partial(managed.configuration, ctx, action, patch), long=large)

    async def applied(old: Object) -> Edited:
        merge = partial(managed.apply, ctx, action, old, config, now=now)
        return await computed(merge, long=large or _is_large(old))

    for _ in range(_APPLY_ATTEMPTS):
        try:
            return await _change(parts, ctx, action, applied)
        except NotFoundError:
            if action.subresource:
                raise
        if ctx.may_create is not None:
            ctx.may_create()
        managed.check_absent(action, config)
        first = await applied({"metadata": {}})
        obj = await computed(partial(_checked, ctx, action, first), long=large)
        try:
            return await create_checked(parts, ctx, action, obj, first.managers)
        except AlreadyExistsError:
            continue  # another client has created it: apply to that object
    raise refusal.conflict(action.resource, action.name)


async def _change(parts: Parts, ctx: Context, action: Action, edit: Edit) -> Written:
    check_subresource(action)
    now = parts.clock.now()
    memory: dict[Hashable, Any] = {}
    plan = _plan_whole if action.subresource in _WHOLE else _plan_part

    async def transform(current: Current) -> Plan:
        request = Request(Operation.UPDATE, ctx, action, fresh=current.fresh, memory=memory)
        return await plan(parts, request, current, edit, now)

    done = written(await parts.writer.change(action, transform, dry_run=ctx.dry_run))
    if action.subresource == "scale":
        return Written(orjson.dumps(scale.scale_of(action.resource, orjson.loads(done.object))))
    return done


async def _plan_part(
    parts: Parts, request: Request, current: Current, edit: Edit, now: float
) -> Plan:
    """Plan a change of the subresource's fields only."""
    ctx, action, old = request.ctx, request.action, current.decode()
    edited = await edit(old)
    sent = await computed(partial(_checked, ctx, action, edited), long=is_large(current.value))
    sent = await _mutated(parts, request, sent, old, partial(conformed, action.resource))
    prepare.check_part(action, sent, old)
    match action.subresource:
        case "status":
            sent = approval.dated(action, sent, old, now=now)
            check = partial(prepare.update_status, action, sent, old)
            new = await validated(check, action.resource.strategy, old, old)
        case "approval":
            new = approval.decided(action, sent, old, now=now)
        case "ephemeralcontainers":
            new = ephemeral.added(action, sent, old)
        case "resize":
            new = resize.resized(action, sent, old)
        case _:
            new = _finalized(sent, old)
    request.object = managed.on_change(ctx, action, new, old, edited, now=now)
    await parts.admission.validate(request, parts)
    return Plan(plan_of(action.resource, request.object, old, current).value, request.guards)


async def _plan_whole(
    parts: Parts, request: Request, current: Current, edit: Edit, now: float
) -> Plan:
    """Plan to change the object itself, or by its scale."""
    ctx, action = request.ctx, request.action
    resource, old = action.resource, current.decode()

    def settle(mutated: Object) -> Object:
        return prepare.begin_update(action, conformed(resource, mutated), old)

    if action.subresource == "scale":
        edited = await edit(old if ctx.applies else scale.scale_of(resource, old))
        made = edited.object if ctx.applies else _checked(ctx, action, edited)
        scale.check_uid(action, made, old)
        new = made if ctx.applies else scale.scaled(action, old, made)
    else:
        edited = await edit(old)
        new = await computed(partial(_checked, ctx, action, edited), long=is_large(current.value))
    sent = Edited(new, edited.managers, new["metadata"].get("managedFields"))
    prepare.begin_update(action, new, old)
    track = partial(managed.on_change, ctx, action, new, old, sent, now=now)
    new = await computed(track, long=is_large(current.value))
    if action.subresource == "scale":
        asked, was = scale.scale_of(resource, new), scale.scale_of(resource, old)
        asked = await _mutated(parts, request, asked, was, partial(conformed, SCALE_VIEW))
        new = scale.scaled(action, new, asked) if request.mutated else new
    else:
        new = await _mutated(parts, request, new, old, settle)
    await validated(partial(_finish_update, action, new, old, current), resource.strategy, new, old)
    await parts.admission.validate(request, parts)
    allocation = await parts.addresses.allocate(resource, new, old, again=current.fresh)
    plan = plan_of(resource, new, old, current)
    also = parts.addresses.freed(resource, old) if plan.value is None else allocation.ops
    return Plan(plan.value, [*request.guards, *allocation.guards], also)


def _is_large(value: Any) -> bool:
    return is_large(orjson.dumps(value))


def _finish_update(action: Action, new: Object, old: Object, current: Current) -> None:
    """Validate the step. Losing a stored field that the schema no longer has is not a change."""
    try:
        prepare.finish_update(action, new, old)
    except InvalidError:
        if action.resource.custom or (known := conformed(action.resource, current.decode())) == old:
            raise
        prepare.finish_update(action, new, known)


async def _mutated(
    parts: Parts, request: Request, new: Object, old: Object, settle: Callable[[Object], Object]
) -> Object:
    """Return `new` after mutating admission."""
    request.object, request.old, request.settle = new, old, settle
    await parts.admission.mutate(request, parts)
    return request.object


def _checked(ctx: Context, action: Action, edited: Edited) -> Object:
    """Return what is to be, in the form of the kind that the subresource has."""
    row = SCALE_VIEW if action.subresource == "scale" else action.resource
    return prepare.check_types(ctx, row, edited.object, edited.refuse)


def plan_of(resource: Resource, new: Object, old: Object, current: Current) -> Plan:
    """Plan to store `new`, to remove it where its last finalizer went, or to leave all as it is."""
    if new == old:
        return Plan(current.value)
    if deletion.released(resource.kind, new):
        return Plan(None)
    return Plan(encode(new))


def _finalized(sent: Object, old: Object) -> Object:
    """Return a namespace with the `spec.finalizers` that were sent."""
    finalizers = sent.get("spec", {}).get("finalizers", [])
    return {**old, "spec": {**old.get("spec", {}), "finalizers": finalizers}}
