"""Each field of each kind with zero, wrong and border values: created, updated, and as a status.

A case changes one field of the kind's sample. Structs on the way to the field are made with what
they require, so that the field itself decides the answer.
"""

import copy
from collections.abc import Iterator
from random import Random
from typing import Any

from comparelib.case import FRESH, MERGE, Case, Object, Request
from comparelib.inputs.world import Sample, World, inert
from comparelib.judge import GIVEN_TIME

Path = tuple[str, ...]
_TIME = f"{GIVEN_TIME}4:05Z"
_TEXTS = (
    "",
    "a",
    "A_b",
    "a.b",
    "a/b",
    "/a",
    "../a",
    " ",
    "-a",
    "1",
    "*",
    "10.1.2.3",
    "a" * 64,
    "a" * 254,
)
_VALUES: dict[str, tuple[Any, ...]] = {
    "string": _TEXTS,
    "integer": (0, 1, -1, 2, 101, 65535, 65536, 2**31 - 1),
    "number": (0, 1.5, -1),
    "boolean": (False, True),
    "byte": ("", "YQ==", "!"),
    "Quantity": ("1", "0", "-1", "0.5", "1500Mi", "1e3", "0.0001", 2, "x"),
    "IntOrString": (1, 0, -1, 65536, "", "http", "50%", "101%", "1"),
    "Time": (_TIME, f"{GIVEN_TIME}4:05.5+00:00", "today"),
    "MicroTime": (f"{GIVEN_TIME}4:05.000006Z", "today"),
}
"""By type; the first that is not zero is what a required field gets."""
_USUAL = {
    "ip": "10.1.2.3",
    "cidr": "10.1.0.0/16",
    "operator": "Exists",
    "expression": "true",
    "status": "True",
    "fieldPath": "metadata.name",
}
_CHOSEN_BY_SERVER = ("managedFields", "resourceVersion", "uid", "creationTimestamp", "generateName")
_WRITTEN_BACK = ("Pod", "Deployment", "DaemonSet", "StatefulSet", "Job", "CronJob", "PodTemplate")


def field_paths(world: World, schema: Object, seen: tuple[str, ...] = ()) -> Iterator[Path]:
    """Yield the path of each field; lists and maps have no step of their own."""
    name, schema = world.resolve(schema)
    if name and seen.count(name) > (name == "JSONSchemaProps"):
        return
    if isinstance(below := schema.get("items", schema.get("additionalProperties")), dict):
        yield from field_paths(world, below, seen)
    for field, each in schema.get("properties", {}).items():
        if name != "ObjectMeta" or field not in _CHOSEN_BY_SERVER:
            yield (field,)
            yield from ((field, *path) for path in field_paths(world, each, (*seen, name)))


def _choices(world: World, schema: Object, field: str) -> tuple[Any, ...]:
    """Return the values to try, a usual one first."""
    name, resolved = world.resolve(schema)
    kind = name if name in _VALUES else resolved.get("type", "object")
    if kind == "array":
        items = _choices(world, resolved["items"], field)
        return [items[0]], [], [items[0]] * 2, *([each] for each in items[1:])
    if isinstance(values := resolved.get("additionalProperties"), dict):
        items = _choices(world, values, field)
        key = "cpu" if world.resolve(values)[0] == "Quantity" else "a"
        return {key: items[0]}, {}, {"A b": items[0]}, *({key: each} for each in items[1:])
    if kind == "object":
        properties = resolved.get("properties", {})
        needed = [*resolved.get("required", ()), *({"name"} & properties.keys())]
        return {each: _choices(world, properties[each], each)[0] for each in needed}, {}
    if enum := schema.get("enum"):
        return (*(["Exists"] if "Exists" in enum else ()), *enum, "", "Other")
    values = _VALUES["byte" if resolved.get("format") == "byte" else kind]
    usual = _USUAL.get(field) if kind == "string" else None
    return usual or next(filter(None, values)), *values


def with_field(
    world: World, value: Any, schema: Object, path: Path, new: Any, field: str = ""
) -> Any:
    """Return `value` with `new` at the path; of a list or map, the first entry is changed."""
    if not path:
        return new(schema, field)
    resolved = world.resolve(schema)[1]
    value = value or _choices(world, schema, field)[0]
    if "items" in resolved:
        return [with_field(world, value[0], resolved["items"], path, new, field), *value[1:]]
    if "properties" not in resolved:
        key = next(iter(value))
        below = resolved["additionalProperties"]
        return {**value, key: with_field(world, value[key], below, path, new, field)}
    name = path[0]
    below = resolved["properties"][path[0]]
    return {**value, name: with_field(world, value.get(name), below, path[1:], new, name)}


def _weighted(world: World, samples: list[Sample]) -> tuple[list[tuple[Sample, Path]], list[float]]:
    """Return all fields, and cumulative weights: the pod in a template counts less, it is in nine
    kinds.
    """
    fields = []
    weights = []
    total = 0.0
    for sample in samples:
        for path in field_paths(world, sample.schema):
            if path[0] not in ("apiVersion", "kind"):
                repeated = (
                    "template" in path[:-2] or "metadata" in path or "openAPIV3Schema" in path
                )
                total += 0.06 if repeated else 1
                fields.append((sample, path))
                weights.append(total)
    return fields, weights


def cases(world: World, rng: Random) -> Iterator[Case]:
    fields, weights = _weighted(world, world.samples)

    def any_value(schema: Object, field: str) -> Any:
        values = _choices(world, schema, field)
        wrong_type = 7 if isinstance(values[0], str) else "text"
        return rng.choices((rng.choice(values), None, wrong_type), (20, 2, 1))[0]

    while True:
        [(sample, path)] = rng.choices(fields, cum_weights=weights)
        obj = with_field(world, inert(sample.object), sample.schema, path, any_value)
        if path[0] == "status" and "status" in sample.subresources:
            patch = {"status": obj["status"]}
            request = Request(
                f"{sample.topic} status", "PATCH", f"{sample.path}/status?dryRun=All", patch, MERGE
            )
        elif rng.random() < 0.3:
            request = Request(
                f"{sample.topic} patch",
                "PATCH",
                f"{sample.path}?dryRun=All",
                {path[0]: obj[path[0]]},
                MERGE,
            )
        else:
            obj = with_field(world, with_free_name(sample.object), sample.schema, path, any_value)
            request = Request(
                f"{sample.topic} create", "POST", f"{sample.collection}?dryRun=All", obj
            )
        yield Case([request])


def with_free_name(sample: Object) -> Object:
    """Return a sample under a name that is free."""
    obj = copy.deepcopy(sample)
    match obj["kind"]:
        case "IPAddress":
            name = "10.95.0.1"
        case "APIService":
            name = f"v2.{obj['spec']['group']}"
            obj["spec"]["version"] = "v2"
        case "CustomResourceDefinition":
            name = "samples.other.test"
            obj["spec"]["group"] = "other.test"
        case _:
            name = FRESH
    obj["metadata"]["name"] = name
    return obj


def write_backs(world: World, rng: Random) -> Iterator[Case]:
    """Create an object with zero values in it, read it, and write it back with a label."""
    topics = (
        *_WRITTEN_BACK,
        "PersistentVolume",
        "Service",
        "NetworkPolicy",
        "ResourceClaimTemplate",
    )
    samples = [world.sample(topic) for topic in topics]
    paths = {
        each.topic: [p for p in field_paths(world, each.schema) if p[0] in ("spec", "template")]
        for each in samples
    }

    def zero(schema: Object, field: str) -> Any:
        values = _choices(world, schema, field)
        return next((each for each in values if not each), values[0])

    while True:
        sample = rng.choice(samples)
        obj = with_free_name(sample.object)
        every = paths[sample.topic]
        for field in rng.choices(every, [3.0 ** -len(each) for each in every], k=2):
            obj = with_field(world, obj, sample.schema, field, zero)
        path = f"{sample.collection}/{FRESH}"
        label = {"metadata": {"labels": {"seen": "yes"}}}
        requests = [
            Request(f"{sample.topic} create", "POST", sample.collection, obj),
            Request(f"{sample.topic} get", "GET", path),
            Request(f"{sample.topic} update", "PUT", path, label, writes_back=True),
        ]
        yield Case(requests, leaves=path)
