"""The part of NodeRestriction for SubnetLeases: a node writes only its own (ADR 99)."""

from typing import Final

from wherry.api import kinds
from wherry.apiserver.access.authorization.node import node_of
from wherry.apiserver.admission.chain import Attempt, Operation
from wherry.apiserver.admission.view import View
from wherry.kinds.catalogue import BUILT_IN
from wherry.pki.node import HELPERS

NODE_ONLY: Final = "wherry.io/node-only"
"""Annotation of a lease that its node has written: the shared user of older overlays may not."""


def mark_lease(attempt: Attempt) -> None:
    """Annotate a lease that a node writes."""
    if attempt.object and node_of(attempt.user):
        meta = attempt.object["metadata"]
        meta["annotations"] = {**meta.get("annotations", {}), NODE_ONLY: "true"}


async def why_not_lease(attempt: Attempt, view: View) -> str:
    """Return why the request is refused, "" if it is not."""
    node, old = node_of(attempt.user), attempt.old or {}
    if attempt.user.name == HELPERS["overlay"].user:
        marked = NODE_ONLY in old.get("metadata", {}).get("annotations", {})
        return f'only node "{old.get("node")}" may write its subnet lease' if marked else ""
    holders = {lease.get("node", "") for lease in (attempt.object, old) if lease}
    if not node or holders == {node}:
        return ""
    if attempt.operation is Operation.DELETE:  # to take over the subnet of a node that is gone
        holder = old.get("node")
        if not holder or await view.find(BUILT_IN[kinds.NODE], "", holder, fresh=True) is None:
            return ""
    return f'node "{node}" can only write its own subnet lease'
