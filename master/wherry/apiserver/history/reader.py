"""Reads the history: objects at a time, one object's changes, and the changes of a span.

Authorization uses the current roles, and users of a re-created namespace must not read its
predecessor's history. So a request in a namespace sees only rows from the time at which that
namespace was first recorded with the uid that it has now (its *floor*). Requests across namespaces
need a right in all of them, and see everything. So do those for `former` namespaces of a name.

A reader also sees nothing from before the time at which the right was `granted` (`grants.py`). The
version that an object had at that time is visible, because the reader could have fetched it then.

Callers authorize the request; only `timeline`, which spans all kinds, checks each kind itself.
"""

import asyncio
import base64
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import Any, Final, TypeVar

import msgspec
import orjson
from msgspec.structs import replace

from wherry.api import kinds
from wherry.api.errors import (
    BadRequestError,
    ExpiredError,
    InternalError,
    MethodNotAllowedError,
    ServiceUnavailableError,
)
from wherry.api.history import Change, Changes, ChangeType, Gap, Span
from wherry.api.times import format_time
from wherry.apiserver import status_errors
from wherry.apiserver.cache.entry_codec import HEAD, CacheEntry, EntryCodec, with_revision
from wherry.apiserver.cache.selection import Selection
from wherry.apiserver.history.database import (
    FOUND,
    LATEST,
    ChangeRow,
    DiskError,
    HistoryTables,
    RecorderState,
)
from wherry.apiserver.history.difference import changed_fields
from wherry.apiserver.history.recorded_keys import KeyLocation, locate_key
from wherry.apiserver.history.recorder import HistoryRecorder
from wherry.apiserver.history.version_blocks import HistoryCorruptError, Version, unpack_block
from wherry.apiserver.registry.custom.selection import matches, parse_custom_field_selector
from wherry.apiserver.registry.registry import Registry
from wherry.apiserver.registry.write_author import decode_author
from wherry.apiserver.verbs import ApiRequest, ListOptions, ListPage
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.custom.served_resources import served_resources
from wherry.kinds.resource import Resource
from wherry.store.kv import prefix_end

T = TypeVar("T")
_CATCH_UP_S: Final = 20.0
_TROUBLED_S: Final = 2.0
"""How long a read waits for a recorder whose last round has failed."""
_AHEAD_US: Final = 60_000_000
"""How far a requested time may lie in the future, for clock skew; it then means the present."""
_MAX_OBJECTS: Final = 5000
_MAX_CHANGES: Final = 500
_PAGE_BYTES: Final = 8 << 20
_STEP_ROWS: Final = 500
_MAX_STEPS: Final = 40
_NEVER: Final = 2**63 - 1
_TYPES: Final[Sequence[ChangeType]] = ("ADDED", "MODIFIED", "DELETED")
_NAMESPACE: Final = BUILT_IN[kinds.NAMESPACE]
_DEFINITION: Final = BUILT_IN[kinds.CUSTOM_RESOURCE_DEFINITION]


@dataclass(frozen=True, slots=True)
class HistoryWindow:
    """The time span and paging of a history request; times in microseconds, 0 is no bound."""

    since: int = 0
    until: int = 0
    limit: int = 0
    continue_token: str = ""


class VersionReader:
    """Reads the object versions of history rows, unpacking each block only once.

    It is used in the database's thread.
    """

    def __init__(self, recorder: HistoryRecorder, tables: HistoryTables) -> None:
        self._encryption = recorder.encryption
        self._tables = tables
        self._blocks: dict[int, list[Version]] = {}
        self._bytes = 0

    @property
    def is_page_full(self) -> bool:
        return self._bytes >= _PAGE_BYTES

    def __getitem__(self, row: ChangeRow) -> Version:
        if row.block not in self._blocks:
            versions = unpack_block(self._encryption, self._tables.read_block(row.block))
            self._blocks[row.block] = versions
            self._bytes += sum(len(value) for value, _ in versions)
        if not 0 <= row.slot < len(self._blocks[row.block]) or row.type & 3 == 3:
            raise HistoryCorruptError(f"a row of {row.key} has no version")
        return self._blocks[row.block][row.slot]


@dataclass(frozen=True, slots=True)
class _RowWithVersions:
    """A history row with the object's version, and the previous value (b"" if none is visible)."""

    row: ChangeRow
    place: KeyLocation
    version: Version
    before: bytes


class HistoryReader:
    """Reads the recorded history. Every method raises `StatusError`."""

    def __init__(self, recorder: HistoryRecorder, registry: Registry) -> None:
        self.recorder = recorder
        self.registry = registry

    async def recorded_span(self) -> Span:
        """Return the time span that the history covers, with its gaps and any recorder problem."""
        state = await self.read_transaction(HistoryTables.load_state)
        if not state.since:
            state = await self._wait_until_recorded(_NEVER)
        now = self.recorder.now_microseconds()
        problem = self.recorder.problem
        if not problem and (state.interrupted or not state.since):
            problem = "the master is reading the current objects"
        until = (state.until or now) if problem else max(now, state.until)
        gaps = tuple(Gap(start / 1e6, end / 1e6, why) for start, end, why in state.gaps)
        trimmed = {name: time / 1e6 for name, time in state.trimmed.items()}
        since = (state.since or now) / 1e6
        return Span(since, until / 1e6, gaps, problem, max(now, until) / 1e6, trimmed)

    async def catch_up(self) -> None:
        """Wait until the changes up to now are recorded, or the recorder has failed to."""
        await self._wait_until_recorded(_NEVER)

    async def snapshot_at(
        self, time: int, *, former: bool = False, granted: int = 0
    ) -> "HistorySnapshot":
        """Return a reader for the cluster's objects as of `time`, in Unix microseconds."""
        now = self.recorder.now_microseconds()
        if time > now + _AHEAD_US:
            raise BadRequestError(
                f"{_format_microseconds(time)} is in the future: it is {_format_microseconds(now)}"
            )
        state = await self._wait_until_recorded(time)
        if min(time, now) > state.until:
            why = self.recorder.problem or "the master is catching up"
            so_far = f"ends at {_format_microseconds(state.until)}" if state.until else "is empty"
            raise ServiceUnavailableError(f"the history {so_far}: {why}")
        return HistorySnapshot(self, min(time, state.until), former=former, granted=granted)

    async def resources_of_deleted_crd(self, name: str) -> Sequence[Resource]:
        """Return what the CustomResourceDefinition `name` served in its last recorded version."""
        key = _DEFINITION.storage_key("", name).decode()

        def read_last_version(tables: HistoryTables) -> bytes:
            row = tables.last_version(key)
            return VersionReader(self.recorder, tables)[row][0] if row else b"{}"

        await self._wait_until_recorded(_NEVER)
        try:
            return served_resources(orjson.loads(await self.read_transaction(read_last_version)))
        except (ValueError, TypeError, LookupError, AttributeError):
            # There is no such definition, or it was written with etcdctl.
            return ()

    async def object_changes(
        self, request: ApiRequest, window: HistoryWindow, *, former: bool = False, granted: int = 0
    ) -> Changes:
        """Return a page of the recorded changes of the object that `request` names.

        Earlier objects of the same name are included. The version at the time `granted` appears as
        one that was found then, without its author.
        """
        resource = request.resource
        stored = BUILT_IN[resource.stored_as] if resource.stored_as else resource
        check_recorded(stored)
        key = stored.storage_key(request.namespace, request.name).decode()
        after, until, limit = await self._page_bounds(window)
        uid = self.namespace_uid(request.namespace)

        def read_changes(tables: HistoryTables) -> tuple[list[_RowWithVersions], int]:
            floor = 0 if former else earliest_visible_time(tables, request.namespace, uid)
            rows = tables.changes_of_key(key, max(after, floor, granted), until, limit)
            steps, end = self._load_versions(tables, rows, lambda _: floor)
            if after < granted <= until:
                first = tables.rows_at_time(granted, key, key + "\1", floor=floor)
                found, _ = self._load_versions(tables, first, lambda _: floor)
                steps = [*(_as_found_at(each, granted) for each in found), *steps]
            return steps, end or (rows[-1].time if len(rows) == limit else 0)

        steps, end = await self.read_transaction(read_changes)
        return await _build_changes_page(steps, end, with_objects=True)

    async def timeline(
        self,
        namespace: str,
        window: HistoryWindow,
        may_list: Callable[[KeyLocation], bool],
        granted: Callable[[KeyLocation], Awaitable[int]] | None = None,
    ) -> Changes:
        """Return a page of the changes in `namespace` ("": all) that the user may see.

        `may_list` tells whether the user may list a resource in a namespace, and `granted` since
        when.
        """
        after, until, limit = await self._page_bounds(window)
        part = f"/{namespace}/" if namespace else "/"
        uids: dict[KeyLocation, str | None] = {}  # of the allowed places; None: in every namespace
        since: dict[KeyLocation, int] = {}
        everywhere_since: dict[KeyLocation, int] = {}
        steps: list[_RowWithVersions] = []

        def scan_rows(after: int, tables: HistoryTables) -> list[ChangeRow]:
            return tables.changes_between(max(after, tables.load_state().since), until, part, limit)

        def read_visible_rows(
            rows: list[ChangeRow], tables: HistoryTables
        ) -> tuple[list[_RowWithVersions], int]:
            floors = {
                place: 0 if uid is None else earliest_visible_time(tables, place.namespace, uid)
                for place, uid in uids.items()
            }
            state = tables.load_state()  # rows may have gone since the scan
            kept = [row for row in rows if _history_start_time(state, row) < row.time <= state.last]
            return self._load_versions(tables, kept, floors.__getitem__)

        for _ in range(_MAX_STEPS):
            rows = await self.read_transaction(partial(scan_rows, after))
            for place in {locate_key(row.key.encode()) for row in rows} - uids.keys():
                if place is None or namespace not in ("", place.namespace):
                    continue
                if not namespace and may_list(place._replace(namespace="")):
                    uids[place] = None
                    # An older right in one namespace says nothing about an earlier one of its name.
                    kind = place._replace(namespace="")
                    if kind not in everywhere_since:
                        everywhere_since[kind] = await granted(kind) if granted else 0
                    since[place] = everywhere_since[kind]
                elif may_list(place):
                    uids[place] = self.namespace_uid(place.namespace)
                    since[place] = await granted(place) if granted else 0
            after = rows[-1].time if len(rows) == limit else 0
            places = ((row, locate_key(row.key.encode())) for row in rows)
            if allowed := [row for row, at in places if at and row.time > since.get(at, _NEVER)]:
                steps, end = await self.read_transaction(partial(read_visible_rows, allowed))
                after = end or after
            if steps or not after:
                break
        return await _build_changes_page(steps, after, with_objects=False)

    def _load_versions(
        self, tables: HistoryTables, rows: Sequence[ChangeRow], floor: Callable[[KeyLocation], int]
    ) -> tuple[list[_RowWithVersions], int]:
        """Return the `rows` from their namespace's `floor` time on, with their object versions.

        The second value is the time of the last row if the page's size limit was reached, else 0.
        """
        versions = VersionReader(self.recorder, tables)
        steps = []
        ordered = sorted(
            {*rows, *tables.preceding_changes(rows)}, key=lambda row: (row.key, row.time)
        )
        earlier = {new: old for old, new in pairwise(ordered) if old.key == new.key}
        for row in rows:
            place = locate_key(row.key.encode())
            if place is None or row.time < floor(place):
                continue
            old = earlier.get(row)
            before = versions[old][0] if old and old.time >= floor(place) else b""
            steps.append(_RowWithVersions(row, place, versions[row], before))
            if versions.is_page_full:
                return steps, row.time
        return steps, 0

    async def _page_bounds(self, window: HistoryWindow) -> tuple[int, int, int]:
        """Return the start time, end time and row limit of a page of changes."""
        after = (
            _parse_continue_token(window.continue_token)[0]
            if window.continue_token
            else window.since - 1
        )
        until = window.until or _NEVER
        await self._wait_until_recorded(until)
        return after, until, min(window.limit or _MAX_CHANGES, _MAX_CHANGES)

    async def _wait_until_recorded(self, time: int) -> RecorderState:
        state = await self.read_transaction(HistoryTables.load_state)
        if time > state.until:
            await self.recorder.catch_up(_TROUBLED_S if self.recorder.problem else _CATCH_UP_S)
            state = await self.read_transaction(HistoryTables.load_state)
        return state

    def namespace_uid(self, namespace: str) -> str:
        """Return a namespace's current uid from the watch cache; "" if it does not exist."""
        entry = self.registry.caches[_NAMESPACE].get(_NAMESPACE.storage_key("", namespace))
        return entry.index.metadata.uid if entry else ""

    async def read_transaction(self, work: Callable[[HistoryTables], T]) -> T:
        """Run `work` in a read transaction of the history database; its errors become 503."""
        try:
            return await self.recorder.database.read(work)
        except HistoryCorruptError as error:
            self.recorder.report_corruption(error)
            why = f"the history is damaged, and starts over: {error}"
            raise ServiceUnavailableError(why, retry_after_s=1) from error
        except DiskError as error:
            raise ServiceUnavailableError(f"cannot read the history: {error}") from error


class HistorySnapshot:
    """Serves `get` and `list` as of a past time, and is a clock that stands at that time."""

    def __init__(
        self, past: HistoryReader, time: int, *, former: bool = False, granted: int = 0
    ) -> None:
        self._granted = granted
        self._past = past
        self._former = former
        self._time = time

    def now(self) -> float:
        return self._time / 1e6

    monotonic = now

    async def get(self, request: ApiRequest, _revision: str = "") -> bytes:
        check_recorded(request.resource)
        key = request.store_key.decode()
        page = await self._list(request, ListOptions(), self._time, key, key + "\1")
        if not page.items:
            raise status_errors.not_found(request.resource, request.name)
        return page.items[0]

    async def list(self, request: ApiRequest, options: ListOptions) -> ListPage:
        """Return a page of the objects as they were at the past time.

        The page size is bounded even without a `limit`, and a page may be short although more
        follow.
        """
        check_recorded(request.resource)
        prefix = request.resource.key_prefix(request.namespace)
        time, rest = (
            _parse_continue_token(options.continue_token)
            if options.continue_token
            else (_NEVER, "")
        )
        first = prefix.decode() + rest
        end = prefix_end(prefix).decode()
        return await self._list(request, options, min(time, self._time), first, end)

    async def _list(
        self, request: ApiRequest, options: ListOptions, time: int, first: str, end: str
    ) -> ListPage:
        resource = request.resource
        registry = self._past.registry
        codec = EntryCodec(resource) if resource.custom else registry.caches[resource].codec
        terms = parse_custom_field_selector(resource, options.fields) if resource.custom else ()
        selection = Selection(codec, "", options.labels, "" if terms else options.fields)
        limit = min(options.limit or _MAX_OBJECTS, _MAX_OBJECTS)
        prefix = resource.key_prefix(request.namespace).decode()
        pinned, name = selection.trigger or ("", "")
        if pinned == "metadata.name" and (request.namespace or not resource.kind.namespaced):
            first = max(first, prefix + name)
            end = min(end, f"{prefix}{name}\1")
        entries: list[CacheEntry] = []
        size = 0
        while first and len(entries) <= limit and size < _PAGE_BYTES:
            found, first = await self._read_batch(request, time, first, end)
            for row, value in found:
                with suppress(InternalError):  # written with etcdctl; the cache leaves it out too
                    entry = codec.decode_entry(row.key.encode(), value, row.revision)
                    if resource.owns_key(entry.key) and selection.matches(entry):
                        entries.append(entry)
                        size += len(value)
        more = first or len(entries) > limit
        entries = entries[:limit]
        items = [entry.object for entry in entries]
        if resource.custom is not None:
            items = await registry.converter.to_served_version(resource.custom, items)
            items = [raw for raw in items if matches(terms, raw)] if terms else items
        # The token names only an object of this page: a role may allow no other name.
        token = (
            _encode_continue_token(time, entries[-1].key.decode()[len(prefix) :] + "\1")
            if more
            else ""
        )
        return ListPage(items, max((entry.revision for entry in entries), default=0), token)

    async def _read_batch(
        self, request: ApiRequest, time: int, first: str, end: str
    ) -> tuple[Sequence[tuple[ChangeRow, bytes]], str]:
        """Read one batch of the objects that existed at `time`, from the key `first` on.

        Return (row, value) pairs, and the key to continue with, which is "" at the end. A list
        of all namespaces lacks those whose history begins later, and gets a warning.
        """
        namespace = request.namespace
        uid = self._past.namespace_uid(namespace)

        def read_rows(tables: HistoryTables) -> tuple[Sequence[tuple[ChangeRow, bytes]], str]:
            state = tables.load_state()
            _check_time_is_covered(state, time, namespace)
            if time < self._granted:  # here, because a continue token brings a time of its own
                raise ExpiredError(
                    f"the history does not reach back to {_format_microseconds(time)}: yours "
                    f"begins at {_format_microseconds(self._granted)}, since when you may list "
                    f"{request.resource.kind.qualified}"
                )
            floor = 0 if self._former else earliest_visible_time(tables, namespace, uid)
            versions = VersionReader(self._past.recorder, tables)
            found: list[tuple[ChangeRow, bytes]] = []
            rows = tables.rows_at_time(time, first, end, _STEP_ROWS + 1, floor)
            late = sorted(name for name, since in state.trimmed.items() if since > time)
            if late and not namespace and request.resource.kind.namespaced:
                request.add_advisory_warning(
                    f"omitted, because their history begins later: {', '.join(late)}"
                )
            for index, row in enumerate(rows):
                if index == _STEP_ROWS or versions.is_page_full:
                    return found, row.key
                if not state.trimmed or _history_start_time(state, row) <= time:
                    found.append((row, versions[row][0]))
            return found, ""

        return await self._past.read_transaction(read_rows)


def check_recorded(resource: Resource) -> None:
    """Refuse a resource whose objects the history leaves out."""
    if locate_key(resource.key_prefix("any")) is None:
        raise MethodNotAllowedError(f"{resource.kind.qualified} are not recorded in the history")


def earliest_visible_time(tables: HistoryTables, namespace: str, uid: str) -> int:
    """Return the earliest history time that a request in `namespace` may see, in microseconds.

    That is when the namespace was first recorded with `uid`, its current uid. A request across all
    namespaces gets 0.
    """
    if not namespace:
        return 0
    recorded, time = tables.namespace_uid_and_start(namespace)
    return time if uid in ("", recorded) else _NEVER


def _as_found_at(step: _RowWithVersions, time: int) -> _RowWithVersions:
    """Return a version without what happened before `time`: its author and its predecessor."""
    row = replace(step.row, time=time, type=FOUND)
    return _RowWithVersions(row, step.place, (step.version[0], b""), b"")


def _history_start_time(state: RecorderState, row: ChangeRow) -> int:
    """Return the time at which the history of a row's namespace begins."""
    place = locate_key(row.key.encode())
    return state.trimmed.get(place.namespace if place else "", state.since)


def _check_time_is_covered(state: RecorderState, time: int, namespace: str) -> None:
    if time < state.trimmed.get(namespace, 0):
        raise ExpiredError(
            f"the history does not reach back to {_format_microseconds(time)}: that of namespace "
            f"{namespace} begins at {_format_microseconds(state.trimmed[namespace])}, because it "
            "has the most changes; --history-max-bytes keeps more"
        )
    if time < state.since or not state.since:
        begins = (
            f"it begins at {_format_microseconds(state.since)}" if state.since else "it starts over"
        )
        raise ExpiredError(
            f"the history does not reach back to {_format_microseconds(time)}: {begins}"
        )
    for start, end, why in state.gaps:
        if start < time < end:
            raise ExpiredError(
                f"the history has a gap from {_format_microseconds(start)} to "
                f"{_format_microseconds(end)}: {why}"
            )


def _format_microseconds(time: int) -> str:
    return format_time(time / 1e6)


def _encode_continue_token(time: int, key: str = "") -> str:
    return base64.urlsafe_b64encode(msgspec.json.encode((time, key))).decode().rstrip("=")


def _parse_continue_token(text: str) -> tuple[int, str]:
    try:
        time, key = msgspec.json.decode(base64.urlsafe_b64decode(text + "=="), type=tuple[int, str])
    except (msgspec.DecodeError, ValueError) as error:
        raise BadRequestError(f"invalid continue token: {error}") from error
    return min(max(time, 0), LATEST), key


async def _build_changes_page(
    steps: Iterable[_RowWithVersions], end: int, *, with_objects: bool
) -> Changes:
    items: list[Change] = []
    for index, step in enumerate(steps):
        if change := _row_to_change(step, with_object=with_objects):
            items.append(change)
        if index % 20 == 19:
            await asyncio.sleep(0)
    return Changes(items, _encode_continue_token(end) if end else "")


def _row_to_change(step: _RowWithVersions, *, with_object: bool) -> Change | None:
    """Convert a history row to a `Change`; None if no visible version of the object is recorded."""
    row = step.row
    (value, stamp) = step.version
    shown = step.before if row.is_deletion else value
    if not shown.startswith(HEAD):
        return None
    author = decode_author(stamp)
    try:
        obj: dict[str, Any] = orjson.loads(shown)
        owners = obj["metadata"].get("ownerReferences", ())
        modified = step.before.startswith(HEAD) and not row.is_deletion
        return Change(
            _TYPES[row.type & 3],
            row.time / 1e6,
            row.revision,
            obj["apiVersion"],
            obj["kind"],
            step.place.plural,
            row.key.rpartition("/")[2],
            step.place.namespace,
            uid=obj["metadata"].get("uid", ""),
            owner=next((each["uid"] for each in owners if each.get("controller")), ""),
            found=bool(row.type & FOUND),
            fields=changed_fields(orjson.loads(step.before), obj) if modified else (),
            object=msgspec.Raw(with_revision(shown, row.revision) if with_object else b"null"),
            **msgspec.structs.asdict(author),
        )
    except (ValueError, TypeError, LookupError, AttributeError):  # written with etcdctl
        return None
