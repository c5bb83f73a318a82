"""The identity of a StatefulSet's pods: names, labels, and the claims that follow a name. Pure.

Pod `web-2` of the set `web` mounts the PersistentVolumeClaim `data-web-2` for the claim template
`data`. A pod that is made again under its name finds its claim again, unless the retention
policy gave the claim an owner, with which it goes:

    whenDeleted  whenScaled   owner of the claims of a wanted pod   ... of a pod that is scaled away
    Retain       Retain       none                                  none
    Delete       Retain       the set                               the set
    Retain       Delete       none                                  the pod
    Delete       Delete       the set                               the pod

Source: kubernetes `pkg/controller/statefulset/stateful_set_utils.go`.
"""

from collections.abc import Iterator
from typing import Any, Final

from wherry.api import Json
from wherry.api.kinds import PERSISTENT_VOLUME_CLAIM, POD, STATEFUL_SET
from wherry.api.objects import ObjectMeta, OwnerReference, Pod
from wherry.control.framework import Action, controller_reference
from wherry.controllers.views import ControllerRevision, StatefulSet, to_dict
from wherry.controllers.workload.ownership import set_owners_patch
from wherry.controllers.workload.revision_history import POD_REVISION, revision_template
from wherry.controllers.workload.template import new_pod

POD_NAME: Final = "statefulset.kubernetes.io/pod-name"
POD_INDEX: Final = "apps.kubernetes.io/pod-index"
DELETE: Final = "Delete"


def pod_name(sts: StatefulSet, ordinal: int) -> str:
    """Return the name of the StatefulSet's pod `ordinal`, such as `web-2`."""
    return f"{sts.metadata.name}-{ordinal}"


def ordinal_of(sts: StatefulSet, pod: Pod) -> int | None:
    """Return the ordinal in the pod's name; None unless the name is `STATEFULSET-N`."""
    text = pod.metadata.name.removeprefix(f"{sts.metadata.name}-")
    if not text.isdecimal() or pod.metadata.name != pod_name(sts, int(text)):
        return None
    return int(text)


def identity_labels(sts: StatefulSet, ordinal: int) -> dict[str, str]:
    """Return the `pod-name` and `pod-index` labels of the StatefulSet's pod `ordinal`."""
    return {POD_NAME: pod_name(sts, ordinal), POD_INDEX: str(ordinal)}


def build_stateful_pod(sts: StatefulSet, ordinal: int, revision: ControllerRevision) -> Json:
    """Build the StatefulSet's pod `ordinal` from the pod template in `revision`."""
    template = revision_template(revision)
    claimed = {
        name: {"name": name, "persistentVolumeClaim": {"claimName": claim}}
        for name, claim in claim_names(sts, ordinal)
    }
    own: list[Json] = (template.get("spec") or {}).get("volumes") or []
    volumes = [*claimed.values(), *(v for v in own if v.get("name") not in claimed)]
    name = pod_name(sts, ordinal)
    spec = {
        "hostname": name,
        "subdomain": sts.spec.service_name or None,
        "volumes": volumes or None,
    }
    return new_pod(
        STATEFUL_SET,
        sts.metadata,
        template,
        name=name,
        labels={**identity_labels(sts, ordinal), POD_REVISION: revision.metadata.name},
        spec={key: value for key, value in spec.items() if value},
    )


def claim_names(sts: StatefulSet, ordinal: int) -> Iterator[tuple[str, str]]:
    """Yield (volumeClaimTemplate name, PVC name) for each claim of the pod `ordinal`."""
    for template in sts.spec.volume_claim_templates:
        name = (template.get("metadata") or {}).get("name", "")
        yield name, f"{name}-{pod_name(sts, ordinal)}"


def new_claims(sts: StatefulSet, ordinal: int) -> Iterator[Json]:
    """Yield the PersistentVolumeClaims of the pod `ordinal`, built from `volumeClaimTemplates`."""
    names = claim_names(sts, ordinal)
    retention = sts.spec.persistent_volume_claim_retention_policy
    owned = retention.when_deleted == DELETE
    for template, (_, name) in zip(sts.spec.volume_claim_templates, names, strict=True):
        meta = template.get("metadata") or {}
        made: Json = {
            "name": name,
            "namespace": sts.metadata.namespace,
            "labels": {**(meta.get("labels") or {}), **sts.spec.selector.match_labels},
        }
        made |= {key: meta[key] for key in ("annotations", "finalizers") if meta.get(key)}
        owners = list(meta.get("ownerReferences") or ())
        if owned and not any(each.get("controller") for each in owners):
            owners.append(controller_reference(STATEFUL_SET, sts.metadata))
        if owners:
            made["ownerReferences"] = owners
        yield {
            "apiVersion": PERSISTENT_VOLUME_CLAIM.api_version,
            "kind": PERSISTENT_VOLUME_CLAIM.kind,
            "metadata": made,
            "spec": template.get("spec") or {},
        }


def is_owned_by_pod(claim: ObjectMeta, name: str) -> bool:
    """Tell whether a PVC is owned by a pod called `name`, and so is deleted with that pod."""
    return any((ref.kind, ref.name) == (POD.kind, name) for ref in claim.owner_references)


def is_owned_by_deleted_set(claim: ObjectMeta, sts: StatefulSet) -> bool:
    """Tell whether a PVC's only owners are deleted StatefulSets with the same name as `sts`.

    The garbage collector is about to delete such a claim.
    """
    owners = claim.owner_references
    own = sts.metadata
    return bool(owners) and all(
        (ref.kind, ref.name) == (STATEFUL_SET.kind, own.name) and ref.uid != own.uid
        for ref in owners
    )


def pvc_owner_patch(
    sts: StatefulSet, pod: Pod, claim: ObjectMeta, *, wanted: bool
) -> Action | None:
    """Return the patch that sets a PVC's owner by the retention policy; None if none is due.

    A claim that has another controller, or an owner of the same name that is gone, is left
    as it is: the garbage collector or somebody else decides about it.

    Args:
        sts: The set.
        pod: The pod that mounts the claim.
        claim: The claim's metadata.
        wanted: Whether the set still wants the pod.
    """
    uids = (sts.metadata.uid, pod.metadata.uid)
    ours = [ref for ref in claim.owner_references if _refers_to_set_or_pod(ref, sts, pod)]
    others = [ref for ref in claim.owner_references if ref not in ours]
    if any(ref.uid not in uids for ref in ours) or any(ref.controller for ref in others):
        return None
    owners = _desired_pvc_owners(sts, pod, wanted=wanted)
    if [to_dict(ref) for ref in ours] == owners:
        return None
    return set_owners_patch(PERSISTENT_VOLUME_CLAIM, claim, [*map(to_dict, others), *owners])


def _refers_to_set_or_pod(ref: OwnerReference, sts: StatefulSet, pod: Pod) -> bool:
    return (ref.kind, ref.name) in (
        (STATEFUL_SET.kind, sts.metadata.name),
        (POD.kind, pod.metadata.name),
    )


def _desired_pvc_owners(sts: StatefulSet, pod: Pod, *, wanted: bool) -> list[dict[str, Any]]:
    retention = sts.spec.persistent_volume_claim_retention_policy
    if not wanted and retention.when_scaled == DELETE:
        return [controller_reference(POD, pod.metadata)]
    if retention.when_deleted == DELETE:
        return [controller_reference(STATEFUL_SET, sts.metadata)]
    return []
