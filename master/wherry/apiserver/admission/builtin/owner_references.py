"""OwnerReferencesPermissionEnforcement: an owner reference must not get round RBAC.

A client that changes an object's owners can have the garbage collector delete it, and so needs
`delete` on it. `blockOwnerDeletion` holds the owner back as a finalizer does, and so needs `update`
on the owner's `finalizers`. Kubernetes has the plugin off, OpenShift on.
Source: kubernetes `plugin/pkg/admission/gc`.
"""

from wherry.api import Object, kinds
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.verbs import RequestAttributes


class OwnerReferencesPermissionEnforcement(AdmissionPlugin):
    """Refuses changes of `ownerReferences` that the user has no right to."""

    def handles(self, operation: AdmissionOperation, kind: kinds.Kind, subresource: str) -> bool:
        """Apply to writes of objects and of their status, which may carry metadata."""
        return operation in (
            AdmissionOperation.CREATE,
            AdmissionOperation.UPDATE,
        ) and subresource in ("", "status")

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Require `delete` on the object and `update` on the finalizers of newly blocked owners.

        An owner is blocked by an ownerReference with `blockOwnerDeletion`.
        """
        new = _owner_references(attempt.object)
        old = _owner_references(attempt.old or {})
        request = attempt.request
        if new == old:
            return

        def require_permission(
            verb: str, kind: kinds.Kind, part: str, name: str, what: str
        ) -> None:
            namespace = request.namespace if kind.namespaced else ""
            asked = RequestAttributes(
                verb, kind.group, kind.version, kind.plural, part, namespace, name
            )
            if not view.authorizer.authorize(attempt.user, asked).allowed:
                resource = f"{kind.plural}/{part}" if part else kind.plural
                raise attempt.forbidden_error(
                    f'{what}: User "{attempt.user.name}" cannot {verb} resource "{resource}" '
                    f'in API group "{kind.group}"'
                )

        if attempt.operation is AdmissionOperation.UPDATE:
            what = "cannot set an ownerRef on a resource you can't delete"
            require_permission("delete", request.resource.kind, "", request.name, what)
        blocked = {each.get("uid") for each in old if each.get("blockOwnerDeletion")}
        for each in new:
            if not each.get("blockOwnerDeletion") or each.get("uid") in blocked:
                continue
            owner = view.catalogue.find_by_api_kind(each["apiVersion"], each["kind"])
            if owner is not None:
                what = (
                    "cannot set blockOwnerDeletion if an ownerReference refers to a resource "
                    "you can't set finalizers on"
                )
                require_permission("update", owner.kind, "finalizers", each["name"], what)
            elif not _may_finalize_anything(attempt, view):
                raise attempt.forbidden_error(
                    "cannot set blockOwnerDeletion in this case because cannot find RESTMapping "
                    f"for APIVersion {each['apiVersion']} Kind {each['kind']}"
                )


def _owner_references(obj: Object) -> list[Object]:
    return obj.get("metadata", {}).get("ownerReferences") or []


def _may_finalize_anything(attempt: AdmissionAttempt, view: AdmissionView) -> bool:
    """Tell whether the user may update all finalizers, as the garbage collector may."""
    anything = RequestAttributes("update", "*", "*", "*", "finalizers", "", "*")
    return view.authorizer.authorize(attempt.user, anything).allowed
