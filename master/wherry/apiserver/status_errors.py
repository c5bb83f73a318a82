"""The errors that the registry raises, with kube-apiserver's messages. Pure."""

from collections.abc import Sequence

from wherry.api.errors import (
    AlreadyExistsError,
    Cause,
    ConflictError,
    ForbiddenError,
    InternalError,
    InvalidError,
    NotFoundError,
    TimeoutStatusError,
    UnavailableError,
)
from wherry.kinds.resource import Resource

MODIFIED = (
    "the object has been modified; please apply your changes to the latest version and try again"
)

_LONGEST_CAUSE = 8192


class StoreDiskError(UnavailableError):
    """The store does not answer, and its disk cannot be written; the message has the remedy."""


def not_found(resource: Resource, name: str) -> NotFoundError:
    """Return the 404 error `pods "x" not found`."""
    kind = resource.kind
    message = f'{kind.qualified} "{name}" not found'
    return NotFoundError(message, name=name, kind=kind.plural, group=kind.group)


def resource_not_served() -> NotFoundError:
    """Return the 404 for a resource that is not served, as after its CRD was deleted."""
    return NotFoundError("the server could not find the requested resource")


def already_exists(resource: Resource, name: str) -> AlreadyExistsError:
    """Return the 409 error `pods "x" already exists`."""
    kind = resource.kind
    message = f'{kind.qualified} "{name}" already exists'
    return AlreadyExistsError(message, name=name, kind=kind.plural, group=kind.group)


def name_generation_failed(resource: Resource, name: str) -> AlreadyExistsError:
    """Return the error that no unique name could be generated; the client may retry."""
    kind = resource.kind
    message = (
        f'{kind.qualified} "{name}" already exists, the server was not able to generate a unique '
        "name for the object"
    )
    return AlreadyExistsError(
        message, name=name, kind=kind.plural, group=kind.group, retry_after_s=1
    )


def conflict(
    resource: Resource, name: str, why: str = MODIFIED, subresource: str = ""
) -> ConflictError:
    """Return the 409 error `Operation cannot be fulfilled on pods "x": why`."""
    kind = resource.kind
    part = f"{kind.plural}/{subresource}" if subresource else kind.plural
    qualified = f"{part}.{kind.group}" if kind.group else part
    message = f'Operation cannot be fulfilled on {qualified} "{name}": {why}'
    return ConflictError(message, name=name, kind=part, group=kind.group)


def forbidden(resource: Resource, name: str, why: str) -> ForbiddenError:
    """Return the 403 error `pods "x" is forbidden: why`."""
    kind = resource.kind
    message = f'{kind.qualified} "{name}" is forbidden: {why}'
    return ForbiddenError(message, name=name, kind=kind.plural, group=kind.group)


def invalid(resource: Resource, name: str, causes: Sequence[Cause]) -> InvalidError:
    """Return the 422 error `Pod "x" is invalid: field: message`; several causes form a list."""
    return invalid_kind(resource.kind.kind, resource.kind.group, name, causes)


def invalid_kind(kind: str, group: str, name: str, causes: Sequence[Cause]) -> InvalidError:
    """Return the Invalid error for a kind that is no resource, such as a review or an Eviction."""
    what = f"{kind}.{group}" if group else kind
    causes = [Cause(c.reason, _elide_middle(c.message), _elide_middle(c.field)) for c in causes]
    each = [f"{c.field}: {c.message}" for c in causes]
    text = each[0] if len(each) == 1 else f"[{', '.join(each)}]"
    message = f'{what} "{name}" is invalid: {text}'
    return InvalidError(message, name=name, kind=kind, group=group, causes=causes)


def _elide_middle(text: str) -> str:
    """Leave out the middle of a long text: a client reads only a few MiB of a refusal."""
    half = _LONGEST_CAUSE // 2
    return text if len(text) <= _LONGEST_CAUSE else f"{text[:half]}...{text[-half:]}"


def internal_error(why: str) -> InternalError:
    """Return the error `Internal error occurred: why`."""
    return InternalError(f"Internal error occurred: {why}", causes=[Cause("", why)])


def unknown_outcome(resource: Resource, name: str, cause: UnavailableError) -> TimeoutStatusError:
    """Return the 504 for a write that the store did not confirm, and that may have happened."""
    kind = resource.kind
    message = (
        f'the store did not confirm the write of {kind.qualified} "{name}" in time; '
        "it may have happened"
    )
    if isinstance(cause, StoreDiskError):
        message += f": {cause}"
    return TimeoutStatusError(message, name=name, kind=kind.plural, group=kind.group)
