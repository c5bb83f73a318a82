"""The part of NodeRestriction for SubnetLeases: a node writes only its own (ADR 99)."""

from typing import Final

from wherry.api import kinds
from wherry.apiserver.access.authorization.node import node_of
from wherry.apiserver.admission.chain import Operation, Request, View
from wherry.kinds.catalogue import BUILT_IN
from wherry.pki.node import HELPERS

NODE_ONLY: Final = "wherry.io/node-only"
"""Annotation of a lease that its node has written: the shared user of older overlays may not."""


def mark_lease(request: Request) -> None:
    """Annotate a lease that a node writes."""
    if request.object and node_of(request.user):
        meta = request.object["metadata"]
        meta["annotations"] = {**meta.get("annotations", {}), NODE_ONLY: "true"}


async def why_not_lease(request: Request, view: View) -> str:
    """Return why the request is refused, "" if it is not."""
    node, old = node_of(request.user), request.old or {}
    if request.user.name == HELPERS["overlay"].user:
        marked = NODE_ONLY in old.get("metadata", {}).get("annotations", {})
        return f'only node "{old.get("node")}" may write its subnet lease' if marked else ""
    holders = {lease.get("node", "") for lease in (request.object, old) if lease}
    if not node or holders == {node}:
        return ""
    if request.operation is Operation.DELETE:  # to take over the subnet of a node that is gone
        holder = old.get("node")
        if not holder or await view.find(BUILT_IN[kinds.NODE], "", holder, fresh=True) is None:
            return ""
    return f'node "{node}" can only write its own subnet lease'
