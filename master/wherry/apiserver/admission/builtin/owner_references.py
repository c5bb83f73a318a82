"""OwnerReferencesPermissionEnforcement: an owner reference must not get round RBAC.

A client that changes an object's owners can have the garbage collector delete it, and so needs
`delete` on it. `blockOwnerDeletion` holds the owner back as a finalizer does, and so needs `update`
on the owner's `finalizers`. Kubernetes has the plugin off, OpenShift on.
Source: kubernetes `plugin/pkg/admission/gc`.
"""

from wherry.api import Object, kinds
from wherry.apiserver.admission.chain import Attempt, Operation, Plugin
from wherry.apiserver.admission.view import View
from wherry.apiserver.verbs import Attributes


class OwnerReferencesPermissionEnforcement(Plugin):
    """Refuses changes of `ownerReferences` that the user has no right to."""

    def handles(self, operation: Operation, kind: kinds.Kind, subresource: str) -> bool:
        """Apply to writes of objects and of their status, which may carry metadata."""
        return operation in (Operation.CREATE, Operation.UPDATE) and subresource in ("", "status")

    async def validate(self, attempt: Attempt, view: View) -> None:
        """Require `delete` on the object and `update` on the finalizers of newly blocked owners.

        An owner is blocked by an ownerReference with `blockOwnerDeletion`.
        """
        new, old, request = _owners(attempt.object), _owners(attempt.old or {}), attempt.request
        if new == old:
            return

        def require(verb: str, kind: kinds.Kind, part: str, name: str, what: str) -> None:
            namespace = request.namespace if kind.namespaced else ""
            asked = Attributes(verb, kind.group, kind.version, kind.plural, part, namespace, name)
            if not view.authorizer.decide(attempt.user, asked).allowed:
                resource = f"{kind.plural}/{part}" if part else kind.plural
                raise attempt.forbidden(
                    f'{what}: User "{attempt.user.name}" cannot {verb} resource "{resource}" '
                    f'in API group "{kind.group}"'
                )

        if attempt.operation is Operation.UPDATE:
            what = "cannot set an ownerRef on a resource you can't delete"
            require("delete", request.resource.kind, "", request.name, what)
        blocked = {each.get("uid") for each in old if each.get("blockOwnerDeletion")}
        for each in new:
            if not each.get("blockOwnerDeletion") or each.get("uid") in blocked:
                continue
            owner = view.catalogue.find(each["apiVersion"], each["kind"])
            if owner is not None:
                what = (
                    "cannot set blockOwnerDeletion if an ownerReference refers to a resource "
                    "you can't set finalizers on"
                )
                require("update", owner.kind, "finalizers", each["name"], what)
            elif not _may_finalize_anything(attempt, view):
                raise attempt.forbidden(
                    "cannot set blockOwnerDeletion in this case because cannot find RESTMapping "
                    f"for APIVersion {each['apiVersion']} Kind {each['kind']}"
                )


def _owners(obj: Object) -> list[Object]:
    return obj.get("metadata", {}).get("ownerReferences") or []


def _may_finalize_anything(attempt: Attempt, view: View) -> bool:
    """Tell whether the user may update all finalizers, as the garbage collector may."""
    anything = Attributes("update", "*", "*", "*", "finalizers", "", "*")
    return view.authorizer.decide(attempt.user, anything).allowed
