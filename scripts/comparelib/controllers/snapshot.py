"""Turns a story's objects into what must be equal on both sides, and lists the differences.

Whole objects are compared. What chance decides is replaced by a word: times, uids, addresses and
generated names. The hash of a template becomes its image, which stories change with every edit.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from typing import Any

import orjson

from wherry.api import Json

STORY = "STORY"
ANY_NODE = "STORY-any"
"""Nodes whose names begin so are interchangeable: it does not count which of them has a pod."""
WOKEN = "woken"
"""A label that the player sets, on objects without others, to make their controller look again."""
Snapshot = dict[str, list[Json]]
"""Objects by kind and name; those with generated names share a key."""

_BY_CHANCE = [
    (re.compile(pattern), word)
    for pattern, word in (
        (r"\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME"),
        (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID"),
        (r"\b10\.\d+\.\d+\.\d+", "IP"),
        (r"kube-api-access-\w{5}", "kube-api-access"),
        (r"csi-[0-9a-f]{64}", "csi-HASH"),
        (rf"{ANY_NODE}\d", ANY_NODE),
        (r"0/\d+ nodes are available(\\.|[^\"])*", "NO NODE"),  # it counts other stories' nodes
        (r"(LS0tLS1CRUdJTi|ZXlK)[\w+/=]+", "SIGNED"),  # PEM or a token, in base64
    )
]
_WORD = re.compile(r"[\w-]+")
_IGNORED = frozenset({"managedFields", "resourceVersion", "generation"})
_UNORDERED = frozenset(
    {
        "addresses",
        "endpoints",
        "notReadyAddresses",
        "ports",
        "reservedFor",
        "subsets",
        "taints",
        "volumesAttached",
    }
)
_EVENT_BURST = 25
"""After this many Events about one object, both sides drop some."""


class Aliases:
    """Remembers a stable word for each generated name and hash, also of objects that are gone."""

    def __init__(self) -> None:
        self._prefixes: dict[str, str] = {}
        self._images: dict[str, str] = {}

    def learn(self, obj: Json) -> None:
        meta = obj["metadata"]
        if "generateName" in meta and len(meta["name"]) == len(meta["generateName"]) + 5:
            self._prefixes[meta["name"]] = f"{meta['generateName']}any"
        if obj["kind"] in ("ReplicaSet", "ControllerRevision") and "-" in meta["name"]:
            template = obj.get("data", obj)["spec"]["template"]
            self._images[meta["name"].split("-")[-1]] = template["spec"]["containers"][0]["image"]

    def normalize(self, obj: Json) -> Json:
        text = orjson.dumps(obj | {"metadata": obj["metadata"] | {"managedFields": None}}).decode()
        if self._prefixes:
            text = _WORD.sub(lambda word: self._prefixes.get(word[0], word[0]), text)
        for template_hash, image in self._images.items():
            text = text.replace(template_hash, image)
        for pattern, word in _BY_CHANCE:
            text = pattern.sub(word, text)
        normal: Json = _canonical("", orjson.loads(text), obj["metadata"].get("generation"))
        if obj["kind"] == "Job" and obj["spec"].get("suspend"):
            normal["status"].pop("startTime", None)  # 1.36 clears it, 1.34 does not
        return normal


def as_text(value: Any) -> str:
    return "nothing" if value is None else orjson.dumps(value, option=orjson.OPT_SORT_KEYS).decode()


def _canonical(name: str, value: Any, generation: int | None) -> Any:
    if name == "observedGeneration":
        return "current" if value == generation else "behind"
    if isinstance(value, dict):
        return {
            key: _canonical(key, item, generation)
            for key, item in value.items()
            if key not in _IGNORED and item is not None and not (key == "labels" and WOKEN in item)
        }
    if not isinstance(value, list):
        return value
    items = [_canonical("", item, generation) for item in value]
    if name == "subsets":  # the same pairs of address and port can be grouped in several ways
        items = [
            {state: address, "port": port}
            for subset in items
            for state in ("addresses", "notReadyAddresses")
            for address in subset.get(state, ())
            for port in subset.get("ports", [None])
        ]
    if name == "conditions":
        return {item["type"]: item for item in items}
    return sorted(items, key=as_text) if name in _UNORDERED else items


def take_snapshot(objects: Iterable[Json], aliases: Aliases) -> Snapshot:
    """Normalize the objects. Of Events, only the kind of their object, type and reason remain."""
    found: Snapshot = defaultdict(list)
    for obj in objects:
        if obj["kind"] == "Event":
            found[f"Event {obj['involvedObject']['kind']} {obj['type']} {obj['reason']}"] = [{}]
        else:
            normal = aliases.normalize(obj)
            found[f"{obj['kind']} {normal['metadata']['name']}"].append(normal)
    return {key: sorted(group, key=rank) if group[1:] else group for key, group in found.items()}


def rank(normal: Json) -> tuple[str, ...]:
    """Return a sort key that puts normalized objects into the same order on both sides."""
    meta = normal["metadata"]
    status = normal.get("status", {})
    ready = status.get("conditions", {}).get("Ready", {}).get("status")
    labels = meta.get("labels", {}) | {"pod-template-generation": None}  # only Kubernetes has it
    parts = (
        meta["name"],
        labels,
        normal.get("spec"),
        meta.get("deletionTimestamp"),
        status.get("phase"),
    )
    return tuple(
        map(
            as_text, (*parts, ready, normal.get("addressType"), normal.get("ports") or None, normal)
        )
    )


def throttled_events(events: Iterable[Json]) -> set[str]:
    """Return the beginnings of the lines about Events that a spam filter may have dropped."""
    counts: Counter[tuple[str, str, str]] = Counter()
    for event in events:
        about = event["involvedObject"]
        counts[about["kind"], about["name"], event["type"]] += event.get("count") or 1
    return {f"Event {kind} {type_}" for (kind, _, type_), n in counts.items() if n >= _EVENT_BURST}


def differences(theirs: Snapshot, ours: Snapshot) -> Iterator[str]:
    """Yield lines such as `Job app .status.failed: 1 <> 7`, with Kubernetes' value first."""
    for key in sorted(theirs.keys() | ours.keys()):
        left = theirs.get(key, [])
        right = ours.get(key, [])
        if len(left) != len(right):
            yield f"{key} count: {len(left)} <> {len(right)}"
        else:
            for pair in zip(left, right, strict=True):
                yield from _field_differences(f"{key} ", *pair)


def _field_differences(path: str, left: Any, right: Any) -> Iterator[str]:
    if left == right:
        return
    if isinstance(left, dict) and isinstance(right, dict):
        for name in sorted(left.keys() | right.keys()):
            yield from _field_differences(f"{path}.{name}", left.get(name), right.get(name))
    elif isinstance(left, list) and isinstance(right, list) and len(left) == len(right):
        for pair in zip(left, right, strict=True):
            yield from _field_differences(f"{path}[]", *pair)
    else:
        yield f"{path}: {as_text(left)} <> {as_text(right)}"
