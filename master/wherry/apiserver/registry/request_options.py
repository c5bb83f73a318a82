"""Interprets requests: preconditions, subresources, options and patches. No I/O."""

from typing import Any

import orjson

from wherry.api import Object
from wherry.api.errors import (
    BadRequestError,
    ConflictError,
    InvalidError,
    MethodNotAllowedError,
    NotFoundError,
    StatusError,
    UnsupportedMediaError,
)
from wherry.api.kinds import CUSTOM_RESOURCE_DEFINITION, NAMESPACE, Kind
from wherry.apiserver import status_errors
from wherry.apiserver.bodies.go_format import go_value
from wherry.apiserver.bodies.patch import drop_nulls_in_lists, json_patch, merge_patch
from wherry.apiserver.bodies.strategic_merge import strategic_merge_patch
from wherry.apiserver.verbs import ApiRequest, DeleteOptions, decode_delete_options
from wherry.client.api import PatchType
from wherry.kinds.rules import fields
from wherry.kinds.schema import GVK, Refuse, TypeProblem
from wherry.kinds.schema.scalar import json_type

VIEWS = ("", "status", "approval", "ephemeralcontainers", "resize")
"""Subresources that are read as the object itself."""
_CHANGEABLE = ("status", "scale", "finalize", "approval", "ephemeralcontainers", "resize")


def eviction_options(request: ApiRequest, body: Object) -> tuple[DeleteOptions, bool]:
    """Return the delete options in an Eviction, and whether they ask for a dry run.

    Raises:
        BadRequestError: the eviction is of another pod.
        InvalidError: as the same options of a DELETE.
    """
    name = (body.get("metadata") or {}).get("name", "")
    if name and name != request.name:
        raise BadRequestError("name in URL does not match name in Eviction object")
    return decode_delete_options(body.get("deleteOptions") or {})


def check_delete_preconditions(request: ApiRequest, old: Object, options: DeleteOptions) -> None:
    """Refuse a delete whose `preconditions` (uid, resourceVersion) do not match the object.

    Raises:
        ConflictError: uid or resourceVersion is not the stored one's.
    """
    meta = old["metadata"]
    if (options.uid or "uid" in options.empty) and options.uid != meta["uid"]:
        gone = "The object might have been deleted and then recreated"
        raise _precondition_error(request, "UID", options.uid, meta["uid"], gone)
    stated = options.revision or "resourceVersion" in options.empty
    if stated and options.revision != meta["resourceVersion"]:
        changed = "The object might have been modified"
        raise _precondition_error(
            request, "ResourceVersion", options.revision, meta["resourceVersion"], changed
        )


def _precondition_error(
    request: ApiRequest, what: str, expected: str, actual: str, guess: str
) -> ConflictError:
    """Return the Conflict for a failed delete precondition, in Kubernetes' words."""
    kind = request.resource.kind
    if kind in (NAMESPACE, CUSTOM_RESOURCE_DEFINITION):  # their storage checks before it
        why = (
            f"Precondition failed: {what} in precondition: {expected}, {what} in object meta: "
            f"{actual}"
        )
        return status_errors.conflict(request.resource, request.name, why)
    name = f"{kind.kind}.{kind.group}" if kind.group else kind.kind
    return ConflictError(
        f'Operation cannot be fulfilled on {name} "{request.name}": the {what} in the precondition '
        f"({expected}) does not match the {what} in record ({actual}). {guess}",
        name=request.name,
        kind=kind.kind,
        group=kind.group,
    )


def check_subresource(request: ApiRequest) -> None:
    """Refuse to change a subresource that the kind does not have.

    Raises:
        NotFoundError, MethodNotAllowedError: the subresource is unknown, or cannot be changed.
    """
    if request.subresource and (
        request.served_subresource is None or request.subresource not in _CHANGEABLE
    ):
        raise not_served_error(request, "update")


def not_served_error(request: ApiRequest, verb: str) -> StatusError:
    """Return the 404 for an unknown subresource, or the 405 for a `verb` that it lacks."""
    if request.served_subresource is None:
        return NotFoundError("the server could not find the requested resource")
    return MethodNotAllowedError(
        f"the server does not allow this method on the requested resource: {verb} "
        f"{request.resource.kind.qualified}/{request.subresource}"
    )


def _require_object_patch(patch: Any, message: str = "") -> Object:
    if not isinstance(patch, dict):
        raise BadRequestError(
            f"{message}json: cannot unmarshal {json_type(patch)} into Go value of type "
            "map[string]interface {}"
        )
    return patch


def apply_patch(request: ApiRequest, old: Object, patch: Any, patch_type: PatchType) -> Object:
    """Return the object `old` with a JSON, merge or strategic merge patch applied.

    Raises:
        BadRequestError, InvalidError: the patch is malformed or does not apply.
        UnsupportedMediaError: the kind does not know this kind of patch.
    """
    match patch_type:
        case PatchType.JSON:
            return json_patch(old, patch)
        case PatchType.STRATEGIC if request.resource.custom is not None:
            accepted = ", ".join(each for each in PatchType if each is not patch_type)
            raise UnsupportedMediaError(
                "the body of the request was in an unknown format - accepted media types include: "
                f"{accepted}"
            )
        case PatchType.STRATEGIC if request.subresource != "scale":
            return strategic_merge_patch(
                old, _require_object_patch({} if patch is None else patch), request.resource.kind
            )
        case PatchType.MERGE | PatchType.STRATEGIC:
            if patch is None:
                raise BadRequestError("Invalid JSON Patch")
            patch = _require_object_patch(patch, "error decoding patch: ")
            merged: Object = merge_patch(old, drop_nulls_in_lists(patch, old))
            if patch_type is PatchType.STRATEGIC:
                # Kubernetes reads the result as a Scale whatever it says; Ansible names the
                # Deployment.
                return merged | {name: old[name] for name in ("apiVersion", "kind")}
            return merged
        case PatchType.APPLY:
            raise UnsupportedMediaError("an apply cannot be handled as a plain patch")


def patch_error_builder(made: Object, patch: Any, patch_type: PatchType) -> Refuse:
    """Return the function that builds the 422 if the patched object `made` breaks the schema.

    The error quotes a strategic merge patch itself, and for other patches the result.
    """

    def build_error(kind: Kind | GVK, problem: TypeProblem) -> InvalidError:  # noqa: ARG001  (a Refuse)
        why = problem.message
        value = ""
        if patch_type is PatchType.STRATEGIC:
            why = problem.converted or why
            value = go_value(patch)
        else:
            value = orjson.dumps(made, option=orjson.OPT_SORT_KEYS).decode()
        cause = fields.invalid("patch", value, why)
        return InvalidError(f' "" is invalid: patch: {cause.message}', causes=[cause])

    return build_error
