"""Builds the AdmissionRequest for webhooks and policies, and takes over their mutated object."""

from wherry.api import Object, kinds
from wherry.api.errors import BadRequestError
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.verbs import User
from wherry.kinds.resource import Resource


def object_name(attempt: AdmissionAttempt) -> str:
    """Return the name of the request's object, including a name made from `generateName`."""
    if attempt.operation is AdmissionOperation.CREATE and not attempt.request.subresource:
        return str(attempt.object["metadata"].get("name", ""))
    return attempt.request.name


async def admission_request(
    attempt: AdmissionAttempt, version: Resource, view: AdmissionView
) -> Object:
    """Return the AdmissionRequest without its uid. The caller must not change the objects in it.

    Raises:
        StatusError: the objects cannot be converted to `version`.
    """
    request = attempt.request
    name = object_name(attempt)
    requested = attempt.request.requested or request.resource
    objects = [attempt.object or None, attempt.old]
    if _needs_conversion(attempt, version):
        objects = [obj and await view.convert(obj, request.resource, version) for obj in objects]
    return {
        "kind": _group_version_kind(attempt, version),
        "resource": _group_version_resource(version),
        "requestKind": _group_version_kind(attempt, requested),
        "requestResource": _group_version_resource(requested),
        **_omit_empty(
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
        "options": _operation_options(attempt),
    }


async def replace_object(
    attempt: AdmissionAttempt, obj: Object, version: Resource, view: AdmissionView
) -> bool:
    """Default and validate the mutated `obj`, put it in `attempt`, and tell whether it changed.

    Fields that the server owns (uid, generation, managedFields) keep their values.

    Raises:
        StatusError: `obj` does not fit the schema of `version` or the URL, or the operation has no
            object to change.
    """
    if attempt.normalize is None:
        raise BadRequestError(f"the object of a {attempt.operation} cannot be modified")
    if _needs_conversion(attempt, version):
        obj = await view.convert(obj, version, attempt.request.resource)
    new = attempt.normalize(obj)
    if managers := attempt.object["metadata"].get("managedFields"):
        new["metadata"]["managedFields"] = managers
    if new == attempt.object:
        return False
    attempt.object = new
    attempt.mutated = True
    return True


def user_info(user: User) -> Object:
    """Return a user as `authentication.k8s.io/v1 UserInfo`."""
    extra = {key: list(values) for key, values in user.extra.items()}
    return _omit_empty(username=user.name, uid=user.uid, groups=list(user.groups), extra=extra)


def _subresource_body_gvk(attempt: AdmissionAttempt) -> tuple[str, str, str] | None:
    served = attempt.request.served_subresource
    return served.body if served else None


def _needs_conversion(attempt: AdmissionAttempt, version: Resource) -> bool:
    return version is not attempt.request.resource and _subresource_body_gvk(attempt) is None


def _group_version_kind(attempt: AdmissionAttempt, row: Resource) -> Object:
    group, version, kind = _subresource_body_gvk(attempt) or (
        row.kind.group,
        row.kind.version,
        row.kind.kind,
    )
    return {"group": group, "version": version, "kind": kind}


def _group_version_resource(row: Resource) -> Object:
    return {"group": row.kind.group, "version": row.kind.version, "resource": row.kind.plural}


def _operation_options(attempt: AdmissionAttempt) -> Object | None:
    if attempt.operation is AdmissionOperation.CONNECT:
        return None
    request = attempt.request
    deletion = attempt.deletion
    options: Object = {
        "kind": f"{attempt.operation.title()}Options",
        "apiVersion": "meta.k8s.io/v1",
        **_omit_empty(dryRun=["All"] if request.dry_run else None),
    }
    if deletion is None:
        return options | _omit_empty(
            fieldManager=request.field_manager, fieldValidation=request.field_validation
        )
    if deletion.grace_s is not None:
        options["gracePeriodSeconds"] = deletion.grace_s
    preconditions = _omit_empty(uid=deletion.uid, resourceVersion=deletion.revision)
    preconditions |= dict.fromkeys(deletion.empty, "")
    return options | _omit_empty(
        propagationPolicy=deletion.propagation, preconditions=preconditions
    )


def _omit_empty(**fields: object) -> Object:
    """Return the keyword arguments whose values are not empty, as Go's `omitempty` does."""
    return {name: value for name, value in fields.items() if value}
