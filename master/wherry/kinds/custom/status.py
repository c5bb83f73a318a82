"""Decides the status of a CustomResourceDefinition: accepted names and conditions. Pure.

A name is accepted unless another kind of the group has it. A definition is established, and its
kind served, once all its names are accepted. It stays so if a later change of names conflicts: it
keeps the names that it had.
"""

import base64
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from wherry.api import Object
from wherry.api.times import format_time
from wherry.kinds import pem
from wherry.kinds.columns import has_condition

Verdict = tuple[bool, str, str]
"""Status, reason and message of a condition."""
CLEANUP: Final = "customresourcecleanup.apiextensions.k8s.io"
"""The finalizer that keeps a definition until its objects are gone."""
APPROVAL: Final = "api-approved.kubernetes.io"
_RIVALS: Final = (("plural", "singular", "shortNames"), ("kind", "listKind"))
"""The fields of a definition's `names` whose values must be unique within an API group, in two
separate sets."""


def storage_version(spec: Object) -> str:
    """Return the name of a definition's storage version; "" if an invalid spec has none."""
    return next((v.get("name", "") for v in spec.get("versions", ()) if v.get("storage")), "")


def is_established(crd: Object) -> bool:
    """Tell whether a CustomResourceDefinition is Established, and so its kind is served."""
    return has_condition(crd, "Established")


def reconcile(crd: Object, taken: Iterable[Object], *, now: float) -> Object:
    """Return the `status` that a CRD should have: `acceptedNames` and conditions.

    `taken` holds the accepted names of the other CRDs in the API group. It is read only if `crd`
    asks for a new name, so a pass over all CRDs takes linear time.
    """
    accepted, verdict = _accept_names(crd, taken)
    verdicts = {
        "NamesAccepted": verdict,
        "Established": _established_condition(crd, named=verdict[0]),
    }
    if (approved := api_approval_condition(crd)) is not None:
        verdicts["KubernetesAPIApprovalPolicyConformant"] = approved
    if "deletionTimestamp" in crd["metadata"]:
        verdicts["Terminating"] = (
            (True, "InstanceDeletionInProgress", "CustomResource deletion is in progress")
            if CLEANUP in crd["metadata"].get("finalizers", ())
            else (False, "InstanceDeletionCompleted", "removed all instances")
        )
    status = crd.get("status", {})
    conditions = list(_merge_conditions(status.get("conditions", ()), verdicts, format_time(now)))
    return {**status, "acceptedNames": accepted, "conditions": conditions}


def _accept_names(crd: Object, taken: Iterable[Object]) -> tuple[Object, Verdict]:
    wanted = crd["spec"]["names"]
    had = crd.get("status", {}).get("acceptedNames", {})
    accepted = dict(wanted)
    verdict = (True, "NoConflicts", "no conflicts found")
    others = () if wanted == had else tuple(taken)
    for rivals in _RIVALS:
        used = {name for other in others for field in rivals for name in _name_set(other, field)}
        for field in rivals:
            if conflicts := (_name_set(wanted, field) - _name_set(had, field)) & used:
                accepted[field] = had.get(field)
                message = ", ".join(f'"{name}" is already in use' for name in sorted(conflicts))
                verdict = (False, f"{field[0].upper()}{field[1:]}Conflict", message)
    return {"plural": "", "kind": ""} | {k: v for k, v in accepted.items() if v}, verdict


def _name_set(names: Object, field: str) -> set[str]:
    found = names.get(field) or ()
    return {found} if isinstance(found, str) else set(found)


def _established_condition(crd: Object, *, named: bool) -> Verdict:
    if not is_established(crd):
        if not named:
            return False, "NotAccepted", "not all names are accepted"
        if has_invalid_ca_bundle(crd):
            return False, "InvalidCABundle", "The conversion webhook CABundle is invalid"
    return True, "InitialNamesAccepted", "the initial names have been accepted"


def has_invalid_ca_bundle(crd: Object) -> bool:
    """Tell whether the conversion webhook has a `caBundle` without certificates."""
    bundle = crd["spec"]["conversion"].get("webhook", {}).get("clientConfig", {}).get("caBundle")
    return bool(bundle) and not any(pem.parse_pem_blocks(base64.b64decode(bundle)))


def api_approval_condition(crd: Object) -> Verdict | None:
    """Return a CRD's `KubernetesAPIApprovalPolicyConformant` as (status, reason, message).

    The result is None unless the CRD's group is under `k8s.io` or `kubernetes.io`.
    """
    if not f".{crd['spec'].get('group')}".endswith((".k8s.io", ".kubernetes.io")):
        return None
    text = crd["metadata"].get("annotations", {}).get(APPROVAL, "")
    must = f'protected groups must have approval annotation "{APPROVAL}"'
    see = "see https://github.com/kubernetes/enhancements/pull/1111"
    if not text:
        return False, "MissingAnnotation", f"{must}, {see}"
    if text.startswith("unapproved"):
        return False, "UnapprovedAnnotation", f'not approved: "{text}"'
    if all(text.partition("://")):
        return True, "ApprovedAnnotation", f"approved in {text}"
    how = 'with either a URL or a reason starting with "unapproved"'
    return False, "InvalidAnnotation", f"{must} {how}, {see}"


def _merge_conditions(
    old: Sequence[Object], verdicts: dict[str, Verdict], now: str
) -> Iterator[Object]:
    """Yield a CRD's conditions: those in `verdicts`, then the `old` ones of other types.

    A condition whose status is unchanged keeps its `lastTransitionTime`.
    """
    dates = {(each.get("type"), each.get("status")): each.get("lastTransitionTime") for each in old}
    for name, (holds, reason, message) in verdicts.items():
        yield {
            "type": name,
            "status": str(holds),
            "lastTransitionTime": dates.get((name, str(holds))) or now,
            "reason": reason,
            "message": message,
        }
    yield from (each for each in old if each.get("type") not in verdicts)
