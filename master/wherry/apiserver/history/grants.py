"""Finds the time from which a user may read the past: that at which the right was granted.

The history has the past of the roles and bindings too, so nothing else is stored. What it lacks
counts against the reader: an object did not exist before its oldest recorded version. A master
without a history goes by the times in the objects' metadata.

A user with all rights may also act as any other user, and so has no such bound.
"""

from collections import OrderedDict
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.api.clock import Clock
from wherry.api.times import parse_time
from wherry.apiserver.access.authorization.grant_time import (
    RbacPast,
    RbacVersion,
    granted_since,
    index_versions,
)
from wherry.apiserver.access.gate import AuthGate
from wherry.apiserver.cache.entry_codec import HEAD
from wherry.apiserver.history.database import LATEST, ChangeRow, HistoryTables
from wherry.apiserver.history.reader import HistoryReader, VersionReader
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.verbs import RequestAttributes, User
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.resource import Resource
from wherry.store.kv import prefix_end

_EVERYTHING: Final = RequestAttributes("*", "*", resource="*")
_ACCOUNT: Final = "system:serviceaccount:"
_ACCOUNTS: Final = BUILT_IN[kinds.SERVICE_ACCOUNT]
_MAX_CHANGES: Final = 500
"""How many changes of one kind in one namespace are looked at; no right counts as older."""
_MAX_CACHED: Final = 64
_SECOND: Final = 1_000_000


class GrantTimes:
    """Tells since when users hold their rights; `past` is None if the server keeps no history."""

    def __init__(
        self, gate: AuthGate, registry: Registry, past: HistoryReader | None, clock: Clock
    ) -> None:
        self._gate = gate
        self._registry = registry
        self._past = past
        self._clock = clock
        self._recorded: OrderedDict[str, tuple[list[ChangeRow], RbacPast]] = OrderedDict()
        """By namespace. Only the database's thread uses it."""

    def is_unbounded(self, user: User) -> bool:
        """Tell whether `user` reads all of the past."""
        return self._gate.authorize(user, _EVERYTHING).allowed

    async def catch_up(self, user: User) -> None:
        """Wait until the history has the latest grants, if `since` needs them for `user`."""
        if self._past is not None and not self.is_unbounded(user):
            await self._past.catch_up()

    async def since(self, user: User, asked: RequestAttributes) -> int:
        """Return since when `user` may make the request `asked`, in Unix microseconds.

        A right that no role gives, such as a node's, counts as granted just now.
        """
        if self.is_unbounded(user):
            return 0
        scopes = sorted({"", asked.namespace})
        times = []
        if self._past is not None:
            read = partial(self._read_recorded, self._past, scopes)
            recorded = await self._past.read_transaction(read)
            times.append(granted_since(recorded, user, asked))
        if self._past is None or self._past.recorder.problem:
            present = index_versions(v for scope in scopes for v in self._present_versions(scope))
            times.append(granted_since([present], user, asked))
        now = round(self._clock.now() * _SECOND)
        return max(self._account_created(user), *(now if t is None else t for t in times))

    def _account_created(self, user: User) -> int:
        """Return when the user's ServiceAccount was created; its bindings may be older."""
        if not user.name.startswith(_ACCOUNT):
            return 0
        namespace, _, name = user.name.removeprefix(_ACCOUNT).partition(":")
        found = self._registry.caches[_ACCOUNTS].get(_ACCOUNTS.storage_key(namespace, name))
        stamp = found and orjson.loads(found.object)["metadata"].get("creationTimestamp")
        return round(parse_time(stamp) * _SECOND) if stamp else 0

    def _present_versions(self, namespace: str) -> Iterator[RbacVersion]:
        for resource in _rbac_resources(namespace):
            for entry in self._registry.caches[resource].scan(namespace):
                obj = orjson.loads(entry.object)
                yield RbacVersion(entry.key.decode(), _last_written(obj), obj)

    def _read_recorded(
        self, past: HistoryReader, namespaces: Sequence[str], tables: HistoryTables
    ) -> list[RbacPast]:
        found = []
        for namespace in namespaces:
            rows = [
                row for each in _rbac_resources(namespace) for row in _rows(tables, each, namespace)
            ]
            known = self._recorded.pop(namespace, None)
            if known is None or known[0] != rows:
                known = (
                    rows,
                    index_versions(_recorded_versions(VersionReader(past.recorder, tables), rows)),
                )
            self._recorded[namespace] = known
            found.append(known[1])
        while len(self._recorded) > _MAX_CACHED:
            self._recorded.popitem(last=False)
        return found


def _recorded_versions(versions: VersionReader, rows: Sequence[ChangeRow]) -> Iterator[RbacVersion]:
    for row in rows:
        value = b"" if row.is_deletion else versions[row][0]
        yield RbacVersion(row.key, row.time, _decode(value))


def _rbac_resources(namespace: str) -> tuple[Resource, Resource]:
    if namespace:
        return BUILT_IN[kinds.ROLE], BUILT_IN[kinds.ROLE_BINDING]
    return BUILT_IN[kinds.CLUSTER_ROLE], BUILT_IN[kinds.CLUSTER_ROLE_BINDING]


def _rows(tables: HistoryTables, resource: Resource, namespace: str) -> list[ChangeRow]:
    """Return the latest changes of a kind, and the version that each object had before them."""
    prefix = resource.key_prefix(namespace)
    first = prefix.decode()
    end = prefix_end(prefix).decode()
    latest = tables.latest_changes(first, end, _MAX_CHANGES)
    if len(latest) < _MAX_CHANGES:
        return latest
    return [*tables.rows_at_time(min(row.time for row in latest) - 1, first, end), *latest]


def _decode(value: bytes) -> Object | None:
    try:
        return orjson.loads(value) if value.startswith(HEAD) else None
    except orjson.JSONDecodeError:  # written with etcdctl
        return None


def _last_written(obj: Object) -> int:
    """Return the latest time in an object's metadata."""
    meta = obj["metadata"]
    stamps = [
        meta.get("creationTimestamp"),
        *(e.get("time") for e in meta.get("managedFields", ())),
    ]
    return max((round(parse_time(each) * _SECOND) for each in stamps if each), default=LATEST)
