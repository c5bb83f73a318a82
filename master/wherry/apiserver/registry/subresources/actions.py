"""The subresources `binding`, `eviction` and `token`, which perform an action."""

from collections.abc import Sequence

import orjson
from msgspec.structs import replace

from wherry.api import Object, kinds
from wherry.apiserver.admission.chain import Attempt, Operation
from wherry.apiserver.cache.storage import encode
from wherry.apiserver.plan import Current, Guard, Plan
from wherry.apiserver.registry.parts import Parts
from wherry.apiserver.registry.remove import plan_deletion
from wherry.apiserver.registry.request import eviction_options, not_served
from wherry.apiserver.registry.subresources import eviction
from wherry.apiserver.registry.subresources.binding import bound
from wherry.apiserver.verbs import ApiRequest, Written
from wherry.kinds.catalogue import normalize
from wherry.kinds.schema import GVK
from wherry.store.kv import Compare, Op, Put, Target

_SUCCESS = {"metadata": {}, "kind": "Status", "apiVersion": "v1", "status": "Success", "code": 201}


async def act(parts: Parts, request: ApiRequest, body: Object) -> Written:
    """Perform a POST to the subresource `binding`, `eviction` or `token`.

    Raises:
        NotFoundError, MethodNotAllowedError: there is no such subresource, or it cannot be
            posted to.
    """
    part = request.served
    if part is not None and part.body is not None:
        body, warnings = normalize(part.body, body, request.field_validation)
        request.warnings.extend(w for w in warnings if w not in request.warnings)
        body = await _admitted(parts, request, part.body, body)
    match request.resource.kind, request.subresource:
        case kinds.POD, "binding":
            return await _bind(parts, request, body)
        case kinds.POD, "eviction":
            return await _evict(parts, request, body)
        case kinds.SERVICE_ACCOUNT, "token":
            raw = await parts.reader.get(request.resource, request.namespace, request.name)
            answer = await parts.tokens.answer(orjson.loads(raw), body, request.user, parts)
            return Written(orjson.dumps(answer), created=True)
        case _:
            raise not_served(request, "create")


async def _admitted(parts: Parts, request: ApiRequest, kind: GVK, body: Object) -> Object:
    """Return the body after admission, which sees it as the CREATE of a subresource."""
    group, version, name = kind
    address = {"apiVersion": f"{group}/{version}".lstrip("/"), "kind": name}

    def settle(mutated: Object) -> Object:
        return {"metadata": {}, **normalize(kind, mutated, "Ignore")[0], **address}

    if body.get("deleteOptions", {}).get("dryRun"):
        request = replace(request, dry_run=True)
    attempt = Attempt(Operation.CREATE, request, {"metadata": {}, **body, **address}, settle=settle)
    await parts.admission.admit(attempt, parts)
    return attempt.object


async def _bind(parts: Parts, request: ApiRequest, body: Object) -> Written:
    async def transform(current: Current) -> Plan:
        return Plan(encode(bound(request, current.decode(), body, now=parts.clock.now())))

    await parts.writer.change(request, transform)
    return Written(orjson.dumps(_SUCCESS), created=True)


async def _evict(parts: Parts, request: ApiRequest, body: Object) -> Written:
    """Delete a pod if its PodDisruptionBudget allows it, and charge the budget atomically."""
    options, dry_run = eviction_options(request, body)

    async def transform(current: Current) -> Plan:
        pod, now = current.decode(), parts.clock.now()
        last = eviction.evicted(pod, now=now)
        plan = plan_deletion(parts, request, last, pod, current, options)
        if eviction.free_of_budgets(pod):
            return plan
        guards, also = await _spend(parts, request, pod, fresh=current.fresh, now=now)
        return replace(plan, guards=[*plan.guards, *guards], also=[*plan.also, *also])

    await parts.writer.change(replace(request, dry_run=dry_run or request.dry_run), transform)
    return Written(orjson.dumps(_SUCCESS), created=True)


async def _spend(
    parts: Parts, request: ApiRequest, pod: Object, *, fresh: bool, now: float
) -> tuple[Sequence[Guard], Sequence[Op]]:
    """Return the guards and writes that charge a pod's eviction to its PodDisruptionBudget."""
    if fresh:
        await parts.reader.catch_up_to_now()
    entry = eviction.covering(parts.caches[eviction.BUDGETS].scan(request.namespace), pod)
    if entry is None:
        return (), ()
    budget = orjson.loads(entry.object)
    new = eviction.spent(budget, pod, now=now)
    mine = Guard(Compare(entry.key, Target.MOD, "=", entry.revision))
    return [mine], [] if new is budget else [Put(entry.key, encode(new))]
