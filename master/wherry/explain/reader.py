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
Source = Literal["output", "recent output", "sockets", "change", "connection", "requests", "files"]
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
    "change": "recent changes",
    "connection": "a real connection",
}
ODD: Final = (msgspec.ValidationError, LookupError, TypeError, ValueError, AttributeError)
"""What an object of an unforeseen shape may raise. It must not end the list of all the others."""


class Reader(Protocol):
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
class Requester(Protocol):
    """A `Reader` that can also send raw requests, for pod logs, sockets and history.

    With a reader that cannot, such evidence is `Unknown`.
    """

    def request(self, method: str, path: str) -> bytes:
        """Send a raw API request and return its body, waiting at most `REQUEST_S` seconds.

        Errors are those of `Reader`.
        """
        ...


@runtime_checkable
class Discoverer(Protocol):
    """A `Reader` that can ask API discovery, which needs no permissions."""

    def served(self) -> Iterable[Served]:
        """Return the kinds that the cluster serves, each group's preferred version first."""
        ...


@runtime_checkable
class Prefetcher(Protocol):
    """A `Reader` whose reads cost a round trip each, and that can make many side by side."""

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
class Unknown:
    """Stands for evidence, such as a log, that could not be fetched; `why` gives the reason.

    `why` is "" if the reader has no such source at all.
    """

    why: str = ""


class _Name(msgspec.Struct, frozen=True):
    name: str = ""
    namespace: str = ""


class _Named(msgspec.Struct, frozen=True):
    metadata: _Name = _Name()


class CachedReader:
    """A cache over a `Reader` that decodes objects, for one run of `wherry why`.

    `thorough` asks the explanations for details of healthy objects too.

    A list that was read also answers for each namespace and object in it, so that the number of
    requests does not grow with the number of objects that are explained. The sources of evidence in
    `without` are not asked.
    """

    def __init__(
        self, reader: Reader, *, thorough: bool = False, without: Iterable[Source] = ()
    ) -> None:
        self._reader = reader
        self._requester = reader if isinstance(reader, Requester) else None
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
        self._closed: dict[Hashable, Unknown] = {}
        self._known: dict[Hashable, Any] = {}
        self._refused: dict[Hashable, ForbiddenError | NotFoundError] = {}

    @property
    def now(self) -> float:
        """Return the cluster's time in epoch seconds; for a past reader, the time shown."""
        return self._reader.now

    @property
    def has_evidence(self) -> bool:
        """Tell whether logs, sockets and the history can be asked for."""
        return self._requester is not None

    def may_ask(self, source: Source) -> bool:
        """Tell whether a source of evidence is available, enabled, and below its limit of requests."""
        return self.has_evidence and source not in self._without and source not in self.exhausted

    @property
    def is_past(self) -> bool:
        """Tell whether the reader shows the cluster at a past time."""
        return bool(getattr(self._reader, "is_past", False))

    @property
    def is_wherry(self) -> bool:
        """Tell whether the API server is Wherry's, and not that of another Kubernetes."""

        def ask() -> bool:
            with suppress(StatusError, UnavailableError):
                if self._requester is not None and not self.is_past:
                    version = self._requester.request("GET", "/version")
                    return b"+wherry" in version or b"gitVersion" not in version
            return True

        return self.once("is wherry", ask)

    def served(self) -> Sequence[Served] | None:
        """Return the kinds of API discovery; None if the reader has none."""

        def ask() -> Sequence[Served] | None:
            with suppress(StatusError):
                if isinstance(self._reader, Discoverer) and not self.is_past:
                    return list(self._reader.served()) or None
            return None

        return self.once("served", ask)

    def expect_survey(self, namespace: str) -> None:
        """Let many narrow reads of one kind become one list of `namespace` ("": of all)."""
        self._scope = namespace if self._prefetcher else None

    def prefetch_lists(self, kinds: Iterable[Kind], namespace: str) -> None:
        """Start the lists that will be needed side by side, if the reader can."""
        places = dict.fromkeys((kind, namespace if kind.namespaced else "") for kind in kinds)
        new = [place for place in places if not self._is_read(("list", *place, ""))]
        if self._prefetcher and new:
            self._prefetcher.prefetch([each for each in new if self._listed(*each) is None], ())

    def prefetch_evidence(self, source: Source, method: str, paths: Iterable[str]) -> None:
        """Send requests for evidence side by side, as many as the source has left."""
        if self._prefetcher is None or self.is_past or not self.may_ask(source):
            return
        if source in _ONLY_WHERRY and not self.is_wherry:
            return
        new = (path for path in paths if not self._is_read(("request", method, path)))
        chosen = islice(new, MAX_REQUESTS - self._requests[source])
        self._prefetcher.prefetch((), [(method, path) for path in dict.fromkeys(chosen)])

    def _is_read(self, key: Hashable) -> bool:
        return key in self._known or key in self._refused

    def advice(self, on_wherry: str, elsewhere: str) -> str:
        """Choose between the words for Wherry and those for any other Kubernetes."""
        return on_wherry if self.is_wherry else elsewhere

    @property
    def unchecked(self) -> tuple[str, ...]:
        """Return what was wanted so far, and is missing for the whole run."""
        found = (
            [f"{', '.join(self._lacking)} (Kubernetes does not report this)"]
            if self._lacking
            else []
        )
        return (*found, *islice(self.odd, _MAX_ODD))

    def refusals(self, but: Container[Kind] = ()) -> tuple[str, ...]:
        """Return a phrase on what the user may not read, of other kinds than `but`; or nothing."""
        names = list(dict.fromkeys(_place(*each) for each in self.forbidden if each[0] not in but))
        if len(names) > _MAX_REFUSALS:
            names[_MAX_REFUSALS:] = [f"{len(names) - _MAX_REFUSALS} more"]
        return (f"{', '.join(names)} (you may not read them)",) if names else ()

    @property
    def exhausted(self) -> list[Source]:
        """Return the evidence sources, such as logs, that have exceeded `MAX_REQUESTS`."""
        return [source for source, count in self._requests.items() if count > MAX_REQUESTS]

    def once(self, key: Hashable, make: Callable[[], T]) -> T:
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

    def request(
        self, source: Source, method: str, path: str, *, namespace: str = "", node: str = ""
    ) -> bytes | Unknown:
        """Fetch evidence, such as a log, by a raw request; on failure return `Unknown`.

        After a refusal in a namespace, or a node that does not answer, neither is asked again.
        """

        def send() -> bytes | Unknown:
            if self._requester is None or source in self._without:
                return Unknown()
            if source in _ONLY_WHERRY and not self.is_wherry:
                self._lacking[_ONLY_WHERRY[source]] = None
                return Unknown()
            if closed := self._closed.get((source, namespace)) or self._closed.get(node):
                return closed
            self._requests[source] += 1
            self._of_namespace[source, namespace] += 1
            if self._requests[source] > MAX_REQUESTS and not self._has_own_share(source, namespace):
                return Unknown(f"more than {MAX_REQUESTS} objects need it; ask for one by name")
            try:
                return self._requester.request(method, path)
            except ForbiddenError as error:
                unknown = Unknown(_REFUSALS.get(source, error.message))
                if namespace:
                    self._closed[source, namespace] = unknown
                return unknown
            except (UnavailableError, BadGatewayError):
                unknown = Unknown(f"{f'node {node}' if node else 'the server'} does not answer")
                self._closed[node or (source, namespace)] = unknown
                return unknown
            except StatusError as error:
                return Unknown(error.message)

        answer = self.once(("request", method, path), send)
        if isinstance(answer, Unknown):
            self.unanswered.add((source, namespace))
        return answer

    def _has_own_share(self, source: Source, namespace: str) -> bool:
        return (
            bool(namespace)
            and source not in _ONLY_HINTS
            and self._of_namespace[source, namespace] <= _OWN_REQUESTS
            and self._requests[source] <= 2 * MAX_REQUESTS
        )

    def all(self, kind: Kind, view: type[V], namespace: str = "", fields: str = "") -> Sequence[V]:
        """List the objects of `kind`, decoded as `view`, in `namespace` or in all; cached."""
        place = (kind, namespace if kind.namespaced else "", fields)

        def decoded() -> Iterator[V]:
            decode = Decoder(view)
            for raw in self.raw(*place):
                try:
                    yield decode(raw)
                except msgspec.ValidationError as error:
                    name = Decoder(_Named)(raw).metadata.name
                    self.odd[f"{kind.kind.lower()}/{name} (cannot be read: {error})"] = None

        return self.once(("views", *place, view), lambda: list(decoded()))

    def by(
        self, kind: Kind, view: type[V], namespace: str, keys: Callable[[V], Iterable[str]]
    ) -> Mapping[str, Sequence[V]]:
        """Return a cached index of the objects of `kind`, by each key that `keys` yields.

        The function `keys` is part of the cache key, so pass the same one each time.
        """

        def index() -> dict[str, list[V]]:
            found = defaultdict(list)
            for each in self.all(kind, view, namespace):
                for key in keys(each):
                    found[key].append(each)
            return dict(found)

        return self.once(("index", kind, view, namespace, keys), index)

    def raw(self, kind: Kind, namespace: str = "", fields: str = "") -> Sequence[bytes]:
        """List the objects of `kind` as raw JSON, from the cache if a list has fetched them."""

        def read() -> Sequence[bytes]:
            is_by_name = fields.startswith(_BY_NAME) and not namespace
            if is_by_name or (namespace and not fields):
                self._widen(kind, namespace)
            if is_by_name and (everywhere := self._by_namespace(kind, "")) is not None:
                name = fields.removeprefix(_BY_NAME)
                return [listed[name] for listed in everywhere.values() if name in listed]
            if namespace and not fields and (listed := self._listed(kind, namespace)) is not None:
                return list(listed.values())
            listing = partial(self._reader.list, kind, namespace, fields)
            # A search for a name in other namespaces is a courtesy, and no check.
            return listing() if is_by_name else self._note_refusal(kind, namespace, listing)

        return self.once(("list", kind, namespace, fields), read)

    def _note_refusal(self, kind: Kind, namespace: str, read: Callable[[], T]) -> T:
        try:
            return read()
        except ForbiddenError:
            if not self.is_past:  # there it only means that the history lacks the kind
                self.forbidden[kind, namespace] = None
            raise

    def _widen(self, kind: Kind, namespace: str) -> None:
        """Count a narrow read; in a survey, list the kind once there were several."""
        scope = self._scope
        if scope is None or (kind.namespaced and scope not in ("", namespace)):
            return
        scope = scope if kind.namespaced else ""
        self._narrow_reads[kind] += 1
        if self._narrow_reads[kind] != _MAX_NARROW_READS or self._is_read(
            ("list", kind, scope, "")
        ):
            return
        fields = _WITHOUT_RELEASES if kind == SECRET else ""
        # The user may be allowed the narrow reads only, or an extension server may be down.
        with suppress(StatusError, UnavailableError):
            self._known["list", kind, scope, ""] = self._reader.list(kind, scope, fields)

    def _listed(self, kind: Kind, namespace: str) -> Mapping[str, bytes] | None:
        """Return the cached objects of `kind` in `namespace` by name; None if not listed yet."""
        found = self._by_namespace(kind, "")
        if found is None:
            found = self._by_namespace(kind, namespace)
        return None if found is None else found.get(namespace, {})

    def _by_namespace(self, kind: Kind, scope: str) -> Mapping[str, Mapping[str, bytes]] | None:
        """Return the cached list of `scope` by namespace and name; None if there is none."""

        def index() -> dict[str, dict[str, bytes]]:
            found: dict[str, dict[str, bytes]] = defaultdict(dict)
            decoder = msgspec.json.Decoder(_Named)
            for raw in self.raw(kind, scope):
                meta = decoder.decode(raw).metadata
                found[meta.namespace][meta.name] = raw
            return found

        is_listed = ("list", kind, scope, "") in self._known
        return self.once(("names", kind, scope), index) if is_listed else None

    def _get(self, kind: Kind, name: str, namespace: str) -> bytes | None:
        place = (kind, name, namespace if kind.namespaced else "")
        listed = self._listed(kind, place[2])
        if listed is None and not self._is_read(("get", *place)):
            self._widen(kind, place[2])
            listed = self._listed(kind, place[2])
        if listed is not None and not (kind == SECRET and name.startswith(_HELM_RELEASE)):
            return listed.get(name)
        try:
            get = partial(self._reader.get, *place)
            return self.once(("get", *place), lambda: self._note_refusal(kind, place[2], get))
        except NotFoundError:
            return None

    def one(self, kind: Kind, view: type[V], name: str, namespace: str = "") -> V | None:
        """Get the named object, decoded as `view`; return None if it does not exist."""
        raw = self._get(kind, name, namespace)
        return None if raw is None else self.once(("decoder", view), lambda: Decoder(view))(raw)

    def permitted(self, kind: Kind, view: type[V], name: str, namespace: str = "") -> V | None:
        """Get the named object as `view`; return None if it is missing or access is forbidden."""
        try:
            return self.one(kind, view, name, namespace)
        except ForbiddenError:
            return None

    def json(self, kind: Kind, name: str, namespace: str = "") -> dict[str, Any] | None:
        """Get the named object as a dict with all fields that are not null; None if it is missing."""
        if (raw := self._get(kind, name, namespace)) is None:
            return None
        whole = msgspec.json.decode(raw, type=dict[str, Any])
        return null_free(whole) if b"null" in raw else whole

    def events(self, meta: ObjectMeta) -> Sequence[Event]:
        """Return the events about an object, the newest last; none where they may not be read."""
        namespace = meta.namespace or "default"
        try:
            if self._listed(EVENT, namespace) is None:
                found = self.all(EVENT, Event, namespace, f"involvedObject.name={meta.name}")
            else:
                found = self.by(EVENT, Event, namespace, _involved).get(meta.name, ())
        except (ForbiddenError, NotFoundError):
            return ()
        own = (event for event in found if event.involved_object.uid in ("", meta.uid, meta.name))
        return sorted(own, key=lambda event: (event.date, event.metadata.name))


def _place(kind: Kind, namespace: str) -> str:
    if not kind.namespaced:
        return kind.plural
    return f"{kind.plural} in {namespace or 'all namespaces'}"


def _involved(event: Event) -> tuple[str]:
    return (event.involved_object.name,)
