"""The subresources `binding`, `eviction` and `token`, which perform an action."""

import orjson
from msgspec.structs import replace

from wherry.api import Object, kinds
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation
from wherry.apiserver.cache.entry_codec import encode
from wherry.apiserver.registry.delete import value_after_deletion
from wherry.apiserver.registry.dependencies import RegistryDependencies
from wherry.apiserver.registry.request_options import eviction_options, not_served_error
from wherry.apiserver.registry.subresources import eviction
from wherry.apiserver.registry.subresources.binding import bind_pod_to_node
from wherry.apiserver.verbs import ApiRequest, WriteResult
from wherry.apiserver.write_plan import CurrentObject, TxnGuard
from wherry.kinds.catalogue import normalize
from wherry.kinds.schema import GVK
from wherry.store.kv import Compare, CompareTarget, Put

_SUCCESS = {"metadata": {}, "kind": "Status", "apiVersion": "v1", "status": "Success", "code": 201}


async def perform_action(
    parts: RegistryDependencies, request: ApiRequest, body: Object
) -> WriteResult:
    """Perform a POST to the subresource `binding`, `eviction` or `token`.

    Raises:
        NotFoundError, MethodNotAllowedError: there is no such subresource, or it cannot be
            posted to.
    """
    part = request.served_subresource
    if part is not None and part.body is not None:
        body, warnings = normalize(part.body, body, request.field_validation)
        request.warnings.extend(w for w in warnings if w not in request.warnings)
        body = await _admit_body(parts, request, part.body, body)
    match request.resource.kind, request.subresource:
        case kinds.POD, "binding":
            return await _bind_pod(parts, request, body)
        case kinds.POD, "eviction":
            return await _evict_pod(parts, request, body)
        case kinds.SERVICE_ACCOUNT, "token":
            raw = await parts.reader.get(request.resource, request.namespace, request.name)
            answer = await parts.tokens.issue_token(orjson.loads(raw), body, request.user, parts)
            return WriteResult(orjson.dumps(answer), created=True)
        case _:
            raise not_served_error(request, "create")


async def _admit_body(
    parts: RegistryDependencies, request: ApiRequest, kind: GVK, body: Object
) -> Object:
    """Return the body after admission, which sees it as the CREATE of a subresource."""
    group, version, name = kind
    address = {"apiVersion": f"{group}/{version}".lstrip("/"), "kind": name}

    def normalize_mutated(mutated: Object) -> Object:
        return {"metadata": {}, **normalize(kind, mutated, "Ignore")[0], **address}

    if body.get("deleteOptions", {}).get("dryRun"):
        request = replace(request, dry_run=True)
    attempt = AdmissionAttempt(
        AdmissionOperation.CREATE,
        request,
        {"metadata": {}, **body, **address},
        normalize=normalize_mutated,
    )
    await parts.admission.admit(attempt, parts)
    return attempt.object


async def _bind_pod(parts: RegistryDependencies, request: ApiRequest, body: Object) -> WriteResult:
    async def transform(current: CurrentObject, _guards: list[TxnGuard]) -> bytes:
        return encode(bind_pod_to_node(request, current.decode(), body, now=parts.clock.now()))

    await parts.writer.update_or_delete(request, transform)
    return WriteResult(orjson.dumps(_SUCCESS), created=True)


async def _evict_pod(parts: RegistryDependencies, request: ApiRequest, body: Object) -> WriteResult:
    """Delete a pod if its PodDisruptionBudget allows it, and charge the budget atomically."""
    options, dry_run = eviction_options(request, body)

    async def transform(current: CurrentObject, guards: list[TxnGuard]) -> bytes | None:
        pod = current.decode()
        now = parts.clock.now()
        last = eviction.with_disruption_target(pod, now=now)
        new = value_after_deletion(parts, request, last, pod, current, options)
        if not eviction.can_ignore_pdb(pod):
            guards += await _charge_budget(parts, request, pod, fresh=current.fresh, now=now)
        return new

    await parts.writer.update_or_delete(
        replace(request, dry_run=dry_run or request.dry_run), transform
    )
    return WriteResult(orjson.dumps(_SUCCESS), created=True)


async def _charge_budget(
    parts: RegistryDependencies, request: ApiRequest, pod: Object, *, fresh: bool, now: float
) -> list[TxnGuard]:
    """Return the guard that charges a pod's eviction to its PodDisruptionBudget."""
    if fresh:
        await parts.reader.catch_up_to_now()
    entry = eviction.find_matching_pdb(parts.caches[eviction.BUDGETS].scan(request.namespace), pod)
    if entry is None:
        return []
    budget = orjson.loads(entry.object)
    new = eviction.charge_eviction_to_pdb(budget, pod, now=now)
    charge = None if new is budget else Put(entry.key, encode(new))
    return [TxnGuard(Compare(entry.key, CompareTarget.MOD, "=", entry.revision), put=charge)]
