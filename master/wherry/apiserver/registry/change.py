"""Updates objects: replace, patch, apply, and the subresources that are parts of an object."""

from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from typing import Any

import msgspec
import orjson

from wherry.api import Object
from wherry.api.errors import AlreadyExistsError, Cause, InvalidError, NotFoundError
from wherry.api.times import format_time
from wherry.apiserver import refusal
from wherry.apiserver.admission.chain import Attempt, Operation
from wherry.apiserver.bodies.patch import copy_json
from wherry.apiserver.cache.storage import encode
from wherry.apiserver.long_work import computed, is_large, validated
from wherry.apiserver.plan import Current, Plan
from wherry.apiserver.registry import deletion, intent, managed, prepare
from wherry.apiserver.registry.create import create, create_checked
from wherry.apiserver.registry.managed import Edited
from wherry.apiserver.registry.parts import Parts, conformed, written
from wherry.apiserver.registry.request import apply_patch, check_subresource, refusal_of
from wherry.apiserver.registry.subresources import approval, ephemeral, resize, scale
from wherry.apiserver.verbs import ApiRequest, Written
from wherry.client.api import PatchType
from wherry.kinds.catalogue import normalize
from wherry.kinds.custom.validation import same
from wherry.kinds.resource import Resource
from wherry.kinds.rules.names import check_finalizer
from wherry.kinds.scale import SCALE_VIEW

Edit = Callable[[Object], Awaitable[Edited]]
"""Computes the changed object from the current one; called again after a conflict."""
_APPLY_ATTEMPTS = 8
"""How often an object may appear and vanish under an apply."""
_APART = frozenset({"apiVersion", "kind", "metadata", "status"})
"""The top-level fields that are not an object's content; the rest is its spec, or `data` and the
like."""
_WHOLE = ("", "scale")
"""Subresources that are validated as a change of the whole object."""


async def update(parts: Parts, request: ApiRequest, obj: Object) -> Written:

    async def replace(old: Object) -> Edited:
        prepare.check_uid(request, obj, old["metadata"]["uid"])
        return Edited(obj)

    try:
        return await _change(parts, request, replace)
    except NotFoundError:
        sent = _checked(request, Edited(obj))
        prepare.check_uid(request, sent, "")
        stated = sent["metadata"].get("resourceVersion")
        if request.subresource or stated or not request.resource.strategy.create_on_update:
            raise
        if request.may_create is not None:
            request.may_create()
        return await create(parts, request, obj)


async def patch(parts: Parts, request: ApiRequest, patch: Any, patch_type: PatchType) -> Written:

    async def patched(old: Object) -> Edited:
        merge = partial(apply_patch, request, old, patch, patch_type)
        made = await computed(merge, long=_is_large(patch))
        return Edited(made, refuse=refusal_of(made, patch, patch_type))

    if patch_type is PatchType.APPLY:
        return await _apply(parts, request, patch)
    return await _change(parts, request, patched)


async def _apply(parts: Parts, request: ApiRequest, patch: Any) -> Written:
    """Perform a server-side apply, creating the object if it does not exist."""
    now = parts.clock.now()
    check_subresource(request)
    large = _is_large(patch)
    config = await computed(partial(managed.configuration, request, patch), long=large)

    async def applied(old: Object) -> Edited:
        merge = partial(managed.apply, request, old, config, now=now)
        return await computed(merge, long=large or _is_large(old))

    for _ in range(_APPLY_ATTEMPTS):
        try:
            return await _change(parts, request, applied)
        except NotFoundError:
            if request.subresource:
                raise
        if request.may_create is not None:
            request.may_create()
        managed.check_absent(request, config)
        first = await applied({"metadata": {}})
        obj = await computed(partial(_checked, request, first), long=large)
        try:
            return await create_checked(parts, request, obj, first.managers)
        except AlreadyExistsError:
            continue  # another client has created it: apply to that object
    raise refusal.conflict(request.resource, request.name)


async def _change(parts: Parts, request: ApiRequest, edit: Edit) -> Written:
    check_subresource(request)
    now = parts.clock.now()
    memory: dict[Hashable, Any] = {}
    plan = _plan_whole if request.subresource in _WHOLE else _plan_part

    async def transform(current: Current) -> Plan:
        attempt = Attempt(Operation.UPDATE, request, fresh=current.fresh, memory=memory)
        return await plan(parts, attempt, current, edit, now)

    done = written(await parts.writer.change(request, transform))
    if request.subresource == "scale":
        return Written(orjson.dumps(scale.scale_of(request.resource, orjson.loads(done.object))))
    return done


async def _plan_part(
    parts: Parts, attempt: Attempt, current: Current, edit: Edit, now: float
) -> Plan:
    """Plan the update of a subresource such as `status`, which changes only its own fields."""
    request, old = attempt.request, current.decode()
    edited = await edit(old)
    sent = await computed(partial(_checked, request, edited), long=is_large(current.value))
    sent = await _mutated(parts, attempt, sent, old, partial(conformed, request.resource))
    prepare.check_part(request, sent, old)
    stored, asked = old, None
    if request.subresource == "status":
        asked = intent.of_status(request.resource, sent)
    else:
        old = await _comparable(request, old, sent, current)
    match request.subresource:
        case "status":
            sent = approval.dated(request, sent, old, now=now)
            check = partial(_update_status, request, sent, old)
            new = await validated(check, request.resource.strategy, old, old)
        case "approval":
            new = approval.decided(request, sent, old, now=now)
        case "ephemeralcontainers":
            new = ephemeral.added(request, sent, old)
        case "resize":
            new = resize.resized(request, sent, old)
        case _:
            new = _finalized(sent, old)
            prepare.check_status(request, new, old, _added_finalizers)
    attempt.object = managed.on_change(request, new, old, edited, asked, now=now)
    if request.subresource == "status":  # after the tracking: the writer does not own these times
        request.resource.strategy.date(attempt.object, old, format_time(now))
    await parts.admission.validate(attempt, parts)
    return Plan(_planned(request, attempt.object, old, stored, current).value, attempt.guards)


async def _plan_whole(
    parts: Parts, attempt: Attempt, current: Current, edit: Edit, now: float
) -> Plan:
    """Plan an update of the main resource, or of its `scale` subresource."""
    request = attempt.request
    resource, old = request.resource, current.decode()

    def settle(mutated: Object) -> Object:
        return prepare.begin_update(request, conformed(resource, mutated), old)

    if request.subresource == "scale":
        edited = await edit(old if request.applies else scale.scale_of(resource, old))
        made = edited.object if request.applies else _checked(request, edited)
        scale.check_uid(request, made, old)
        new = conformed(resource, made) if request.applies else scale.scaled(request, old, made)
    else:
        edited = await edit(old)
        new = await computed(partial(_checked, request, edited), long=is_large(current.value))
    stored, old = old, await _comparable(request, old, new, current)
    sent = Edited(new, edited.managers, new["metadata"].get("managedFields"))
    asked = None if request.applies else intent.of_update(resource, new)
    prepare.begin_update(request, new, old)
    resource.strategy.date(new, old, format_time(now))
    track = partial(managed.on_change, request, new, old, sent, asked, now=now)
    new = await computed(track, long=is_large(current.value))
    if request.subresource == "scale":
        wanted, was = scale.scale_of(resource, new), scale.scale_of(resource, old)
        wanted = await _mutated(parts, attempt, wanted, was, partial(conformed, SCALE_VIEW))
        new = scale.scaled(request, new, wanted) if attempt.mutated else new
    else:
        new = await _mutated(parts, attempt, new, old, settle)
    await validated(partial(prepare.finish_update, request, new, old), resource.strategy, new, old)
    await parts.admission.validate(attempt, parts)
    allocation = await parts.addresses.allocate(resource, new, old, again=current.fresh)
    plan = _planned(request, new, old, stored, current)
    also = parts.addresses.freed(resource, old) if plan.value is None else allocation.ops
    return Plan(plan.value, [*attempt.guards, *allocation.guards], also)


def _is_large(value: Any) -> bool:
    return is_large(orjson.dumps(value))


def _update_status(request: ApiRequest, sent: Object, old: Object) -> Object:
    """Validate a status update, and return the object with the sent status.

    For speed, the stored status is normalised only if validation fails without that.
    """
    try:
        return prepare.update_status(request, sent, old)
    except InvalidError:
        if request.resource.custom or "status" not in old:
            raise
        status = conformed(request.resource, {"status": old["status"]})["status"]
        return prepare.update_status(request, sent, old | {"status": status})


async def _comparable(request: ApiRequest, old: Object, new: Object, current: Current) -> Object:
    """Normalise the stored object as `new` is, so that only real changes count.

    Another release may have stored `hostNetwork: false`, or a field that the schema does not have.
    Fields that equal `new`'s are normalised already, so only the others are examined.
    """
    resource = request.resource
    names = (old.keys() | new.keys()) - _APART
    if resource.custom or all(old.get(name) == new.get(name) for name in names):
        return old

    def convert() -> Object:
        if all(_is_conformed(resource, name, old.get(name), new.get(name)) for name in names):
            return old
        known = conformed(resource, {name: old[name] for name in names if name in old})
        known["metadata"] = copy_json(old["metadata"])
        resource.strategy.default(known)
        kept = {name: value for name, value in old.items() if name in known or name not in names}
        return kept | {name: known[name] for name in names if name in known}

    return await computed(convert, long=is_large(current.value))


def _is_conformed(resource: Resource, name: str, old: Any, new: Any) -> bool:
    """Tell whether a stored field is already normalised wherever it differs from the new one."""
    if old == new:
        return True
    if name != "spec" or old is None or new is None:
        return bool(normalize(resource.kind, {name: old}, "Ignore")[0].get(name) == old)
    differing = {
        key: old.get(key) for key in old.keys() | new.keys() if old.get(key) != new.get(key)
    }
    known = normalize(resource.kind, {name: differing}, "Ignore")[0][name]
    return all(known.get(key) == value for key, value in differing.items())


def _planned(
    request: ApiRequest, new: Object, old: Object, stored: Object, current: Current
) -> Plan:
    """Return the `Plan` that stores `new`; `old` is the normalised form of `stored`.

    A spec or pod template that has not changed keeps its stored form. While masters are upgraded
    one by one, a controller of the earlier release would take a new form for a new template, and
    roll it out.
    """
    if request.applies and not request.resource.custom and managed.only_times_differ(new, old):
        return Plan(current.value)
    if old is not stored and new != old and "spec" in new and "spec" in stored:
        if new["spec"] == old["spec"]:
            new = {**new, "spec": stored["spec"]}
        elif (
            "template" in stored["spec"] and new["spec"].get("template") == old["spec"]["template"]
        ):
            new = {**new, "spec": {**new["spec"], "template": stored["spec"]["template"]}}
    return plan_of(request.resource, new, old, current)


async def _mutated(
    parts: Parts, attempt: Attempt, new: Object, old: Object, settle: Callable[[Object], Object]
) -> Object:
    """Return `new` after mutating admission."""
    attempt.object, attempt.old, attempt.settle = new, old, settle
    await parts.admission.mutate(attempt, parts)
    return attempt.object


def _checked(request: ApiRequest, edited: Edited) -> Object:
    """Return the edited object after its schema check; for `scale` the schema is Scale's."""
    if request.subresource == "scale":
        request = msgspec.structs.replace(request, resource=SCALE_VIEW)
    return prepare.check_types(request, edited.object, edited.refuse)


def plan_of(resource: Resource, new: Object, old: Object, current: Current) -> Plan:
    """Return the `Plan` for an update: store `new`, or keep the value if nothing changed.

    If the update removes the last finalizer of a terminating object, the plan deletes the object.
    """
    if same(new, old) if resource.custom else new == old:
        return Plan(current.value)
    if deletion.released(resource.kind, new):
        return Plan(None)
    return Plan(encode(new))


def _finalized(sent: Object, old: Object) -> Object:
    """Return a namespace with the `spec.finalizers` that were sent."""
    finalizers = sent.get("spec", {}).get("finalizers", [])
    return {**old, "spec": {"finalizers": finalizers} if finalizers else {}}


def _added_finalizers(new: Object, old: Object) -> list[Cause]:
    had = old.get("spec", {}).get("finalizers", ())
    return [
        cause
        for index, name in enumerate(new["spec"].get("finalizers", ()))
        if name not in had
        for cause in check_finalizer(f"spec.finalizers[{index}]", name)
    ]
