"""The interface of a controller: sources, keys, `reconcile` and its actions. Pure.

A controller names the kinds that it watches (`Source`), which keys a change of them
wakes, and a `reconcile` that turns a key into the `Action`s to do next. A controller never
writes to the API: `wherry.control.driver` performs the actions, remembers the writes that
the caches have not shown yet, and calls again.

    cache event -> Source.keys -> work queue -> reconcile(key, env) -> Result -> driver -> Api
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

from wherry.api import Json
from wherry.api.kinds import Kind
from wherry.api.objects import Meta, ObjectMeta


@dataclass(frozen=True, slots=True)
class Emit:
    """A controller action: record an Event about `ref` (an `involvedObject`)."""

    ref: Json
    type: str
    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class OutcomeEvents:
    """The Events that report the outcome of an action on `ref`; an action's field `telling`.

    `success` and `failure` are (reason, text); in the text `{name}` stands for the object
    that was acted on and `{error}` for the API server's message.
    """

    ref: Json
    success: tuple[str, str] | None = None
    failure: tuple[str, str] | None = None


@dataclass(frozen=True, slots=True)
class Create:
    """Create `count` objects from one body; names may come from `generateName`.

    An object of the same name that exists is not an error where `exists_ok`.
    """

    kind: Kind
    namespace: str
    body: Json
    count: int = 1
    exists_ok: bool = False
    telling: OutcomeEvents | None = None


@dataclass(frozen=True, slots=True)
class Patch:
    """Merge `body` into an object, or into its status.

    With `revision` only at that resourceVersion; with `uid` only if the object has that uid.
    """

    kind: Kind
    namespace: str
    name: str
    body: Json
    subresource: str = ""
    uid: str = ""
    revision: str = ""
    telling: OutcomeEvents | None = None


@dataclass(frozen=True, slots=True)
class Apply:
    """Apply `body` server-side, with the controller's name as field manager.

    The apply is forced, so it takes over the fields that conflict with another manager.
    """

    kind: Kind
    namespace: str
    name: str
    body: Json


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete the object if it still has this uid; an object that is gone is no error.

    With `revision` only at that resourceVersion; else the key is retried. Deletions
    that follow each other are sent at once, unless they are `ordered`.
    """

    kind: Kind
    namespace: str
    name: str
    uid: str
    grace_s: int | None = None
    propagation: str = ""
    revision: str = ""
    telling: OutcomeEvents | None = None
    ordered: bool = False


@dataclass(frozen=True, slots=True)
class Finalize:
    """Take the `kubernetes` finalizer off a Namespace's spec, so that the Namespace is removed."""

    name: str
    uid: str


@dataclass(frozen=True, slots=True)
class Run:
    """Start the long task `work` beside the passes; its `Result` is performed like a pass's.

    One task of a `name` runs at a time. A second `Run` of that name starts nothing, but has the key
    reconciled again when the task ends. If `work` raises an error, the key is reconciled again
    after 1, 2, 4, up to 120 seconds. While no API server answers, all actions of the task's
    `Result` are repeated, so they must be repeatable.
    """

    name: str
    work: Callable[[], Awaitable["Result"]]


@dataclass(frozen=True, slots=True)
class Cancel:
    """Cancel the long task `name`; its key is reconciled when the task has ended."""

    name: str


Action = Create | Patch | Apply | Delete | Finalize | Emit | Run | Cancel


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a `reconcile` call: the actions to perform, in order, and when to requeue.

    Attributes:
        actions: What the driver performs. A refused action skips the later ones.
        again_s: Reconcile the key again within this many seconds, even if nothing changes.
        pause_s: The minimum time until the key's next pass. It keeps an expensive pass, over
            thousands of pods for example, from running after each change of one of them.
        independent: Perform the actions one by one, and go on after a refusal.
    """

    actions: Sequence[Action] = ()
    again_s: float | None = None
    pause_s: float = 0.0
    independent: bool = False

    def paced(self, objects: int) -> "Result":
        """Return the result with a pause of at least 10 ms for each full 100 `objects` read."""
        return replace(self, pause_s=max(self.pause_s, objects // 100 * 0.01))


NOTHING = Result()


class Cache(Protocol):
    """The read-only interface of an informer's cache that controllers see."""

    @property
    def revision(self) -> int:
        """The resourceVersion up to which the cache has followed its watch."""
        ...

    def get(self, key: str) -> Any:
        """Return the view at `namespace/name` (or `name`), None where absent."""
        ...

    def values(self) -> Sequence[Any]:
        """Return all cached objects, as typed views."""
        ...

    def by_index(self, name: str, value: str) -> Sequence[Any]:
        """Return the views that the index `name` holds under `value`."""
        ...

    def is_index_empty(self, name: str) -> bool:
        """Tell whether the index `name` holds no view, under any value."""
        ...

    async def refresh(self, namespace: str = "") -> None:
        """Wait until the cache has all earlier changes in `namespace`, as a live list would."""
        ...


class Caches(Protocol):
    """A controller's informer caches, indexed by kind."""

    def __getitem__(self, kind: Kind) -> Cache:
        """Return the informer cache of `kind`, which must be one of a controller's sources."""
        ...

    def __contains__(self, kind: object) -> bool:
        """Tell whether the kind is cached."""
        ...


class Environment(Protocol):
    """The input of a `reconcile` call besides its key: caches, time and live API reads."""

    @property
    def caches(self) -> Caches:
        """The informer caches, by kind."""
        ...

    @property
    def now(self) -> float:
        """The current time in seconds since the epoch."""
        ...

    @property
    def current(self) -> bool:
        """False while writes of an earlier pass for this key are not in the caches yet.

        Counting objects in a stale cache is how a controller creates them twice.
        """
        ...

    @property
    def failure(self) -> str:
        """Why the last pass for this key failed to perform its actions, "" if it did not."""
        ...

    @property
    def running(self) -> frozenset[str]:
        """The names of the controller's long tasks (`Run`) that have not ended."""
        ...

    async def fetch(self, kind: Kind, name: str, namespace: str = "") -> Meta | None:
        """Get an object's metadata from the API server, not the cache; None if not found."""
        ...

    async def fetch_all(self, kind: Kind, namespace: str) -> Sequence[Meta]:
        """List the metadata of all objects of `kind` in `namespace` from the API server."""
        ...

    async def count(self, kind: Kind, namespace: str) -> int:
        """Ask the API server how many objects of `kind` the `namespace` has."""
        ...

    async def fetch_object(
        self, kind: Kind, name: str, namespace: str, *, subresource: str = ""
    ) -> Json:
        """Get an object or its subresource as JSON from the API server, not the cache.

        Raises:
            StatusError: the API server refuses, or there is none.
        """
        ...

    async def fetch_objects(
        self, kind: Kind, namespace: str, *, labels: str = "", fields: str = ""
    ) -> Sequence[Json]:
        """List from the API server, as JSON, the objects that match the selectors."""
        ...


Keys = Callable[[Caches, Any, Any], Iterable[str]]
"""(caches, old view or None, new view or None) -> the keys that this change wakes."""


@dataclass(frozen=True, slots=True)
class Source:
    """A kind that a controller watches; `keys` maps each change to the keys to reconcile.

    `delay_s` lets a burst of changes become one pass.
    """

    kind: Kind
    keys: Keys
    delay_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Index:
    """An index that a controller needs on a cache."""

    kind: Kind
    name: str
    keys_of: Callable[[Any], Iterable[str]]


class Controller(Protocol):
    """The interface of a controller: the kinds that it watches, and its `reconcile`."""

    @property
    def name(self) -> str:
        """The controller's name in logs and metrics, as in kube-controller-manager."""
        ...

    @property
    def sources(self) -> Sequence[Source]:
        """The kinds that the controller watches, each with its mapping to reconcile keys."""
        ...

    @property
    def indices(self) -> Sequence[Index]:
        """The informer indexes that `reconcile` looks up."""
        ...

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Return the actions for one key; called for one key by one worker at a time."""
        ...


def own_key(_caches: Caches, old: Any, new: Any) -> Iterable[str]:
    """Map a watch event to the changed object's own key, for reconciling."""
    return (_new_or_old(old, new).metadata.key,)


def no_keys(_caches: Caches, _old: Any, _new: Any) -> Iterable[str]:
    """Map a watch event to no key, for a kind whose cache the controller only reads."""
    return ()


def controller_keys(kind: Kind) -> Keys:
    """Return a function that maps a watch event to its object's controllers of `kind`.

    The keys of both the old and the new object's controller are returned.
    """

    def owner_keys(_caches: Caches, old: Any, new: Any) -> Iterable[str]:
        found = set()
        for obj in (old, new):
            ref = obj.metadata.controller if obj is not None else None
            if ref is not None and ref.kind == kind.kind and ref.api_version == kind.api_version:
                found.add(f"{obj.metadata.namespace}/{ref.name}")
        return found

    return owner_keys


def _new_or_old(old: Any, new: Any) -> Any:
    return old if new is None else new


def split_key(key: str) -> tuple[str, str]:
    """Return (namespace, name) of `namespace/name`; namespace is "" for cluster-scoped kinds."""
    namespace, _, name = key.rpartition("/")
    return namespace, name


def controller_uid_index(obj: Any) -> Iterable[str]:
    """Index by the uid of the controlling owner."""
    ref = obj.metadata.controller
    return (ref.uid,) if ref is not None else ()


def orphan_index(obj: Any) -> Iterable[str]:
    """Index objects without a controlling owner by namespace."""
    return () if obj.metadata.controller is not None else (obj.metadata.namespace,)


def namespace_index(obj: Any) -> Iterable[str]:
    """Return an object's namespace as its value in an informer index."""
    return (obj.metadata.namespace,)


CONTROLLER_UID = "controllerUID"
ORPHANS = "orphans"
NAMESPACE_INDEX = "namespace"


def reference(kind: Kind, meta: ObjectMeta) -> Json:
    """Return the reference to an object for an Event's `involvedObject`."""
    ref = {
        "apiVersion": kind.api_version,
        "kind": kind.kind,
        "namespace": meta.namespace,
        "name": meta.name,
        "uid": meta.uid,
        "resourceVersion": meta.resource_version,
    }
    return {key: value for key, value in ref.items() if value}


def controller_reference(kind: Kind, meta: ObjectMeta) -> Json:
    """Return the ownerReference by which a controller marks the objects that it made."""
    return {
        "apiVersion": kind.api_version,
        "kind": kind.kind,
        "name": meta.name,
        "uid": meta.uid,
        "controller": True,
        "blockOwnerDeletion": True,
    }
