"""Refuses the certificates of nodes that have left; the rules are in `pki/node_record.py`."""

from collections.abc import Mapping
from functools import lru_cache
from typing import Final

import orjson

from wherry.api import kinds
from wherry.apiserver.access.authentication.client_certificates import is_of_node
from wherry.apiserver.cache.cache import WatchCache
from wherry.apiserver.verbs import User
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.resource import Resource
from wherry.pki import node_record
from wherry.pki.node_record import NodeRecord
from wherry.pki.node_subjects import HELPER_OF_USER

_RECORDS: Final = BUILT_IN[kinds.CONFIG_MAP]
_NODES: Final = BUILT_IN[kinds.NODE]
_PREFIX: Final = _RECORDS.storage_key(node_record.NAMESPACE, node_record.PREFIX)


class NodeMembership:
    """Judges the certificates of nodes by the records in the watch caches; it never waits."""

    def __init__(self, caches: Mapping[Resource, WatchCache]) -> None:
        self._caches = caches

    def why_revoked(self, user: User) -> str:
        """Return why the certificate of `user` is no longer accepted; "" if it is."""
        if not is_of_node(user):
            return ""
        if certified := node_record.certified_node(user.extra):
            node, issued_s = certified
            return node_record.why_revoked(node, self._record(node), issued_s)
        if self._have_all_nodes_their_own(HELPER_OF_USER[user.name]):
            return f"{node_record.REVOKED}: it names no node, and every node has one of its own"
        return ""

    def _record(self, node: str) -> NodeRecord:
        entry = self._caches[_RECORDS].get(_PREFIX + node.encode())
        return _parse(b"{}" if entry is None else entry.object)

    def _have_all_nodes_their_own(self, helper: str) -> bool:
        nodes = self._caches[_NODES].scan("", b"")
        if not all(helper in self._record(each.index.metadata.name).marks for each in nodes):
            return False
        # A cluster without any record may have no Node yet, and certificates from `wherry init`.
        following = self._caches[_RECORDS].scan(node_record.NAMESPACE, _PREFIX, 1)
        return any(each.key.startswith(_PREFIX) for each in following)


@lru_cache(maxsize=256)
def _parse(record: bytes) -> NodeRecord:
    return node_record.parse_record(orjson.loads(record).get("data") or {})
