"""Builds the AdmissionRequest for webhooks and policies, and takes over their mutated object."""

from wherry.api import Object, kinds
from wherry.api.errors import BadRequestError
from wherry.apiserver.admission.chain import Attempt, Operation
from wherry.apiserver.admission.view import View
from wherry.apiserver.verbs import User
from wherry.kinds.resource import Resource


def name_of(attempt: Attempt) -> str:
    """Return the name of the request's object, including a name made from `generateName`."""
    if attempt.operation is Operation.CREATE and not attempt.request.subresource:
        return str(attempt.object["metadata"].get("name", ""))
    return attempt.request.name


async def admission_request(attempt: Attempt, version: Resource, view: View) -> Object:
    """Return the AdmissionRequest without its uid. The caller must not change the objects in it.

    Raises:
        StatusError: the objects cannot be converted to `version`.
    """
    request, name = attempt.request, name_of(attempt)
    requested = attempt.request.requested or request.resource
    objects = [attempt.object or None, attempt.old]
    if _is_converted(attempt, version):
        objects = [obj and await view.convert(obj, request.resource, version) for obj in objects]
    return {
        "kind": _kind(attempt, version),
        "resource": _resource(version),
        "requestKind": _kind(attempt, requested),
        "requestResource": _resource(requested),
        **_set(
            subResource=request.subresource,
            requestSubResource=request.subresource,
            name=name,
            namespace=name if request.resource.kind == kinds.NAMESPACE else request.namespace,
        ),
        "operation": attempt.operation.value,
        "userInfo": user_info(attempt.user),
        "object": objects[0],
        "oldObject": objects[1],
        "dryRun": attempt.request.dry_run,
        "options": _options(attempt),
    }


async def replace_object(attempt: Attempt, obj: Object, version: Resource, view: View) -> bool:
    """Default and validate the mutated `obj`, put it in `attempt`, and tell whether it changed.

    Fields that the server owns (uid, generation, managedFields) keep their values.

    Raises:
        StatusError: `obj` does not fit the schema of `version` or the URL, or the operation has no
            object to change.
    """
    if attempt.settle is None:
        raise BadRequestError(f"the object of a {attempt.operation} cannot be modified")
    if _is_converted(attempt, version):
        obj = await view.convert(obj, version, attempt.request.resource)
    new = attempt.settle(obj)
    if managers := attempt.object["metadata"].get("managedFields"):
        new["metadata"]["managedFields"] = managers
    if new == attempt.object:
        return False
    attempt.object, attempt.mutated = new, True
    return True


def user_info(user: User) -> Object:
    """Return a user as `authentication.k8s.io/v1 UserInfo`."""
    extra = {key: list(values) for key, values in user.extra.items()}
    return _set(username=user.name, uid=user.uid, groups=list(user.groups), extra=extra)


def _body(attempt: Attempt) -> tuple[str, str, str] | None:
    served = attempt.request.served
    return served.body if served else None


def _is_converted(attempt: Attempt, version: Resource) -> bool:
    return version is not attempt.request.resource and _body(attempt) is None


def _kind(attempt: Attempt, row: Resource) -> Object:
    group, version, kind = _body(attempt) or (row.kind.group, row.kind.version, row.kind.kind)
    return {"group": group, "version": version, "kind": kind}


def _resource(row: Resource) -> Object:
    return {"group": row.kind.group, "version": row.kind.version, "resource": row.kind.plural}


def _options(attempt: Attempt) -> Object | None:
    if attempt.operation is Operation.CONNECT:
        return None
    request, deletion = attempt.request, attempt.deletion
    options: Object = {
        "kind": f"{attempt.operation.title()}Options",
        "apiVersion": "meta.k8s.io/v1",
        **_set(dryRun=["All"] if request.dry_run else None),
    }
    if deletion is None:
        return options | _set(
            fieldManager=request.field_manager, fieldValidation=request.field_validation
        )
    if deletion.grace_s is not None:
        options["gracePeriodSeconds"] = deletion.grace_s
    preconditions = _set(uid=deletion.uid, resourceVersion=deletion.revision)
    preconditions |= dict.fromkeys(deletion.empty, "")
    return options | _set(propagationPolicy=deletion.propagation, preconditions=preconditions)


def _set(**fields: object) -> Object:
    """Return the keyword arguments whose values are not empty, as Go's `omitempty` does."""
    return {name: value for name, value in fields.items() if value}
