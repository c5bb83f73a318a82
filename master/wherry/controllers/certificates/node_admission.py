"""Decides what a new certificate does to its node's record (`pki/node_record.py`). Pure.

The record is written before the certificate is handed out, and only if it has not changed since it
was read. So a crash leaves no certificate that is refused, and a deletion in between is not undone.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from wherry.api import Json
from wherry.api.kinds import CONFIG_MAP
from wherry.control.framework import Action, Create, Patch
from wherry.controllers.certificates.approval_policy import requesting_node
from wherry.controllers.views import SigningRequest
from wherry.pki import node_record
from wherry.pki.node_subjects import HELPER_OF_USER, SIGNER
from wherry.pki.subject import Subject


@dataclass(frozen=True, slots=True)
class Issue:
    """The time of issue that a certificate gets, and the writes that come before it."""

    issued_s: float
    writes: Sequence[Action] = ()


def plan_issue(
    csr: SigningRequest, subject: Subject, node: str, stored: Json | None, now: float
) -> Issue | str:
    """Return how to issue a certificate for `subject`, or why its requester may have none.

    Args:
        csr: The approved request.
        subject: What the certificate will name.
        node: The node that asks, or else the one whose agent is asked for; "" if neither.
        stored: The record of `node`, if it has one.
        now: Unix seconds.
    """
    record = node_record.parse_record((stored or {}).get("data") or {})
    changes: dict[str, str | None] = {}
    if requesting_node(csr):
        # The request may be from before the deletion. An API server of 0.6.0 notes no time.
        _, held_s = node_record.certified_node(csr.spec.extra) or (node, math.inf)
        if why := node_record.why_revoked(node, record, held_s):
            return why
        if (helper := HELPER_OF_USER.get(subject.user)) and helper not in record.marks:
            changes = {helper: "true"}
    elif node and (csr.spec.signer_name == SIGNER or (subject.client and record.is_removed)):
        # A person may approve a further certificate of a member, which takes nothing from it.
        changes = node_record.admission(now)
    if node_record.NOT_BEFORE not in changes:
        now = max(now, record.not_before_s)  # that is from the clock of another master
    if not changes:
        return Issue(now)
    if stored is None:
        body = node_record.new_record(node, changes)
        return Issue(now, [Create(CONFIG_MAP, node_record.NAMESPACE, body)])
    meta = stored["metadata"]
    revision = meta["resourceVersion"]
    patch = Patch(CONFIG_MAP, meta["namespace"], meta["name"], {"data": changes}, revision=revision)
    return Issue(now, [patch])
