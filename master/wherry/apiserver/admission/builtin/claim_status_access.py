"""Authorizes the parts of a ResourceClaim's status separately.

A DRA driver must write `resourceclaims/status` to report its devices, and its account is on every
node. It must not be able to allocate a claim, which the agent trusts. So each part needs a right on
a further subresource, which exists only in RBAC rules:

    part                      resource                  verb, for a patch       scope
    allocation, reservedFor   resourceclaims/binding    patch                   the whole cluster
    devices                   resourceclaims/driver     arbitrary-node:patch    the driver's name

`associated-node:patch` is enough for a ServiceAccount whose pod runs on the node of the allocation.
Source: kubernetes `pkg/registry/resource/utils.go`.
"""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.api.kinds import RESOURCE_CLAIM, Kind
from wherry.apiserver import status_errors
from wherry.apiserver.access.gate import forbidden_error
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.apiserver.verbs import RequestAttributes, User
from wherry.kinds.rules import fields

_NODE_NAME: Final = "authentication.kubernetes.io/node-name"


class ClaimStatusAccess(AdmissionPlugin):
    """Refuses changes to parts of a ResourceClaim's status that the user has no right to."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to updates of a ResourceClaim's status."""
        return (kind, subresource) == (RESOURCE_CLAIM, "status")

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Answer 422 with a cause for each right that is missing, as Kubernetes does."""
        if causes := list(_missing_rights(attempt, view)):
            raise status_errors.invalid(attempt.request.resource, attempt.request.name, causes)


def _missing_rights(attempt: AdmissionAttempt, view: AdmissionView) -> Iterator[Cause]:
    request = attempt.request
    user = attempt.user
    new = attempt.object.get("status", {})
    old = (attempt.old or {}).get("status", {})
    group = RESOURCE_CLAIM.group
    plural = RESOURCE_CLAIM.plural
    binding = RequestAttributes(request.verb, group, RESOURCE_CLAIM.version, plural, "binding")
    binds = any(new.get(part) != old.get(part) for part in ("allocation", "reservedFor"))
    if binds and not view.authorizer.authorize(user, binding).allowed:
        yield fields.forbidden(
            "status.allocation",
            "changing status.allocation or status.reservedFor requires "
            f'resource="{plural}/binding", verb="{request.verb}" permission: '
            f"{forbidden_error(user, binding)}",
        )
    if "allocation" not in new:  # a deallocation drops what every driver has reported
        return
    verbs = [f"arbitrary-node:{request.verb}"]
    if _runs_on_allocated_node(user, new["allocation"]):
        verbs.insert(0, f"associated-node:{request.verb}")
    for driver in _drivers_with_changes(old.get("devices", []), new.get("devices", [])):
        of_driver = replace(binding, subresource="driver", namespace=request.namespace, name=driver)
        asked = [replace(of_driver, verb=verb) for verb in verbs]
        if not any(view.authorizer.authorize(user, each).allowed for each in asked):
            yield fields.forbidden(
                "status.devices",
                f'changing status.devices requires resource="{plural}/driver", '
                f'verb="[{" ".join(verbs)}]" permission: {forbidden_error(user, asked[0])}',
            )


def _drivers_with_changes(old: list[Object], new: list[Object]) -> list[str]:
    """Return the drivers of the entries of `status.devices` that are added, changed or removed."""
    changed = (each for each in (*old, *new) if each not in old or each not in new)
    return sorted({each.get("driver", "") for each in changed})


def _runs_on_allocated_node(user: User, allocation: Object) -> bool:
    """Tell whether the user is a ServiceAccount in a pod on the only node that has the devices."""
    nodes = list(user.extra.get(_NODE_NAME, ()))
    if not user.name.startswith("system:serviceaccount:") or len(nodes) != 1:
        return False
    only_there = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": nodes}]}
    return bool(allocation.get("nodeSelector") == {"nodeSelectorTerms": [only_there]})
