"""Creates an object: the steps between a decoded body and one transaction of the store.

    schema -> name -> uid and defaults -> field managers -> mutating admission -> validation
    -> validating admission -> side effects -> "put the object, if its key does not exist"

If another writer makes the transaction fail, `_admit_new_object` repeats the built-in mutating
plugins and the steps from validating admission on.
"""

from collections.abc import Sequence
from functools import partial

import orjson
from msgspec.structs import replace

from wherry.api import Object, kinds
from wherry.api.errors import AlreadyExistsError, BadRequestError
from wherry.apiserver import status_errors
from wherry.apiserver.admission.builtin.namespace_fence import is_summed_by_fence
from wherry.apiserver.admission.builtin.quota import is_tracked_by_quota
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation
from wherry.apiserver.cache.entry_codec import encode
from wherry.apiserver.cpu_offload import is_large, offload_if_long, validate_in_steps
from wherry.apiserver.registry import field_management, prepare, sent_fields
from wherry.apiserver.registry.dependencies import (
    RegistryDependencies,
    normalize_mutated,
    to_write_result,
)
from wherry.apiserver.verbs import ApiRequest, WriteResult
from wherry.apiserver.write_plan import TxnGuard
from wherry.kinds.catalogue import BUILT_IN
from wherry.system.name import generate_name, new_uid

_WEBHOOKS = BUILT_IN[kinds.VALIDATING_WEBHOOK_CONFIGURATION]
_NAME_ATTEMPTS = 8
"""How many names are tried for `generateName`, as in kube-apiserver."""


async def create(parts: RegistryDependencies, request: ApiRequest, obj: Object) -> WriteResult:
    """Store `obj` as a new object. With `generateName`, try other names while the name is taken."""
    check = partial(prepare.check_types, request, obj)
    obj = await offload_if_long(check, long=is_large(orjson.dumps(obj)))
    meta = obj["metadata"]
    generated = bool(meta.get("generateName")) and not (meta.get("name") or request.name)
    for _ in range(_NAME_ATTEMPTS if generated else 1):
        if generated:
            meta["name"] = generate_name(meta["generateName"], parts.rng)
        try:
            return await create_schema_checked(parts, request, obj, generated=generated)
        except AlreadyExistsError:
            if not meta.get("generateName"):
                raise
    raise status_errors.name_generation_failed(request.resource, meta["name"])


async def create_schema_checked(
    parts: RegistryDependencies,
    request: ApiRequest,
    obj: Object,
    managers: Sequence[Object] | None = None,
    *,
    generated: bool = False,
) -> WriteResult:
    """Create an object that has passed its schema check.

    `managers` are the `managedFields` that a server-side apply has computed.
    """
    resource = request.resource
    now = parts.clock.now()
    uid = new_uid(parts.rng)
    revision = obj["metadata"].pop("resourceVersion", None)
    sent = sent_fields.copy_sent_for_create(resource, obj, generated=generated)
    meta = prepare.prepare_for_create(request, obj, now=now, uid=uid)["metadata"]
    large = is_large(orjson.dumps(obj))
    await offload_if_long(
        partial(field_management.set_initial_managed_fields, request, obj, sent, managers),
        long=large,
    )

    def prepare_mutated(mutated: Object) -> Object:
        return prepare.prepare_for_create(
            request, normalize_mutated(resource, mutated, applied=request.applies), now=now, uid=uid
        )

    # A refusal names `web-`, which the client sent, and not the generated `web-x7k2p`.
    as_sent = replace(request, name=meta.get("generateName" if generated else "name", ""))
    attempt = AdmissionAttempt(AdmissionOperation.CREATE, as_sent, obj, normalize=prepare_mutated)
    await parts.admission.mutate(attempt, parts)
    with_final_name = replace(request, name=attempt.object["metadata"].get("name", ""))
    if with_final_name.name != meta.get("name", ""):  # a webhook or policy has chosen another name
        attempt.request = with_final_name
    finish = partial(prepare.validate_for_create, with_final_name, attempt.object)
    await validate_in_steps(finish, resource.strategy, attempt.object)

    # kube-apiserver refuses a resourceVersion only in its storage layer. So a refusal by admission
    # comes first, and a dry run passes. Admission gets a copy, whose guards are thrown away.
    if revision not in (None, "", "0") and not (request.dry_run or request.applies):
        await parts.admission.validate(replace(attempt, guards=[]), parts)
        raise BadRequestError("resourceVersion should not be set on objects to be created")

    make = partial(_admit_new_object, parts, attempt)
    if not (is_tracked_by_quota(request, parts) or is_summed_by_fence(request, parts)):
        return to_write_result(await parts.writer.create(with_final_name, make), created=True)
    # A ResourceQuota, or a fence (the limits of a tenant's namespace), counts this object. Such
    # creations run one at a time in a namespace, or all but one would conflict and be retried.
    if parts.list_cached(_WEBHOOKS):
        # Call the webhooks before taking the lock, so that a slow one delays no other request.
        # Their answers are remembered; the guards of this run are thrown away with the copy.
        await parts.admission.validate(replace(attempt, guards=[]), parts)
    async with parts.turns.lock_namespace(request.namespace, parts):
        return to_write_result(await parts.writer.create(with_final_name, make), created=True)


async def _admit_new_object(
    parts: RegistryDependencies, attempt: AdmissionAttempt, failures: int, guards: list[TxnGuard]
) -> bytes:
    """Run validating admission on a new object, and return its value.

    `failures` is the number of transactions that have already failed for the request.
    """
    if failures:
        await parts.admission.mutate_again(attempt, parts)
    await parts.admission.validate(attempt, parts)
    guards += attempt.guards
    return encode(attempt.object)
