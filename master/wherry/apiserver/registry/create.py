"""Creates objects: generated names, admission, addresses, and one transaction."""

from collections.abc import Sequence
from functools import partial
from typing import Any

import orjson
from msgspec.structs import replace

from wherry.api import kinds
from wherry.api.errors import AlreadyExistsError
from wherry.api.name import generate_name, new_uid
from wherry.apiserver import refusal
from wherry.apiserver.admission.builtin.quota import is_counted
from wherry.apiserver.admission.chain import Operation, Request
from wherry.apiserver.bodies.patch import copy_json
from wherry.apiserver.cache.storage import encode
from wherry.apiserver.long_work import computed, is_large, validated
from wherry.apiserver.plan import Plan
from wherry.apiserver.registry import managed, prepare
from wherry.apiserver.registry.namespace_content import content_of
from wherry.apiserver.registry.parts import Parts, conformed, written
from wherry.apiserver.verbs import Action, Context, Written
from wherry.kinds.catalogue import BUILT_IN

Object = dict[str, Any]
_WEBHOOKS = BUILT_IN[kinds.VALIDATING_WEBHOOK_CONFIGURATION]
_NAME_ATTEMPTS = 8
"""How often a generated name may be taken (kube-apiserver's number)."""


async def create(parts: Parts, ctx: Context, action: Action, obj: Object) -> Written:
    """See `Verbs.create`. `obj` belongs to this from now on."""
    check = partial(prepare.check_types, ctx, action.resource, obj)
    obj = await computed(check, long=is_large(orjson.dumps(obj)))
    meta = obj["metadata"]
    generated = not (meta.get("name") or action.name) and meta.get("generateName")
    for attempt in range(_NAME_ATTEMPTS):
        if generated:
            meta["name"] = generate_name(meta["generateName"], parts.rng)
        try:
            return await create_checked(parts, ctx, action, obj, generated=bool(generated))
        except AlreadyExistsError as error:
            if not meta.get("generateName"):
                raise
            if not generated or attempt == _NAME_ATTEMPTS - 1:
                raise refusal.not_generated(action.resource, meta["name"]) from error
    raise AssertionError("the last attempt returns or raises")


async def create_checked(
    parts: Parts,
    ctx: Context,
    action: Action,
    obj: Object,
    managers: Sequence[Object] | None = None,
    *,
    generated: bool = False,
) -> Written:
    """Create an object that has passed `check_types`.

    Args:
        parts: The registry's.
        ctx: Of the request.
        action: What is created; its name may stand in the object only.
        obj: It, and it belongs to this from now on.
        managers: Its field managers if it was applied.
        generated: The name was made up: whom admission refuses is told what they asked for.
    """
    resource, now, uid = action.resource, parts.clock.now(), new_uid(parts.rng)
    meta = prepare.begin_create(action, obj, now=now, uid=uid)["metadata"]
    large = is_large(orjson.dumps(obj))
    await computed(partial(managed.on_create, ctx, action, obj, managers), long=large)

    def settle(mutated: Object) -> Object:
        return prepare.begin_create(action, conformed(resource, mutated), now=now, uid=uid)

    asked = replace(action, name=meta.get("generateName" if generated else "name", ""))
    request = Request(Operation.CREATE, ctx, asked, obj, settle=settle)
    await parts.admission.mutate(request, parts)
    named = replace(action, name=request.object["metadata"].get("name", ""))
    if named.name != meta.get("name", ""):  # a webhook or policy has chosen another name
        request.action = named
    finish = partial(prepare.finish_create, named, request.object)
    await validated(finish, resource.strategy, request.object)

    make = partial(_plan, parts, request, named.name)
    if not is_counted(action, parts):
        return written(await parts.writer.create(named, make, dry_run=ctx.dry_run), created=True)
    if parts.known(_WEBHOOKS):  # their answers are remembered, so a slow one holds up no other turn
        await parts.admission.validate(replace(request, guards=[]), parts)
    async with parts.turns.turn(action.namespace, parts):
        return written(await parts.writer.create(named, make, dry_run=ctx.dry_run), created=True)


async def _plan(parts: Parts, request: Request, name: str, attempt: int) -> Plan:
    """Plan one attempt to store an object that is mutated and valid."""
    again = attempt > 0
    if again:
        await parts.admission.mutate_again(request, parts)
    await parts.admission.validate(request, parts)
    resource, obj = request.action.resource, request.object
    if resource.kind == kinds.SERVICE:
        # A guess at a free address that fails must leave no trace in the object.
        new = copy_json(obj)
        allocation = await parts.addresses.allocate(resource, new, None, again=again)
        return Plan(encode(new), [*request.guards, *allocation.guards], allocation.ops)
    if resource.kind == kinds.NAMESPACE:
        absent, content = await content_of(parts, name, again=again)
        return Plan(encode(obj), [*request.guards, *absent], content)
    lease = await parts.event_lease.current() if resource.kind == kinds.EVENT else 0
    return Plan(encode(obj), request.guards, lease=lease)
