"""The key by which an etcd says whose objects it holds, and how their revisions are counted. Pure.

A client that knows resourceVersion 5,000 must never be shown other objects under that number. But
etcd's revision cannot be set: after a move or a restore it may be 40. So the record has an offset,
which the client adds to every revision. With an offset of 10,000, etcd's revision 40 is
resourceVersion 10,040, and a watch from 5,000 ends with 410, as after a compaction.
"""

from typing import Final

import msgspec

from wherry.store.kv import Put

KEY: Final = b"/wherry/cluster"


class ClusterRecord(msgspec.Struct, frozen=True):
    """The value of `KEY`; an etcd without it has the defaults.

    Attributes:
        id: The cluster's id; "" while its objects are being copied.
        offset: What is added to etcd's revisions.
        source: The id of the cluster that a move or a restore has copied.
    """

    id: str = ""
    offset: int = 0
    source: str = ""

    def to_put_op(self) -> Put:
        """Return the operation that stores this record."""
        return Put(KEY, msgspec.json.encode(self))


def parse_record(value: bytes) -> ClusterRecord:
    """Parse the value of `KEY`; a damaged one is that of no cluster."""
    try:
        return msgspec.json.decode(value, type=ClusterRecord)
    except msgspec.DecodeError:
        return ClusterRecord()
