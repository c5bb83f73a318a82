"""Which certificates of a node are valid: its record, a ConfigMap in kube-system. Pure.

A certificate is valid for a year, and a machine may be sold or stolen sooner. So each name that a
node has had has a record, which the API server reads for every request of that node:

    event                               who writes          effect on the record
    a machine joins under the name      the signer          `notBefore` is now; `removed` goes
    it gets its proxy's certificate     the signer          `proxy`; the same for `dns`
    the Node is deleted                 the API server      `removed`, in the same transaction
    `wherry undo` of that deletion      the command         `removed` goes
    a master starts, or its Node goes   its `wherry up`     as for a join, and `master`

While `removed` is set, no certificate of the name is accepted, whatever the clocks say. Otherwise
those are accepted that were issued from `notBefore` on. A Node object alone lets nobody in, because
a deployment from git may create it again.

Up to 0.6.0, the certificates of proxy and DNS named no node. They end when the record of every Node
says that it has one of its own.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from wherry.api import Json
from wherry.api.times import format_time, parse_time

NAMESPACE: Final = "kube-system"
PREFIX: Final = "wherry-node-"
LABEL: Final = "wherry.io/node-record"
REMOVED: Final = "removed"
NOT_BEFORE: Final = "notBefore"
MASTER: Final = "master"
NODE_EXTRA: Final = "wherry.io/node"
ISSUED_EXTRA: Final = "wherry.io/issued"
"""Extra fields of a user who has shown a node's certificate: that node, and the time of issue."""
REVOKED: Final = "this certificate is revoked"
"""How a refusal begins, so that a node tells it from other answers with the code 401."""


@dataclass(frozen=True, slots=True)
class NodeRecord:
    """The data of a record; times are Unix seconds.

    Attributes:
        removed_s: When the Node was deleted; None while the node is a member.
        marks: The keys that are only set or not: `master`, `proxy` and `dns`.
    """

    not_before_s: float = 0.0
    removed_s: float | None = None
    marks: frozenset[str] = frozenset()

    @property
    def is_removed(self) -> bool:
        return self.removed_s is not None

    @property
    def changed_s(self) -> float:
        """Return the time of the last join or removal."""
        return max(self.not_before_s, self.removed_s or 0.0)


def parse_record(data: Mapping[str, str]) -> NodeRecord:
    """Parse a record's `data`. A time that cannot be read counts as a removal."""
    marks = frozenset(data.keys() - {REMOVED, NOT_BEFORE})
    try:
        not_before_s = parse_time(data[NOT_BEFORE]) if NOT_BEFORE in data else 0.0
        removed_s = parse_time(data[REMOVED]) if REMOVED in data else None
    except ValueError:
        return NodeRecord(removed_s=0.0, marks=marks)
    return NodeRecord(not_before_s, removed_s, marks)


def record_name(node: str) -> str:
    """Return the name of the ConfigMap for `node`."""
    return PREFIX + node


def new_record(node: str, changes: Mapping[str, str | None]) -> Json:
    """Return the ConfigMap of a node that has none yet; `changes` is a merge patch of its data."""
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": record_name(node), "namespace": NAMESPACE, "labels": {LABEL: "true"}},
        "data": {key: value for key, value in changes.items() if value is not None},
    }


def admission(issued_s: float) -> dict[str, str | None]:
    """Return the changes that admit the certificates issued from `issued_s` on, and no others."""
    return {NOT_BEFORE: format_time(issued_s), REMOVED: None, MASTER: None}


def certified_node(extra: Mapping[str, Sequence[str]]) -> tuple[str, float] | None:
    """Return the node whose certificate a user has shown, and its time of issue; else None."""
    match extra.get(NODE_EXTRA), extra.get(ISSUED_EXTRA):
        case [node], [issued] if issued.isdecimal():
            return node, float(issued)
        case _:
            return None


def why_revoked(node: str, record: NodeRecord, issued_s: float) -> str:
    """Return cause and remedy if the certificate of `node` from `issued_s` is revoked; else ""."""
    if record.is_removed:
        return (
            f"{REVOKED}: Node {node} was deleted. To let this machine back in, run 'wherry undo "
            f"node/{node}' on a master, or join it again with a master's join.token"
        )
    if issued_s < record.not_before_s:
        return (
            f"{REVOKED}: another machine has joined as {node} since. Join this one under a name of "
            f"its own, or with a token from 'wherry token create --node {node}'"
        )
    return ""
