"""The subresources `binding`, `eviction` and `token`, which perform an action."""

from collections.abc import Sequence
from typing import Any

import orjson
from msgspec.structs import replace

from wherry.api import kinds
from wherry.apiserver.admission.chain import Operation, Request
from wherry.apiserver.cache.storage import encode
from wherry.apiserver.plan import Current, Guard, Plan
from wherry.apiserver.registry.parts import Parts
from wherry.apiserver.registry.remove import plan_deletion
from wherry.apiserver.registry.request import eviction_options, not_served
from wherry.apiserver.registry.subresources import eviction
from wherry.apiserver.registry.subresources.binding import bound
from wherry.apiserver.verbs import Action, Context, Written
from wherry.kinds.schema import GVK, normalize
from wherry.store.kv import Compare, Op, Put, Target

Object = dict[str, Any]
_SUCCESS = {"metadata": {}, "kind": "Status", "apiVersion": "v1", "status": "Success", "code": 201}


async def act(parts: Parts, ctx: Context, action: Action, body: Object) -> Written:
    """Act on one object.

    Raises:
        NotFoundError, MethodNotAllowedError: there is no such subresource, or it cannot be
            posted to.
    """
    part = action.served
    if part is not None and part.body is not None:
        body, warnings = normalize(part.body, body, ctx.field_validation)
        ctx.warnings.extend(w for w in warnings if w not in ctx.warnings)
        body = await _admitted(parts, ctx, action, part.body, body)
    match action.resource.kind, action.subresource:
        case kinds.POD, "binding":
            return await _bind(parts, ctx, action, body)
        case kinds.POD, "eviction":
            return await _evict(parts, ctx, action, body)
        case kinds.SERVICE_ACCOUNT, "token":
            raw = await parts.reader.get(action.resource, action.namespace, action.name)
            answer = await parts.tokens.answer(orjson.loads(raw), body, ctx.user, parts)
            return Written(orjson.dumps(answer), created=True)
        case _:
            raise not_served(action, "create")


async def _admitted(parts: Parts, ctx: Context, action: Action, kind: GVK, body: Object) -> Object:
    """Return the body after admission, which sees it as the CREATE of a subresource."""
    group, version, name = kind
    address = {"apiVersion": f"{group}/{version}".lstrip("/"), "kind": name}

    def settle(mutated: Object) -> Object:
        return {"metadata": {}, **normalize(kind, mutated, "Ignore")[0], **address}

    if body.get("deleteOptions", {}).get("dryRun"):
        ctx = replace(ctx, dry_run=True)
    request = Request(
        Operation.CREATE, ctx, action, {"metadata": {}, **body, **address}, settle=settle
    )
    await parts.admission.admit(request, parts)
    return request.object


async def _bind(parts: Parts, ctx: Context, action: Action, body: Object) -> Written:
    async def transform(current: Current) -> Plan:
        return Plan(encode(bound(action, current.decode(), body, now=parts.clock.now())))

    await parts.writer.change(action, transform, dry_run=ctx.dry_run)
    return Written(orjson.dumps(_SUCCESS), created=True)


async def _evict(parts: Parts, ctx: Context, action: Action, body: Object) -> Written:
    """Delete a pod unless its budget forbids it; pod and budget change together or not."""
    options, dry_run = eviction_options(action, body)

    async def transform(current: Current) -> Plan:
        pod, now = current.decode(), parts.clock.now()
        last = eviction.evicted(pod, now=now)
        plan = plan_deletion(parts, action, last, pod, current, options)
        if eviction.free_of_budgets(pod):
            return plan
        guards, also = await _spend(parts, action, pod, fresh=current.fresh, now=now)
        return replace(plan, guards=[*plan.guards, *guards], also=[*plan.also, *also])

    await parts.writer.change(action, transform, dry_run=dry_run or ctx.dry_run)
    return Written(orjson.dumps(_SUCCESS), created=True)


async def _spend(
    parts: Parts, action: Action, pod: Object, *, fresh: bool, now: float
) -> tuple[Sequence[Guard], Sequence[Op]]:
    """Return what makes the pod's budget pay: another writer of it means to plan again."""
    if fresh:
        await parts.reader.catch_up_to_now()
    entry = eviction.covering(parts.caches[eviction.BUDGETS].scan(action.namespace), pod)
    if entry is None:
        return (), ()
    budget = orjson.loads(entry.object)
    new = eviction.spent(budget, pod, now=now)
    mine = Guard(Compare(entry.key, Target.MOD, "=", entry.revision))
    return [mine], [] if new is budget else [Put(entry.key, encode(new))]
