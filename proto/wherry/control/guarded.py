"""Patches and deletions that hold only while the object is as the controller saw it, and events. Pure."""

from wherry.api.kinds import Kind
from wherry.api.objects import ObjectMeta
from wherry.control.framework import Delete, Emit, Json, Patch, reference


def patch(kind: Kind, meta: ObjectMeta, body: Json, subresource: str = "") -> Patch:
    """Merge `body` into this version of an object."""
    return Patch(kind, meta.namespace, meta.name, body, subresource, revision=meta.resource_version)


def patch_status(kind: Kind, meta: ObjectMeta, status: Json) -> Patch:
    """Merge fields into the status of this version of an object."""
    return patch(kind, meta, {"status": status}, "status")


def delete(kind: Kind, meta: ObjectMeta) -> Delete:
    """Delete this version of an object."""
    return Delete(kind, meta.namespace, meta.name, meta.uid, revision=meta.resource_version)


def remove_finalizer(kind: Kind, meta: ObjectMeta, finalizer: str) -> Patch:
    """Remove one finalizer and keep the others."""
    kept = [each for each in meta.finalizers if each != finalizer]
    return patch(kind, meta, {"metadata": {"finalizers": kept or None}})


def normal(kind: Kind, meta: ObjectMeta, reason: str, message: str) -> Emit:
    """Record an event of the type Normal."""
    return Emit(reference(kind, meta), "Normal", reason, message)


def warning(kind: Kind, meta: ObjectMeta, reason: str, message: str) -> Emit:
    """Record an event of the type Warning."""
    return Emit(reference(kind, meta), "Warning", reason, message)
