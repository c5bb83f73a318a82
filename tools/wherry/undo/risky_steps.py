"""Decides which steps need a consent of their own, because they end a protection. Pure.

A step is compared with its *baseline*: the object that exists, or the one that was deleted together
with its namespace. So a deleted namespace gets its bindings back unasked, but not one that was
revoked an hour before the deletion. Where the effect cannot be known, the step needs consent.
"""

from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from wherry.api import Json
from wherry.api import kinds as k
from wherry.api.objects import fence
from wherry.api.quantity import parse_quantity
from wherry.api.volumes import backup
from wherry.apiserver.access.authorization.rule import parse_role_rules, uncovered_rules
from wherry.control.explanation import Ref
from wherry.pki import node_record
from wherry.undo.user_written_fields import TOKEN

BINDINGS: Final = (k.ROLE_BINDING, k.CLUSTER_ROLE_BINDING)
MESH_POLICIES: Final = "security.istio.io"
_ADMISSION: Final = "admissionregistration.k8s.io"
_LOGINS: Final = (TOKEN, "bootstrap.kubernetes.io/token")
_ENFORCE: Final = "pod-security.kubernetes.io/enforce"
_LEVELS: Final = {"baseline": 1, "restricted": 2}
_USER_PREFIX: Final = f"system:serviceaccount:{fence.USERS}:"


class Consent(StrEnum):
    """A value of `wherry undo --allow`."""

    ACCESS = "access"
    EMPTY_VOLUMES = "empty-volumes"
    DELETE_VOLUMES = "delete-volumes"
    REPLACE_DATA = "replace-data"
    PARTIAL_SETS = "partial-sets"


@dataclass(frozen=True, slots=True)
class Risk:
    """Why a step needs a consent; a step with a second risk needs the consent `also` too."""

    consent: Consent
    reason: str
    also: Consent | None = None

    def missing_consents(self, given: Collection[Consent]) -> list[Consent]:
        """Return the consents that the step needs besides `given`."""
        return [each for each in (self.consent, self.also) if each and each not in given]


def restricts_namespace(ref: Ref) -> bool:
    """Tell whether an object restricts its namespace, and must be there before anything runs."""
    limits = (k.RESOURCE_QUOTA, k.LIMIT_RANGE, k.NETWORK_POLICY)
    return ref.kind in limits or ref.kind.group == MESH_POLICIES


def subject_user_name(subject: Json) -> str:
    """Return the user of `wherry user add` that a binding's subject names, or ""."""
    name: str = subject["name"]
    if subject["kind"] == "ServiceAccount":
        return name if subject.get("namespace") == fence.USERS else ""
    is_user = subject["kind"] == "User" and name.startswith(_USER_PREFIX)
    return name.removeprefix(_USER_PREFIX) if is_user else ""


def describe_widened_access(ref: Ref, old: Json | None, new: Json, *, is_isolated: bool) -> str:
    """Say which access the change from `old` to `new` gives, or which protection it ends; else "".

    `is_isolated` says that the namespace has other NetworkPolicies. Without them all traffic is
    allowed, so a new policy cannot allow more.
    """
    kind = ref.kind
    if kind in (k.ROLE, k.CLUSTER_ROLE):
        return _describe_wider_role(ref, old or {"metadata": {}}, new)
    if kind in BINDINGS:
        return _describe_wider_binding(old, new)
    if kind == k.NETWORK_POLICY:
        return _describe_wider_policy(old, new["spec"], is_isolated=is_isolated)
    if kind == k.SECRET:
        return "makes a token valid again" if old is None and new.get("type") in _LOGINS else ""
    if kind == k.CONFIG_MAP and node_record.LABEL in new["metadata"].get("labels", {}):
        return _describe_readmission(old or new, new)
    if kind.group == MESH_POLICIES and (old or {}).get("spec") != new.get("spec"):
        return "changes which requests the mesh accepts"
    return _describe_weaker_limits(ref, old, new) if old else ""


def _describe_readmission(old: Json, new: Json) -> str:
    was, record = (node_record.parse_record(each.get("data", {})) for each in (old, new))
    is_wider = was.is_removed or record.not_before_s < was.not_before_s
    return "makes a node's certificates valid again" if is_wider and not record.is_removed else ""


def _describe_wider_role(ref: Ref, old: Json, new: Json) -> str:
    if rule := next(uncovered_rules(parse_role_rules(new), parse_role_rules(old)), None):
        return f"allows {', '.join(rule.verbs)} on {', '.join(rule.resources or rule.paths)}"
    if new.get("aggregationRule") not in (None, old.get("aggregationRule")):
        return "aggregates the rules of other ClusterRoles"
    added = new["metadata"].get("labels", {}).items() - old["metadata"].get("labels", {}).items()
    if ref.kind == k.CLUSTER_ROLE and added:
        return "gets labels by which other ClusterRoles may aggregate its rules"
    return ""


def _describe_wider_binding(old: Json | None, new: Json) -> str:
    role = new["roleRef"]
    had = old.get("subjects", ()) if old and old["roleRef"] == role else ()
    added = [f"{s['kind']} {s['name']}" for s in new.get("subjects", ()) if s not in had]
    return f"gives the {role['kind']} {role['name']} to {', '.join(added)}" if added else ""


def _describe_wider_policy(old: Json | None, spec: Json, *, is_isolated: bool) -> str:
    if old is None:
        allows = is_isolated and (spec.get("ingress") or spec.get("egress"))
        return "may allow traffic that other NetworkPolicies block" if allows else ""
    was = old["spec"]
    if was.get("podSelector", {}) != spec.get("podSelector", {}):
        return "selects other pods"
    for direction in ("Ingress", "Egress"):
        field = direction.lower()
        if direction in was["policyTypes"] and direction not in spec["policyTypes"]:
            return f"no longer restricts {field}"
        had = was.get(field, ()) if direction in was["policyTypes"] else ()
        if any(rule not in had for rule in spec.get(field, ())):
            return f"may allow {field} that is blocked now"
    return ""


def _describe_weaker_limits(ref: Ref, old: Json, new: Json) -> str:
    if ref.kind == k.NAMESPACE:
        return _describe_weaker_namespace(old["metadata"], new["metadata"])
    if ref.kind == k.RESOURCE_QUOTA:
        was = old.get("spec", {})
        spec = new.get("spec", {})
        hard = spec.get("hard", {})
        for name, amount in was.get("hard", {}).items():
            if name not in hard or parse_quantity(hard[name]) > parse_quantity(amount):
                return f"raises the quota of {name}"
        return "changes the quota's scopes" if was | {"hard": hard} != spec | {"hard": hard} else ""
    if ref.kind == k.LIMIT_RANGE or ref.kind.group == _ADMISSION:
        differs = any(old.get(field) != new.get(field) for field in ("spec", "webhooks"))
        return "changes what admission refuses" if differs else ""
    return ""


def _describe_weaker_namespace(old: Json, new: Json) -> str:
    was = old.get("labels", {})
    labels = new.get("labels", {})
    had = old.get("annotations", {})
    notes = new.get("annotations", {})
    if fence.is_fenced(was) and not fence.is_fenced(labels):
        return "removes the fence"
    if _LEVELS.get(labels.get(_ENFORCE), 0) < _LEVELS.get(was.get(_ENFORCE), 0):
        return "lowers the Pod Security level"
    if backup.is_true(notes, backup.INHERIT) and not backup.is_true(had, backup.INHERIT):
        return "gives access to the backups of earlier namespaces of this name"
    return ""
