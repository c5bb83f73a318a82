"""`adminAccess` reaches devices that other pods use, so a namespace has to be labelled for it."""

from typing import Final

import orjson

from wherry.api import kinds
from wherry.apiserver.access.authorization.references import values_at
from wherry.apiserver.admission.chain import Attempt, Object, Operation, Plugin
from wherry.apiserver.admission.view import View
from wherry.kinds.catalogue import BUILT_IN

_LABEL: Final = "resource.kubernetes.io/admin-access"
_PATHS: Final = (
    "spec.devices.requests.exactly.adminAccess",
    "spec.spec.devices.requests.exactly.adminAccess",
    "status.allocation.devices.results.adminAccess",
)


def _asked(obj: Object) -> set[str]:
    return {path for path in _PATHS if any(values_at(obj, path))}


class DeviceAdminAccess(Plugin):
    """Refuses claims with `adminAccess` in a namespace without the label."""

    def handles(self, operation: Operation, kind: kinds.Kind, subresource: str) -> bool:
        """Select claims and their templates."""
        return kind in (kinds.RESOURCE_CLAIM, kinds.RESOURCE_CLAIM_TEMPLATE)

    async def validate(self, attempt: Attempt, view: View) -> None:
        """Refuse a new request or allocation with `adminAccess` in other namespaces."""
        if _asked(attempt.object) <= _asked(attempt.old or {}):
            return
        found = await view.find(
            BUILT_IN[kinds.NAMESPACE], "", attempt.request.namespace, fresh=True
        )
        labels = orjson.loads(found.object)["metadata"].get("labels", {}) if found else {}
        if labels.get(_LABEL) != "true":
            needs = f"the `{_LABEL}: true` label on the containing namespace"
            raise attempt.forbidden(f"admin access to devices requires {needs}")
