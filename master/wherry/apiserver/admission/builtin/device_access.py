"""Admission of DRA `adminAccess`, which needs a namespace label: it reaches other pods' devices."""

from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.apiserver import status_errors
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.resource_claim_status import allocation_results
from wherry.kinds.rules import fields

_LABEL: Final = "resource.kubernetes.io/admin-access"


def _admin_access_paths(obj: Object) -> dict[str, str]:
    """Return the field path of the first `adminAccess` among a claim's requests, and its results.

    The result maps the path of each list to the path of the field. Upstream also reports only the
    first.
    """
    spec = obj.get("spec", {})
    requests = spec.get("spec", spec).get("devices", {}).get("requests", ())
    lists = {
        "spec.devices.requests": [request.get("exactly", {}) for request in requests],
        "status.allocation.devices.results": allocation_results(obj),
    }
    found: dict[str, str] = {}
    for path, entries in lists.items():
        for index, entry in enumerate(entries):
            if entry.get("adminAccess"):
                found.setdefault(path, f"{path}[{index}].adminAccess")
    return found


class DeviceAdminAccess(AdmissionPlugin):
    """Refuses ResourceClaims with `adminAccess` outside namespaces that are labelled for it.

    The label is `resource.kubernetes.io/admin-access: "true"`.
    """

    def handles(self, operation: AdmissionOperation, kind: kinds.Kind, subresource: str) -> bool:
        """Apply to ResourceClaims and ResourceClaimTemplates."""
        return kind in (kinds.RESOURCE_CLAIM, kinds.RESOURCE_CLAIM_TEMPLATE)

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse newly added `adminAccess` unless the namespace has the admin-access label."""
        granted = _admin_access_paths(attempt.old or {})
        asked = [
            at for part, at in _admin_access_paths(attempt.object).items() if part not in granted
        ]
        if not asked:
            return
        found = await view.find(
            BUILT_IN[kinds.NAMESPACE], "", attempt.request.namespace, fresh=True
        )
        labels = orjson.loads(found.object)["metadata"].get("labels", {}) if found else {}
        if labels.get(_LABEL) != "true":
            needs = f"the `{_LABEL}: true` label on the containing namespace"
            cause = fields.forbidden(asked[0], f"admin access to devices requires {needs}")
            name = attempt.object["metadata"]["name"]
            raise status_errors.invalid(attempt.request.resource, name, [cause])
