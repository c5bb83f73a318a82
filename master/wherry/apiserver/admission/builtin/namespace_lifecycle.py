"""NamespaceLifecycle: objects need a namespace that exists and is not terminating."""

from wherry.api import kinds
from wherry.api.errors import Cause, ForbiddenError
from wherry.api.kinds import Kind
from wherry.apiserver import status_errors
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.write_plan import TxnGuard
from wherry.kinds.catalogue import BUILT_IN
from wherry.store.kv import Compare, CompareTarget, Put

IMMORTAL = ("default", "kube-system", "kube-public")
"""Namespaces that may not be deleted (kube-apiserver's NamespaceLifecycle)."""
_NAMESPACE = BUILT_IN[kinds.NAMESPACE]
_LIMITS = frozenset({kinds.LIMIT_RANGE, kinds.RESOURCE_QUOTA})


class NamespaceLifecycle(AdmissionPlugin):
    """Refuses to create objects in a namespace that does not exist or is terminating."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to creations in namespaces, and deletions of namespaces."""
        if operation is AdmissionOperation.DELETE:
            return kind == kinds.NAMESPACE
        return operation is AdmissionOperation.CREATE and kind.namespaced and not subresource

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse a creation in a missing or terminating namespace, before any other check."""
        if attempt.operation is not AdmissionOperation.CREATE:
            return
        name = attempt.request.namespace
        found = None if attempt.fresh else view.get_cached(_NAMESPACE, "", name)
        if found is None or found.index.metadata.deletion_timestamp:
            await view.wait_for_cache_sync()
            found = view.get_cached(_NAMESPACE, "", name)
        if found is None:
            raise status_errors.not_found(_NAMESPACE, name)
        if found.index.metadata.deletion_timestamp:
            raise _terminating_error(attempt)
        same = Compare(found.key, CompareTarget.MOD, "=", found.revision)
        limits = attempt.request.resource.kind in _LIMITS
        # The caches have one revision: whoever's namespace is current has seen all of its limits,
        # since these are written together with it.
        attempt.guards.append(
            TxnGuard(same, put=Put(found.key, found.stored_value) if limits else None)
        )

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse to delete the namespaces default, kube-system and kube-public."""
        if attempt.operation is AdmissionOperation.DELETE and attempt.request.name in IMMORTAL:
            raise attempt.forbidden_error("this namespace may not be deleted")


def _terminating_error(attempt: AdmissionAttempt) -> ForbiddenError:
    why = (
        f"unable to create new content in namespace {attempt.request.namespace} because it is "
        "being terminated"
    )
    error = attempt.forbidden_error(why)
    error.causes = (
        Cause(
            "NamespaceTerminating",
            f"namespace {attempt.request.namespace} is being terminated",
            "metadata.namespace",
        ),
    )
    return error
