"""Judges a story of `world_soak` by the store's history: every revision of every object, in order.

An object may begin to go only for one of these reasons, as the store was at that revision:

* a user has asked for it, by its uid;
* the namespace in which it was created is terminating;
* its CustomResourceDefinition is terminating, and still has the finalizer;
* it is a PersistentVolume whose claim is gone;
* it has owners, none of them lives, and none was deleted with `--cascade=orphan` while it had it.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import orjson

from support.world.owners import lives
from support.world.rollout import BrokenPromiseError
from wherry.kinds.custom.status import CLEANUP, is_established
from wherry.store.kv import Event

Json = dict[str, Any]
_NOT_JUDGED: Final = ("Event", "Lease", "EndpointSlice")
"""These expire, or follow the API servers that are alive."""


@dataclass
class Ledger:
    """What users have asked for, and what was acknowledged to them."""

    asked: set[str] = field(default_factory=set)
    """Uids for which a user has sent a deletion."""
    acknowledged: list[Json] = field(default_factory=list)
    """The answers to writes."""


class Verdict:
    """Replays a history; `there` has the objects by uid, `collected` counts controllers'
    deletions.
    """

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self.there: dict[str, Json] = {}
        self.collected = 0
        self._named: dict[tuple[str, str], str] = {}
        """The uid of each Namespace and definition, by kind and name."""
        self._homes: dict[str, str] = {}
        """The uid of the namespace in which an object was created."""
        self._orphans: set[tuple[str, str]] = set()
        """(dependent, owner) at the moment when the owner was deleted without its dependents."""
        self._versions: dict[tuple[str, int], Json] = {}

    def replay(self, history: Iterable[Sequence[Event]]) -> None:
        """Take the next revisions.

        Raises:
            BrokenPromiseError: an object went without a reason.
        """
        for events in history:
            for event in events:
                kv = event.prev if event.deleted else event.kv
                if kv is not None and kv.value.startswith(b'{"metadata":'):
                    self._take(orjson.loads(kv.value), event.kv.mod_revision, gone=event.deleted)

    def _take(self, obj: Json, revision: int, *, gone: bool) -> None:
        meta = obj["metadata"]
        uid = meta["uid"]
        before = self.there.get(meta["uid"])
        if before is None:
            self._homes[uid] = self._named.get(("Namespace", meta.get("namespace", "")), "")
        elif not going(before) and (gone or going(obj)):
            self._judge(before, revision)
            if "orphan" in meta.get("finalizers", ()):
                self._orphan(uid)
        if gone:
            del self.there[uid]
        else:
            self.there[uid] = self._versions[uid, revision] = obj
        if obj["kind"] in ("Namespace", "CustomResourceDefinition"):
            self._named[obj["kind"], meta["name"]] = uid
            self._orphans = {each for each in self._orphans if self._served(each[0])}

    def _orphan(self, owner: str) -> None:
        dependents = [uid for uid, obj in self.there.items() if owner in owners_of(obj)]
        self._orphans |= {(uid, owner) for uid in dependents if self._served(uid)}

    def _served(self, uid: str) -> bool:
        return uid in self.there and self.served(self.there[uid])

    def served(self, of: Json) -> bool:
        """Tell whether the garbage collector can read the kind of an object or an
        ownerReference.
        """
        if not of["apiVersion"].startswith("example.test/"):
            return True
        definition = self._definition(of)
        return definition is not None and is_established(definition)

    def _definition(self, of: Json) -> Json | None:
        name = f"{of['kind'].lower()}s.{of['apiVersion'].partition('/')[0]}"
        return self.there.get(self._named.get(("CustomResourceDefinition", name), ""))

    def _judge(self, obj: Json, revision: int) -> None:
        meta = obj["metadata"]
        uid = meta["uid"]
        owners = owners_of(obj)
        if uid in self._ledger.asked or obj["kind"] in _NOT_JUDGED:
            return
        self.collected += 1
        home = self.there.get(self._homes[uid])
        definition = self._definition(obj)
        if home is not None and going(home):
            return
        if definition is not None and CLEANUP in definition["metadata"].get("finalizers", ()):
            return
        if claim := obj.get("spec", {}).get("claimRef"):
            if claim["uid"] not in self.there:
                return
            why = "its claim is there"
        elif not owners:
            why = "its namespace lives, and it has no owner"
        elif any(lives(self.there.get(owner)) for owner in owners):
            why = "its owner lives"
        elif any((uid, owner) in self._orphans for owner in owners):
            why = "it was to be orphaned"
        else:
            return
        raise BrokenPromiseError(f"{describe(obj)} was deleted at revision {revision}, but {why}")

    def check_writes(self) -> None:
        """Look for each acknowledged write at the revision that its answer named.

        Raises:
            BrokenPromiseError: the history does not have one.
        """
        for answer in self._ledger.acknowledged:
            meta = answer["metadata"]
            stored = self._versions.get((meta["uid"], int(meta["resourceVersion"])))
            if stored is None or stored.get("data") != answer.get("data"):
                raise BrokenPromiseError(
                    f"the write of {describe(answer)} at revision {meta['resourceVersion']} is lost"
                )

    def unsettled(self) -> list[str]:
        """Return what controllers have still to remove: what is going, or has no owner left."""
        return [
            describe(obj)
            for obj in self.there.values()
            if self.served(obj) and (going(obj) or self._abandoned(obj))
        ]

    def _abandoned(self, obj: Json) -> bool:
        refs = obj["metadata"].get("ownerReferences", ())
        return bool(refs) and all(self.served(r) and r["uid"] not in self.there for r in refs)


def going(obj: Json) -> bool:
    return "deletionTimestamp" in obj["metadata"]


def owners_of(obj: Json) -> list[str]:
    return [ref["uid"] for ref in obj["metadata"].get("ownerReferences", ())]


def describe(obj: Json) -> str:
    meta = obj["metadata"]
    return f"{obj['kind']} {meta.get('namespace', '')}/{meta['name']}".replace(" /", " ")
