"""Creates a pod's ResourceClaims from their templates, and names them in the pod's status. Pure.

The names are generated. After a crash between the two writes, the controller finds a claim by its
owner and annotation. Source: kubernetes `pkg/controller/resourceclaim`.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final

from wherry.api.kinds import POD, RESOURCE_CLAIM, RESOURCE_CLAIM_TEMPLATE
from wherry.api.objects import Pod
from wherry.api.objects.pod import PodResourceClaim
from wherry.api.objects.resource_claim import MAX_CONSUMERS, claim_name, resource_claim_keys
from wherry.control.framework import (
    CONTROLLER_UID,
    NOTHING,
    Action,
    Caches,
    Create,
    Environment,
    Index,
    OutcomeEvents,
    Result,
    Source,
    controller_keys,
    controller_reference,
    controller_uid_index,
    reference,
)
from wherry.control.guarded import patch_status, warning
from wherry.controllers.views import to_dict

POD_CLAIM_NAME: Final = "resource.kubernetes.io/pod-claim-name"
_BY_OWNER: Final = Index(RESOURCE_CLAIM, CONTROLLER_UID, controller_uid_index)
_FAILED: Final = "FailedResourceClaimCreation"


def _claim_and_template_keys(pod: Pod) -> Iterable[str]:
    entries = pod.spec.resource_claims
    if not entries:
        return ()
    names = (each.resource_claim_name or each.resource_claim_template_name for each in entries)
    return [f"{pod.metadata.namespace}/{name}" for name in names]


_BY_NAMED: Final = Index(POD, "resourceClaimOrTemplate", _claim_and_template_keys)


def _pod_keys(_caches: Caches, _old: Any, new: Pod | None) -> Iterable[str]:
    return (new.metadata.key,) if new is not None and new.spec.resource_claims else ()


def _referencing_pod_keys(caches: Caches, old: Any, new: Any) -> Iterable[str]:
    return [p.metadata.key for p in caches[POD].by_index(_BY_NAMED.name, (new or old).metadata.key)]


class PodClaimsController:
    """Creates a pod's ResourceClaims from their templates."""

    name = "resourceclaim-controller"
    indices = (_BY_NAMED, _BY_OWNER)
    sources = (
        Source(POD, _pod_keys),
        Source(RESOURCE_CLAIM, controller_keys(POD)),
        Source(RESOURCE_CLAIM, _referencing_pod_keys),
        Source(RESOURCE_CLAIM_TEMPLATE, _referencing_pod_keys),
    )

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Create the missing ResourceClaims of the pod `key`, and name them in its status."""
        pod: Pod | None = env.caches[POD].get(key)
        if pod is None or not pod.active or not env.current:
            return NOTHING
        return Result(
            [*_template_claim_actions(pod, env.caches), *_reserved_for_patches(pod, env.caches)]
        )


def _template_claim_actions(pod: Pod, caches: Caches) -> Iterator[Action]:
    owned = [c.metadata for c in caches[RESOURCE_CLAIM].by_index(CONTROLLER_UID, pod.metadata.uid)]
    statuses = {each.name: each for each in pod.status.resource_claim_statuses}
    for entry in pod.spec.resource_claims:
        made = sorted(m.name for m in owned if m.annotations.get(POD_CLAIM_NAME) == entry.name)
        if entry.resource_claim_name or claim_name(entry, statuses.values()) in ("", *made):
            continue
        if made:
            statuses[entry.name] = PodResourceClaim(name=entry.name, resource_claim_name=made[0])
        else:
            yield _create_claim_action(pod, entry, caches)
    if (desired := tuple(statuses.values())) != pod.status.resource_claim_statuses:
        yield patch_status(POD, pod.metadata, {"resourceClaimStatuses": to_dict(list(desired))})


def _create_claim_action(pod: Pod, entry: PodResourceClaim, caches: Caches) -> Action:
    meta = pod.metadata
    name = entry.resource_claim_template_name
    about = f"PodResourceClaim {entry.name}"
    template = caches[RESOURCE_CLAIM_TEMPLATE].get(f"{meta.namespace}/{name}")
    if template is None:
        return warning(POD, meta, _FAILED, f'{about}: resource claim template "{name}" not found')
    given = template.spec.get("metadata", {})
    metadata = {
        "generateName": f"{meta.name[:40].rstrip('.')}-{entry.name[:16]}-",
        "labels": given.get("labels", {}),
        "annotations": given.get("annotations", {}) | {POD_CLAIM_NAME: entry.name},
        "ownerReferences": [controller_reference(POD, meta)],
    }
    told = OutcomeEvents(reference(POD, meta), failure=(_FAILED, f"{about}: {{error}}"))
    body = {"metadata": metadata, "spec": template.spec.get("spec", {})}
    return Create(RESOURCE_CLAIM, meta.namespace, body, telling=told)


def _reserved_for_patches(pod: Pod, caches: Caches) -> Iterator[Action]:
    """Yield patches that add an already bound pod to `reservedFor` of its allocated claims.

    A pod that bypassed the scheduler gets its reservations in this way.
    """
    keys = resource_claim_keys(pod) if pod.spec.node_name else ()
    for claim in filter(None, map(caches[RESOURCE_CLAIM].get, keys)):
        room = len(claim.status.reserved_for) < MAX_CONSUMERS and not claim.metadata.deleting
        if room and claim.status.allocation and not claim.is_reserved_for(pod.metadata.uid):
            yield patch_status(RESOURCE_CLAIM, claim.metadata, claim.reserving(pod.metadata))
