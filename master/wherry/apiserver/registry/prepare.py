"""Prepares an object for the store: metadata, defaults, validation. No I/O.

    create:  schema -> metadata filled -> strategy.prepare_create -> defaults
             -> (admission) -> validate
    update:  schema -> metadata carried over -> strategy.prepare_update -> defaults
             -> (admission) -> validate
    status:  everything but the status carried over -> validate_status

Admission comes before validation because it may change the object; the registry calls it.
"""

from collections.abc import Callable, Sequence

from wherry.api import Object
from wherry.api.errors import BadRequestError, Cause, ConflictError
from wherry.api.times import format_time
from wherry.apiserver import status_errors
from wherry.apiserver.verbs import ApiRequest
from wherry.kinds.catalogue import get_field_warnings, normalize
from wherry.kinds.rules import fields
from wherry.kinds.rules.names import validate_metadata, validate_metadata_update
from wherry.kinds.rules.ratchet import drop_ratcheted_errors
from wherry.kinds.schema import Refuse
from wherry.kinds.schema.type_check import Check
from wherry.kinds.strategy import keep_field

_SERVER_OWNED = (
    "uid",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "resourceVersion",
    "selfLink",
    "managedFields",
)
_ALWAYS_FROM_STORED = ("creationTimestamp", "generation")
_FROM_STORED_IF_SET = ("deletionTimestamp", "deletionGracePeriodSeconds")
_FROM_STORED_IF_NOT_SENT = ("name", "namespace", "uid", "generateName")
_DROPPED_FROM_SENT = ("selfLink", "managedFields")
_NEVER_EMPTY = ("labels", "annotations", "finalizers", "ownerReferences")


def check_types(request: ApiRequest, obj: Object, refuse: Refuse | None = None) -> Object:
    """Return a copy of `obj` normalised by its kind's schema; add warnings to `request`.

    With strict field validation, unknown and repeated fields are refused.

    Args:
        request: Names the kind and the field validation.
        obj: The body of the request, or the result of its patch.
        refuse: Makes the error for the result of a patch.

    Raises:
        BadRequestError: another kind was sent, or a value has the wrong type.
    """
    if not isinstance(obj, dict):
        raise BadRequestError("the object provided is unrecognized: it is not a JSON object")
    resource = request.resource
    kind = resource.kind
    api_version = kind.api_version
    sent = (obj.get("apiVersion") or api_version, obj.get("kind") or kind.kind)
    if sent != (api_version, kind.kind):
        raise BadRequestError(
            f"the object provided is unrecognized (must be of type {kind.kind}): got "
            f'kind "{sent[1]}" of apiVersion "{sent[0]}", expected "{kind.kind}" of "{api_version}"'
        )
    # What the decoder has found wrong, such as duplicate fields; strict validation refuses it.
    body_problems = [warning for warning in request.warnings if warning not in request.advice]
    check: Check | None = None
    if resource.custom is not None:
        schema = resource.custom.structural_schema
        check = schema.prune_applied if request.applies else schema.prune
    out, warnings = normalize(
        kind, obj, request.field_validation, found=body_problems, refuse=refuse, check=check
    )
    request.warnings.extend(w for w in warnings if w not in request.warnings)
    out["apiVersion"] = api_version
    out["kind"] = kind.kind
    if not isinstance(out.get("metadata"), dict):
        out["metadata"] = {}
    if len(out["metadata"].get("ownerReferences") or ()) > 1:
        is_patch = refuse is not None
        _drop_duplicate_owners(request, out["metadata"], patched=is_patch)
    _add_warnings_for_valid_object(request, get_field_warnings().for_object(kind, out))
    _add_warnings_for_valid_object(request, resource.strategy.sent_warnings(out))
    return out


def _add_warnings_for_valid_object(request: ApiRequest, warnings: Sequence[str]) -> None:
    """Add warnings that the REST handler withdraws if the object then fails validation."""
    request.if_valid += warnings
    for text in warnings:
        request.add_advisory_warning(text)


def _drop_duplicate_owners(request: ApiRequest, meta: Object, *, patched: bool) -> None:
    """Remove duplicate `ownerReferences`, and warn of them."""
    kept: dict[object, Object] = {}
    repeated = [
        owner.get("uid", "")
        for owner in meta["ownerReferences"]
        if kept.setdefault(tuple(sorted(owner.items())), owner) is not owner
    ]
    if not repeated:
        return
    meta["ownerReferences"] = list(kept.values())
    when = " after mutating admission happens" if patched else ""
    warning = (
        f".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner "
        "references in 1.20+, and may reject such requests as early as 1.24; please fix your "
        f"requests; duplicate UID(s) observed: {', '.join(repeated)}"
    )
    request.add_advisory_warning(warning)


def prepare_for_create(request: ApiRequest, obj: Object, *, now: float, uid: str) -> Object:
    """Fill the metadata of a new object (which has passed `check_types`) and apply defaults.

    Raises:
        BadRequestError: the object contradicts the URL.
    """
    meta = obj["metadata"]
    if meta.get("resourceVersion") not in (None, "", "0"):
        raise BadRequestError("resourceVersion should not be set on objects to be created")
    check_name_and_namespace(request, obj)
    for field in _SERVER_OWNED:
        meta.pop(field, None)
    _drop_empty_metadata(meta)
    if request.name:
        meta["name"] = request.name
    if request.resource.kind.namespaced:
        meta["namespace"] = request.namespace
    meta["uid"] = uid
    meta["creationTimestamp"] = format_time(now)
    strategy = request.resource.strategy
    if strategy.generation and strategy.starts_at_generation_one:
        meta["generation"] = 1
    strategy.prepare_create(obj)
    strategy.default(obj)
    strategy.set_timestamps(obj, None, meta["creationTimestamp"])
    return obj


def check_name_and_namespace(request: ApiRequest, obj: Object) -> None:
    """Refuse an object whose namespace or name differs from the URL's; fill in its namespace.

    Raises:
        BadRequestError: the namespace or the name differs, or the name is missing.
    """
    meta = obj["metadata"]
    if request.resource.kind.namespaced:
        if meta.get("namespace", request.namespace) not in ("", request.namespace):
            raise BadRequestError(
                "the namespace of the provided object does not match the namespace sent on the "
                "request"
            )
        meta["namespace"] = request.namespace
    else:
        meta.pop("namespace", None)
    name = meta.get("name", "")
    if request.name and not name:
        raise BadRequestError(
            f"the name of the object ({request.name} based on URL) was undeterminable: "
            "name must be provided"
        )
    if request.name and name != request.name:
        raise BadRequestError(
            f"the name of the object ({name}) does not match the name on the URL ({request.name})"
        )


def validate_for_create(request: ApiRequest, obj: Object) -> None:
    """Validate a new object, and add the warnings of its kind to `request`.

    Raises:
        InvalidError: the object is invalid; the error lists all causes.
    """
    causes = fields.collect_errors(
        lambda: _validate_object_metadata(request, obj),
        lambda: _validate_generation(obj["metadata"].get("generation", 0)),
        lambda: request.resource.strategy.validate(obj),
        lambda: request.resource.strategy.validate_create(obj),
    )
    if causes:
        raise status_errors.invalid(request.resource, obj["metadata"].get("name", ""), causes)
    _add_warnings_for_valid_object(request, request.resource.strategy.warnings(obj))


def _validate_generation(generation: int) -> list[Cause]:
    why = "must be greater than or equal to 0"
    return [fields.invalid("metadata.generation", generation, why)] if generation < 0 else []


def prepare_for_update(request: ApiRequest, new: Object, old: Object) -> Object:
    """Prepare an update: copy server-owned fields from `old` to `new`, and apply defaults.

    Raises:
        BadRequestError: the object contradicts the URL.
        ConflictError: its resourceVersion is not the stored one's.
        InvalidError: the object has no resourceVersion, and its kind needs one.
    """
    check_name_and_namespace(request, new)
    check_preconditions(request, new, old)
    copy_server_metadata(new["metadata"], old["metadata"])
    request.resource.strategy.prepare_update(new, old)
    request.resource.strategy.default(new)
    return new


def check_preconditions(request: ApiRequest, new: Object, old: Object) -> None:
    """Refuse an update whose resourceVersion is stale, or is missing although required.

    The uid of a PUT is checked before, by `check_uid`.

    Raises:
        ConflictError: resourceVersion is not the stored one's.
        InvalidError: there is no resourceVersion, and the kind needs one.
    """
    meta = new["metadata"]
    was = old["metadata"]
    stated = meta.get("resourceVersion")
    if stated and stated != "0":
        if stated != was["resourceVersion"]:
            raise status_errors.conflict(request.resource, request.name)
    elif not request.resource.strategy.unconditional_update:
        cause = Cause(
            "FieldValueInvalid",
            "Invalid value: 0: must be specified for an update",
            "metadata.resourceVersion",
        )
        kind = request.resource.kind  # upstream names the resource here, not the kind
        raise status_errors.invalid_kind(kind.plural, kind.group, request.name, [cause])


def check_uid(request: ApiRequest, sent: Object, actual: str) -> None:
    """Raise `ConflictError` if the object `sent` has a uid other than the stored one, `actual`.

    `actual` is "" for an object that was deleted. A patch that changes the uid is refused
    elsewhere, as a change of an immutable field (`validate_metadata_update`).
    """
    meta = sent.get("metadata")
    uid = meta.get("uid") if isinstance(meta, dict) else None
    if isinstance(uid, str) and uid not in ("", actual):
        raise failed_precondition(request, "UID", uid, actual)


def check_subresource_identity(request: ApiRequest, sent: Object, old: Object) -> None:
    """Refuse the update of a subresource with another name, resourceVersion or uid.

    Raises:
        BadRequestError: the object contradicts the URL.
        ConflictError: its resourceVersion is not the stored one's.
        InvalidError: its uid is not the stored one's, or it has no resourceVersion and its kind
            needs one.
    """
    check_name_and_namespace(request, sent)
    check_preconditions(request, sent, old)
    uid = sent["metadata"].get("uid")
    if uid and uid != old["metadata"]["uid"]:
        cause = fields.invalid("metadata.uid", uid, fields.IMMUTABLE)
        raise status_errors.invalid(request.resource, request.name, [cause])


def failed_precondition(
    request: ApiRequest, what: str, expected: str, actual: str
) -> ConflictError:
    """Return the 409 for a failed UID or ResourceVersion precondition, in upstream's wording.

    `what` names the precondition; `expected` is the client's value, and `actual` the stored one.
    """
    key = request.resource.storage_key(request.namespace, request.name).decode()
    why = (
        f"StorageError: invalid object, Code: 4, Key: {key}, ResourceVersion: 0, "
        f"AdditionalErrorMsg: Precondition failed: {what} in precondition: "
        f"{expected}, {what} in object meta: {actual}"
    )
    return status_errors.conflict(request.resource, request.name, why)


def copy_server_metadata(meta: Object, was: Object) -> None:
    """Copy the server-owned fields of the stored metadata `was` into the new metadata `meta`."""
    for field in _ALWAYS_FROM_STORED:
        keep_field(meta, was, field)
    for field in _FROM_STORED_IF_SET:
        # If only the client has set the field, it stays, so that validation refuses the update.
        if field in was:
            meta[field] = was[field]
    for field in _FROM_STORED_IF_NOT_SENT:
        if not meta.get(field) and field in was:
            meta[field] = was[field]
    for field in _DROPPED_FROM_SENT:
        meta.pop(field, None)
    _drop_empty_metadata(meta)
    meta["resourceVersion"] = was["resourceVersion"]


def _drop_empty_metadata(meta: Object) -> None:
    """Remove empty `labels`, `annotations`, `finalizers` and `ownerReferences` from `meta`."""
    for field in _NEVER_EMPTY:
        if not meta.get(field):
            meta.pop(field, None)


def validate_and_bump_generation(request: ApiRequest, new: Object, old: Object) -> None:
    """Validate an update, and increment `metadata.generation` if the kind's spec changed.

    Raises:
        InvalidError: the update is invalid; the error lists all causes.
    """
    strategy = request.resource.strategy
    checks = [lambda: strategy.validate_update(new, old), lambda: strategy.validate(new)]
    causes = fields.collect_errors(
        lambda: validate_metadata_update(new["metadata"], old["metadata"]),
        lambda: _validate_object_metadata(request, new),
        *(checks if strategy.update_errors_first else reversed(checks)),
    )
    if causes := drop_ratcheted_errors(causes, lambda: strategy.validate(old)):
        raise status_errors.invalid(request.resource, request.name, _unique(causes))
    _bump_generation(request, new, old)
    _add_warnings_for_valid_object(request, strategy.update_warnings(new, old))


def update_containers(
    request: ApiRequest, old: Object, spec: Object, causes: Callable[[Object], list[Cause]]
) -> Object:
    """Return the pod `old` with the new `spec` of a `resize` or `ephemeralcontainers` update.

    Args:
        request: Names the pod.
        old: The stored pod.
        spec: The new spec. It is defaulted in place, so parts shared with `old` must already have
            their defaults.
        causes: Returns the subresource's own validation errors for the new pod.

    Raises:
        InvalidError: the new pod is invalid; the error lists all causes.
    """
    new = {**old, "metadata": dict(old["metadata"]), "spec": spec}
    request.resource.strategy.default(new)
    wrong = fields.collect_errors(
        lambda: request.resource.strategy.validate(new), lambda: causes(new)
    )
    if wrong := drop_ratcheted_errors(wrong, lambda: request.resource.strategy.validate(old)):
        raise status_errors.invalid(request.resource, request.name, _unique(wrong))
    _bump_generation(request, new, old)
    return new


def _bump_generation(request: ApiRequest, new: Object, old: Object) -> None:
    if request.resource.strategy.generation and request.resource.strategy.bumps_generation(
        new, old
    ):
        new["metadata"]["generation"] = old["metadata"].get("generation", 0) + 1


def update_status(request: ApiRequest, new: Object, old: Object) -> Object:
    """Return `old` with the status of `new` and the metadata that may go with it, validated.

    Raises:
        InvalidError: the status is invalid; the error lists all causes.
    """
    out = with_status(request, new, old)
    request.resource.strategy.prepare_status(out, old)
    check_status(request, out, old, request.resource.strategy.validate_status)
    return out


def with_status(request: ApiRequest, new: Object, old: Object) -> Object:
    """Return `old` with the status of `new`, and the metadata that a status update may set."""
    out = {k: v for k, v in old.items() if k != "status"}
    if "status" in new:
        out["status"] = new["status"]
    out["metadata"] = dict(old["metadata"])
    for field in request.resource.strategy.status_metadata:
        keep_field(out["metadata"], new["metadata"], field)
    return out


def check_status(
    request: ApiRequest, out: Object, old: Object, validate: Callable[[Object, Object], list[Cause]]
) -> None:
    """Validate a status update, and the metadata that changes with it.

    Raises:
        InvalidError: the status or the metadata is invalid; the error lists all causes.
    """
    checks = [lambda: validate(out, old)]
    if out["metadata"] != old["metadata"]:
        checks.append(lambda: validate_metadata_update(out["metadata"], old["metadata"]))
        checks.append(lambda: _validate_object_metadata(request, out))
    of_old = (lambda: request.resource.strategy.validate(old), lambda: validate(old, old))
    if causes := drop_ratcheted_errors(fields.collect_errors(*checks), *of_old):
        raise status_errors.invalid(request.resource, request.name, _unique(causes))


def _validate_object_metadata(request: ApiRequest, obj: Object) -> list[Cause]:
    strategy = request.resource.strategy
    namespaced = request.resource.kind.namespaced
    return validate_metadata(
        obj["metadata"],
        strategy.check_name,
        namespaced=namespaced,
        any_finalizer=strategy.any_finalizer,
    )


def _unique(causes: list[Cause]) -> list[Cause]:
    return list(dict.fromkeys(causes))
