"""Reads the cluster for `wherry why`, and caches each list. Pure but for its reader."""

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any, Final, Literal, Protocol, TypeVar, runtime_checkable

import msgspec

from wherry.api.discovery import Served
from wherry.api.errors import (
    BadGatewayError,
    ForbiddenError,
    NotFoundError,
    StatusError,
    UnavailableError,
)
from wherry.api.kinds import EVENT, SECRET, Kind
from wherry.api.objects import ObjectMeta, View
from wherry.api.objects.view import Decoder, null_free
from wherry.explain.views import Event

V = TypeVar("V", bound=View)
T = TypeVar("T")
Source = Literal[
    "output",
    "recent output",
    "sockets",
    "change",
    "connection",
    "requests",
    "files",
    "releases",
    "kept",
]
MAX_REQUESTS: Final = 100
"""The most requests to each source of evidence, so that a survey of thousands of problems ends."""
_OWN_REQUESTS: Final = 10
"""What a namespace may ask although others have used up `MAX_REQUESTS`, while few namespaces do.
That holds for the sources that can show a fault, so that one namespace cannot hide another's."""
_ONLY_HINTS: Final[tuple[Source, ...]] = ("recent output", "files")
_MAX_NARROW_READS: Final = 4
"""After so many reads of single objects or namespaces of one kind, a survey lists the kind."""
_BY_NAME: Final = "metadata.name="
_HELM_RELEASE: Final = "sh.helm.release."
_WITHOUT_RELEASES: Final = "type!=helm.sh/release.v1"
"""Helm keeps each revision of a release in a Secret of up to a megabyte."""
REQUEST_S: Final = 8.0
_MAX_ODD: Final = 5
_MAX_REFUSALS: Final = 8
_REFUSALS: Final[Mapping[Source, str]] = {
    "output": "you may not get pods/log",
    "sockets": "you may not create pods/portforward",
    "requests": "you may not get the ingress controller's pods/log",
    "files": "you may not create pods/exec",
}
_ONLY_WHERRY: Final[Mapping[Source, str]] = {
    "sockets": "where pods listen",
    "files": "where pods write",
    "kept": "the files that nodes keep",
    "change": "recent changes",
    "connection": "a real connection",
}
ODD: Final = (msgspec.ValidationError, LookupError, TypeError, ValueError, AttributeError)
"""What an object of an unforeseen shape may raise. It must not end the list of all the others."""


class ClusterReader(Protocol):
    """The blocking API reads that `wherry why` needs, made with the user's own permissions.

    Methods raise `StatusError` and `UnavailableError`.
    """

    def get(self, kind: Kind, name: str, namespace: str = "") -> bytes:
        """Get one object as raw JSON; raise NotFoundError if it does not exist."""
        ...

    def list(self, kind: Kind, namespace: str = "", fields: str = "") -> Sequence[bytes]:
        """List a kind as raw JSON, in `namespace` ("": all), with the field selector `fields`."""
        ...

    @property
    def now(self) -> float:
        """The current time by the cluster's clock, in epoch seconds."""
        ...


@runtime_checkable
class RawRequester(Protocol):
    """A `ClusterReader` that can also send raw requests, for pod logs, sockets and history.

    With a reader that cannot, such evidence is `UnavailableEvidence`.
    """

    def request(self, method: str, path: str) -> bytes:
        """Send a raw API request and return its body, waiting at most `REQUEST_S` seconds.

        Errors are those of `ClusterReader`.
        """
        ...


@runtime_checkable
class Discoverer(Protocol):
    """A `ClusterReader` that can ask API discovery, which needs no permissions."""

    def served_kinds(self) -> Iterable[Served]:
        """Return the kinds that the cluster serves, each group's preferred version first."""
        ...


@runtime_checkable
class Prefetcher(Protocol):
    """A `ClusterReader` whose reads cost a round trip each, and that can make many side by side."""

    @property
    def can_prefetch(self) -> bool:
        """Whether reading ahead is worth it."""
        ...

    def prefetch(
        self, lists: Sequence[tuple[Kind, str]], requests: Sequence[tuple[str, str]]
    ) -> None:
        """Read lists (kind, namespace) and send requests (method, path), all at once.

        The next `list` or `request` with these arguments gets the result, or the error.
        """
        ...


@dataclass(frozen=True, slots=True)
class UnavailableEvidence:
    """Stands for evidence, such as a log, that could not be fetched; `why` gives the reason.

    `why` is "" if the reader has no such source at all.
    """

    why: str = ""


class NeverReported(str):
    """A note on what was not checked because Kubernetes never reports it; only `-v` shows it."""

    __slots__ = ()


class _NameMetadata(msgspec.Struct, frozen=True):
    name: str = ""
    namespace: str = ""


class _NamedObject(msgspec.Struct, frozen=True):
    metadata: _NameMetadata = _NameMetadata()


class CachedReader:
    """A cache over a `ClusterReader` that decodes objects, for one run of `wherry why`.

    `thorough` asks the explanations for details of healthy objects too.

    A list that was read also answers for each namespace and object in it, so that the number of
    requests does not grow with the number of objects that are explained. The sources of evidence in
    `without` are not asked.
    """

    def __init__(
        self, reader: ClusterReader, *, thorough: bool = False, without: Iterable[Source] = ()
    ) -> None:
        self._reader = reader
        self._requester = reader if isinstance(reader, RawRequester) else None
        self._prefetcher = (
            reader if isinstance(reader, Prefetcher) and reader.can_prefetch else None
        )
        self._scope: str | None = None
        self._narrow_reads: Counter[Kind] = Counter()
        self.forbidden: dict[tuple[Kind, str], None] = {}
        """Each kind and namespace of which an answer wanted what the user may not read."""
        self.thorough = thorough
        self._without = frozenset(without)
        self._requests: Counter[Source] = Counter()
        self._of_namespace: Counter[tuple[Source, str]] = Counter()
        self.unanswered: set[tuple[Source, str]] = set()
        """Each source of evidence and namespace for which an answer is missing."""
        self.odd: dict[str, None] = {}
        """The objects that could not be read or explained, each with the error."""
        self._lacking: dict[str, None] = {}
        self._closed: dict[Hashable, UnavailableEvidence] = {}
        self._known: dict[Hashable, Any] = {}
        self._refused: dict[Hashable, ForbiddenError | NotFoundError] = {}

    @property
    def now(self) -> float:
        """Return the cluster's time in epoch seconds; for a past reader, the time shown."""
        return self._reader.now

    @property
    def can_fetch_evidence(self) -> bool:
        """Tell whether logs, sockets and the history can be asked for."""
        return self._requester is not None

    def may_request_evidence(self, source: Source) -> bool:
        """Tell whether another request may go to a source of evidence.

        The source must be available, enabled, and below its limit of requests.
        """
        return (
            self.can_fetch_evidence
            and source not in self._without
            and source not in self.exhausted_sources
        )

    @property
    def is_past(self) -> bool:
        """Tell whether the reader shows the cluster at a past time."""
        return bool(getattr(self._reader, "is_past", False))

    @property
    def is_wherry(self) -> bool:
        """Tell whether the API server is Wherry's, and not that of another Kubernetes."""

        def probe_server_version() -> bool:
            with suppress(StatusError, UnavailableError):
                if self._requester is not None and not self.is_past:
                    version = self._requester.request("GET", "/version")
                    return b"+wherry" in version or b"gitVersion" not in version
            return True

        return self.memoize("is wherry", probe_server_version)

    def served_kinds(self) -> Sequence[Served] | None:
        """Return the kinds of API discovery; None if the reader has none."""

        def query_discovery() -> Sequence[Served] | None:
            with suppress(StatusError):
                if isinstance(self._reader, Discoverer) and not self.is_past:
                    return list(self._reader.served_kinds()) or None
            return None

        return self.memoize("served", query_discovery)

    def expect_survey(self, namespace: str) -> None:
        """Let many narrow reads of one kind become one list of `namespace` ("": of all)."""
        self._scope = namespace if self._prefetcher else None

    def prefetch_lists(self, kinds: Iterable[Kind], namespace: str) -> None:
        """Start the lists that will be needed side by side, if the reader can."""
        places = dict.fromkeys((kind, namespace if kind.namespaced else "") for kind in kinds)
        new = [place for place in places if not self._is_cached(("list", *place, ""))]
        if self._prefetcher and new:
            self._prefetcher.prefetch(
                [each for each in new if self._cached_by_name(*each) is None], ()
            )

    def prefetch_evidence(self, source: Source, method: str, paths: Iterable[str]) -> None:
        """Send requests for evidence side by side, as many as the source has left."""
        if self._prefetcher is None or self.is_past or not self.may_request_evidence(source):
            return
        if source in _ONLY_WHERRY and not self.is_wherry:
            return
        new = (path for path in paths if not self._is_cached(("request", method, path)))
        chosen = islice(new, MAX_REQUESTS - self._requests[source])
        self._prefetcher.prefetch((), [(method, path) for path in dict.fromkeys(chosen)])

    def _is_cached(self, key: Hashable) -> bool:
        return key in self._known or key in self._refused

    def choose_advice(self, on_wherry: str, elsewhere: str) -> str:
        """Choose between the words for Wherry and those for any other Kubernetes."""
        return on_wherry if self.is_wherry else elsewhere

    @property
    def unchecked_notes(self) -> tuple[str, ...]:
        """Return what was wanted so far, and is missing for the whole run."""
        lacking = f"{', '.join(self._lacking)} (Kubernetes does not report this)"
        found = [NeverReported(lacking)] if self._lacking else []
        return (*found, *islice(self.odd, _MAX_ODD))

    def forbidden_notes(self, but: Container[Kind] = ()) -> tuple[str, ...]:
        """Return a phrase on what the user may not read, of other kinds than `but`; or nothing."""
        names = list(
            dict.fromkeys(
                _format_list_scope(*each) for each in self.forbidden if each[0] not in but
            )
        )
        if len(names) > _MAX_REFUSALS:
            names[_MAX_REFUSALS:] = [f"{len(names) - _MAX_REFUSALS} more"]
        return (f"{', '.join(names)} (you may not read them)",) if names else ()

    @property
    def exhausted_sources(self) -> list[Source]:
        """Return the evidence sources, such as logs, that have exceeded `MAX_REQUESTS`."""
        return [source for source, count in self._requests.items() if count > MAX_REQUESTS]

    def memoize(self, key: Hashable, make: Callable[[], T]) -> T:
        """Cache the result of `make` under `key`; a Forbidden or NotFound error is cached too."""
        if key in self._refused:
            raise self._refused[key].with_traceback(None)
        if key not in self._known:
            try:
                self._known[key] = make()
            except (ForbiddenError, NotFoundError) as error:
                self._refused[key] = error
                raise
        known: T = self._known[key]
        return known

    def request_evidence(
        self, source: Source, method: str, path: str, *, namespace: str = "", node: str = ""
    ) -> bytes | UnavailableEvidence:
        """Fetch evidence, such as a log, by a raw request; on failure return `UnavailableEvidence`.

        After a refusal in a namespace, or a node that does not answer, neither is asked again.
        """

        def send() -> bytes | UnavailableEvidence:
            if self._requester is None or source in self._without:
                return UnavailableEvidence()
            if source in _ONLY_WHERRY and not self.is_wherry:
                self._lacking[_ONLY_WHERRY[source]] = None
                return UnavailableEvidence()
            if closed := self._closed.get((source, namespace)) or self._closed.get(node):
                return closed
            self._requests[source] += 1
            self._of_namespace[source, namespace] += 1
            if self._requests[source] > MAX_REQUESTS and not self._has_namespace_budget(
                source, namespace
            ):
                return UnavailableEvidence(
                    f"more than {MAX_REQUESTS} objects need it; ask for one by name"
                )
            try:
                return self._requester.request(method, path)
            except ForbiddenError as error:
                unknown = UnavailableEvidence(_REFUSALS.get(source, error.message))
                if namespace:
                    self._closed[source, namespace] = unknown
                return unknown
            except (UnavailableError, BadGatewayError):
                unknown = UnavailableEvidence(
                    f"{f'node {node}' if node else 'the server'} does not answer"
                )
                self._closed[node or (source, namespace)] = unknown
                return unknown
            except StatusError as error:
                return UnavailableEvidence(error.message)

        answer = self.memoize(("request", method, path), send)
        if isinstance(answer, UnavailableEvidence):
            self.unanswered.add((source, namespace))
        return answer

    def _has_namespace_budget(self, source: Source, namespace: str) -> bool:
        return (
            bool(namespace)
            and source not in _ONLY_HINTS
            and self._of_namespace[source, namespace] <= _OWN_REQUESTS
            and self._requests[source] <= 2 * MAX_REQUESTS
        )

    def list_objects(
        self, kind: Kind, view: type[V], namespace: str = "", fields: str = ""
    ) -> Sequence[V]:
        """List the objects of `kind`, decoded as `view`, in `namespace` or in all; cached."""
        place = (kind, namespace if kind.namespaced else "", fields)

        def decode_objects() -> Iterator[V]:
            decode = Decoder(view)
            for raw in self.list_raw(*place):
                try:
                    yield decode(raw)
                except msgspec.ValidationError as error:
                    name = Decoder(_NamedObject)(raw).metadata.name
                    self.odd[f"{kind.kind.lower()}/{name} (cannot be read: {error})"] = None

        return self.memoize(("views", *place, view), lambda: list(decode_objects()))

    def index_by(
        self, kind: Kind, view: type[V], namespace: str, keys: Callable[[V], Iterable[str]]
    ) -> Mapping[str, Sequence[V]]:
        """Return a cached index of the objects of `kind`, by each key that `keys` yields.

        The function `keys` is part of the cache key, so pass the same one each time.
        """

        def build_index() -> dict[str, list[V]]:
            found = defaultdict(list)
            for each in self.list_objects(kind, view, namespace):
                for key in keys(each):
                    found[key].append(each)
            return dict(found)

        return self.memoize(("index", kind, view, namespace, keys), build_index)

    def list_raw(self, kind: Kind, namespace: str = "", fields: str = "") -> Sequence[bytes]:
        """List the objects of `kind` as raw JSON, from the cache if a list has fetched them."""

        def read() -> Sequence[bytes]:
            is_by_name = fields.startswith(_BY_NAME) and not namespace
            if is_by_name or (namespace and not fields):
                self._list_after_many_reads(kind, namespace)
            if is_by_name and (everywhere := self._cached_by_namespace(kind, "")) is not None:
                name = fields.removeprefix(_BY_NAME)
                return [listed[name] for listed in everywhere.values() if name in listed]
            if (
                namespace
                and not fields
                and (listed := self._cached_by_name(kind, namespace)) is not None
            ):
                return list(listed.values())
            listing = partial(self._reader.list, kind, namespace, fields)
            # A search for a name in other namespaces is a courtesy, and no check.
            return (
                listing() if is_by_name else self._read_noting_forbidden(kind, namespace, listing)
            )

        return self.memoize(("list", kind, namespace, fields), read)

    def _read_noting_forbidden(self, kind: Kind, namespace: str, read: Callable[[], T]) -> T:
        try:
            return read()
        except ForbiddenError:
            if not self.is_past:  # there it only means that the history lacks the kind
                self.forbidden[kind, namespace] = None
            raise

    def _list_after_many_reads(self, kind: Kind, namespace: str) -> None:
        """Count a narrow read; in a survey, list the kind once there were several."""
        scope = self._scope
        if scope is None or (kind.namespaced and scope not in ("", namespace)):
            return
        scope = scope if kind.namespaced else ""
        self._narrow_reads[kind] += 1
        if self._narrow_reads[kind] != _MAX_NARROW_READS or self._is_cached(
            ("list", kind, scope, "")
        ):
            return
        fields = _WITHOUT_RELEASES if kind == SECRET else ""
        # The user may be allowed the narrow reads only, or an extension server may be down.
        with suppress(StatusError, UnavailableError):
            self._known["list", kind, scope, ""] = self._reader.list(kind, scope, fields)

    def _cached_by_name(self, kind: Kind, namespace: str) -> Mapping[str, bytes] | None:
        """Return the cached objects of `kind` in `namespace` by name; None if not listed yet."""
        found = self._cached_by_namespace(kind, "")
        if found is None:
            found = self._cached_by_namespace(kind, namespace)
        return None if found is None else found.get(namespace, {})

    def _cached_by_namespace(
        self, kind: Kind, scope: str
    ) -> Mapping[str, Mapping[str, bytes]] | None:
        """Return the cached list of `scope` by namespace and name; None if there is none."""

        def build_index() -> dict[str, dict[str, bytes]]:
            found: dict[str, dict[str, bytes]] = defaultdict(dict)
            decoder = msgspec.json.Decoder(_NamedObject)
            for raw in self.list_raw(kind, scope):
                meta = decoder.decode(raw).metadata
                found[meta.namespace][meta.name] = raw
            return found

        is_listed = ("list", kind, scope, "") in self._known
        return self.memoize(("names", kind, scope), build_index) if is_listed else None

    def _get_raw(self, kind: Kind, name: str, namespace: str) -> bytes | None:
        place = (kind, name, namespace if kind.namespaced else "")
        listed = self._cached_by_name(kind, place[2])
        if listed is None and not self._is_cached(("get", *place)):
            self._list_after_many_reads(kind, place[2])
            listed = self._cached_by_name(kind, place[2])
        if listed is not None and not (kind == SECRET and name.startswith(_HELM_RELEASE)):
            return listed.get(name)
        try:
            get = partial(self._reader.get, *place)
            return self.memoize(
                ("get", *place), lambda: self._read_noting_forbidden(kind, place[2], get)
            )
        except NotFoundError:
            return None

    def get_object(self, kind: Kind, view: type[V], name: str, namespace: str = "") -> V | None:
        """Get the named object, decoded as `view`; return None if it does not exist."""
        raw = self._get_raw(kind, name, namespace)
        return None if raw is None else self.memoize(("decoder", view), lambda: Decoder(view))(raw)

    def get_if_permitted(
        self, kind: Kind, view: type[V], name: str, namespace: str = ""
    ) -> V | None:
        """Get the named object as `view`; return None if it is missing or access is forbidden."""
        try:
            return self.get_object(kind, view, name, namespace)
        except ForbiddenError:
            return None

    def get_json(self, kind: Kind, name: str, namespace: str = "") -> dict[str, Any] | None:
        """Return the named object as a dict, or None if it does not exist.

        Fields whose value is null are left out.
        """
        if (raw := self._get_raw(kind, name, namespace)) is None:
            return None
        whole = msgspec.json.decode(raw, type=dict[str, Any])
        return null_free(whole) if b"null" in raw else whole

    def events_for(self, meta: ObjectMeta) -> Sequence[Event]:
        """Return the events about an object, the newest last; none where they may not be read."""
        namespace = meta.namespace or "default"
        try:
            if self._cached_by_name(EVENT, namespace) is None:
                found = self.list_objects(
                    EVENT, Event, namespace, f"involvedObject.name={meta.name}"
                )
            else:
                found = self.index_by(EVENT, Event, namespace, _involved_object_key).get(
                    meta.name, ()
                )
        except (ForbiddenError, NotFoundError):
            return ()
        own = (event for event in found if event.involved_object.uid in ("", meta.uid, meta.name))
        return sorted(own, key=lambda event: (event.last_seen, event.metadata.name))


def format_refusal(error: ForbiddenError) -> str:
    """Say what the user may not read, without the server's long sentence about the request."""
    return f"you may not read {error.kind}" if error.kind else error.message


def _format_list_scope(kind: Kind, namespace: str) -> str:
    if not kind.namespaced:
        return kind.plural
    return f"{kind.plural} in {namespace or 'all namespaces'}"


def _involved_object_key(event: Event) -> tuple[str]:
    return (event.involved_object.name,)
