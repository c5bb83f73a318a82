"""The AdmissionRequest that webhooks and policies see, and how their changes reach the request."""

from wherry.api import kinds
from wherry.api.errors import BadRequestError
from wherry.apiserver.admission.chain import Object, Operation, Request, View
from wherry.apiserver.verbs import User
from wherry.kinds.resource import Resource


def name_of(request: Request) -> str:
    """Return the name of the object, also where it was generated."""
    if request.operation is Operation.CREATE and not request.action.subresource:
        return str(request.object["metadata"].get("name", ""))
    return request.action.name


async def admission_request(request: Request, version: Resource, view: View) -> Object:
    """Return the AdmissionRequest without its uid. The caller must not change the objects in it.

    Raises:
        StatusError: the objects cannot be converted to `version`.
    """
    action, name = request.action, name_of(request)
    requested = request.ctx.requested or action.resource
    objects = [request.object or None, request.old]
    if _is_converted(request, version):
        objects = [obj and await view.convert(obj, action.resource, version) for obj in objects]
    return {
        "kind": _kind(request, version),
        "resource": _resource(version),
        "requestKind": _kind(request, requested),
        "requestResource": _resource(requested),
        **_set(
            subResource=action.subresource,
            requestSubResource=action.subresource,
            name=name,
            namespace=name if action.resource.kind == kinds.NAMESPACE else action.namespace,
        ),
        "operation": request.operation.value,
        "userInfo": user_info(request.user),
        "object": objects[0],
        "oldObject": objects[1],
        "dryRun": request.ctx.dry_run,
        "options": _options(request),
    }


async def replace_object(request: Request, obj: Object, version: Resource, view: View) -> bool:
    """Continue with a mutated object, after schema and defaults; tell whether it differs.

    Fields that the server owns (uid, generation, managedFields) keep their values.

    Raises:
        StatusError: `obj` does not fit the schema of `version` or the URL, or the operation has no
            object to change.
    """
    if request.settle is None:
        raise BadRequestError(f"the object of a {request.operation} cannot be modified")
    if _is_converted(request, version):
        obj = await view.convert(obj, version, request.action.resource)
    new = request.settle(obj)
    if managers := request.object["metadata"].get("managedFields"):
        new["metadata"]["managedFields"] = managers
    if new == request.object:
        return False
    request.object, request.mutated = new, True
    return True


def user_info(user: User) -> Object:
    """Return a user as `authentication.k8s.io/v1 UserInfo`."""
    extra = {key: list(values) for key, values in user.extra.items()}
    return _set(username=user.name, uid=user.uid, groups=list(user.groups), extra=extra)


def _body(request: Request) -> tuple[str, str, str] | None:
    served = request.action.served
    return served.body if served else None


def _is_converted(request: Request, version: Resource) -> bool:
    return version is not request.action.resource and _body(request) is None


def _kind(request: Request, row: Resource) -> Object:
    group, version, kind = _body(request) or (row.kind.group, row.kind.version, row.kind.kind)
    return {"group": group, "version": version, "kind": kind}


def _resource(row: Resource) -> Object:
    return {"group": row.kind.group, "version": row.kind.version, "resource": row.kind.plural}


def _options(request: Request) -> Object | None:
    if request.operation is Operation.CONNECT:
        return None
    ctx, deletion = request.ctx, request.deletion
    options: Object = {
        "kind": f"{request.operation.title()}Options",
        "apiVersion": "meta.k8s.io/v1",
        **_set(dryRun=["All"] if ctx.dry_run else None),
    }
    if deletion is None:
        return options | _set(fieldManager=ctx.field_manager, fieldValidation=ctx.field_validation)
    if deletion.grace_s is not None:
        options["gracePeriodSeconds"] = deletion.grace_s
    preconditions = _set(uid=deletion.uid, resourceVersion=deletion.revision)
    preconditions |= dict.fromkeys(deletion.empty, "")
    return options | _set(propagationPolicy=deletion.propagation, preconditions=preconditions)


def _set(**fields: object) -> Object:
    """Leave out empty fields, as Go's `omitempty` does."""
    return {name: value for name, value in fields.items() if value}
