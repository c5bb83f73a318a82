"""The life of a custom object: three managers, two versions, and a schema that changes under it.

Each case gives the kind Thing a new schema, so that it can be shrunk and sent again on its own.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from random import Random

from msgspec import structs

from comparelib.case import APPLY, CUSTOM_GROUP, FRESH, MERGE, Case, Object, Request
from comparelib.conversion_webhook import convert, renamed
from comparelib.inputs.schemas import UNDECLARED, next_release, random_struct, random_value
from comparelib.inputs.world import DEFINITIONS, NAMESPACE, World, definition

_VERSIONS = ("v1", "v2")
_WAYS = {"apply": 6, "force": 5, "patch": 2, "update": 1}


@dataclass(frozen=True)
class Release:
    """One state of the definition; `spec` and `status` are the schemas of v1."""

    spec: Object
    status: Object
    storage: str
    webhook: Object | None


def cases(world: World, rng: Random) -> Iterator[Case]:
    yield definition("Thing", {"type": "object"})
    world.wait_for("Thing")
    while True:
        spec = random_struct(rng, 2)
        status = random_struct(rng, 0)
        spec["properties"]["moved"] = {"type": "string"}
        if rng.random() < 0.3:
            status["default"] = {}
        webhook = rng.choice((None, world.session.conversion_webhook))
        release = Release(spec, status, rng.choice(_VERSIONS), webhook)
        requests = [_define(rng, release), _write(rng, release, "apply"), *_writes(rng, release)]
        if rng.random() < 0.6:
            release = replace(release, spec=next_release(rng, spec), storage=rng.choice(_VERSIONS))
            requests += [_define(rng, release), *_writes(rng, release)]
        requests.append(Request("Thing table", "GET", _path(rng.choice(_VERSIONS)), as_table=True))
        yield Case(requests, leaves=_path("v1"))


def _path(version: str, name: str = FRESH) -> str:
    return f"/apis/{CUSTOM_GROUP}/{version}/namespaces/{NAMESPACE}/things/{name}"


def _empty_object(version: str, name: str = FRESH) -> Object:
    return {"apiVersion": f"{CUSTOM_GROUP}/{version}", "kind": "Thing", "metadata": {"name": name}}


def _define(rng: Random, release: Release) -> Request:
    """Return the request that changes the definition; only its schema allows the probe's field."""
    mark = f"mark{rng.randrange(10**9)}"
    conversion: Object = {"strategy": "None", "webhook": None}
    if release.webhook:
        hook = {"conversionReviewVersions": ["v1"], "clientConfig": release.webhook}
        conversion = {"strategy": "Webhook", "webhook": hook}
    versions = [_version(rng, release, name, mark) for name in _VERSIONS]
    at = f"{_path('v1', 'probe')}?fieldManager=probe&dryRun=All"
    return Request(
        "Thing define",
        "PATCH",
        f"{DEFINITIONS}/things.{CUSTOM_GROUP}",
        {"spec": {"versions": versions, "conversion": conversion}},
        MERGE,
        probe=Request("", "PATCH", at, _empty_object("v1", "probe") | {mark: True}, APPLY),
    )


def _version(rng: Random, release: Release, name: str, mark: str) -> Object:
    properties = {"spec": release.spec, "status": release.status, mark: {"type": "boolean"}}
    if release.webhook and name == "v2":
        properties = renamed(properties, "Old", "New")
        fields = properties["spec"]["properties"]
        fields["box"] = {"type": "object", "properties": {"moved": fields.pop("moved")}}
    types = ("string", "string", "integer", "number", "boolean")
    return {
        "name": name,
        "served": True,
        "storage": name == release.storage,
        "deprecated": rng.random() < 0.1,
        "subresources": {"status": {}},
        "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}},
        "additionalPrinterColumns": [
            {"name": field, "type": rng.choice(types), "jsonPath": f".spec.{field}"}
            for field in properties["spec"]["properties"]
        ],
    }


def _writes(rng: Random, release: Release) -> Iterator[Request]:
    """Yield writes; some are repeated, at once or in the next second."""
    for way in rng.choices(list(_WAYS), list(_WAYS.values()), k=rng.randint(3, 9)):
        request = _write(rng, release, way, of_status=rng.random() < 0.15)
        if request.writes_back:
            yield Request("Thing get", "GET", request.path.partition("?")[0])
        yield request
        if rng.random() < 0.15:
            yield structs.replace(request, later=rng.random() < 0.4)


def _write(rng: Random, release: Release, way: str, *, of_status: bool = False) -> Request:
    version = rng.choice(_VERSIONS)
    obj = _empty_object(version)
    if of_status:
        obj["status"] = random_value(rng, release.status)
    elif rng.random() < 0.9:
        obj["spec"] = random_value(rng, release.spec)
    if release.webhook and version == "v2":
        obj = convert(obj, obj["apiVersion"])
    at = f"{_path(version)}/status" if of_status else _path(version)
    at += f"?fieldManager={rng.choice('aabc')}&fieldValidation={rng.choice(('Strict', 'Warn'))}"
    topic = f"Thing {way} of 2.0" if "2.0" in str(obj) else f"Thing {way}"
    if way == "update":
        return Request(topic, "PUT", at, obj, writes_back=True)
    if way == "patch":
        return Request(topic, "PATCH", at, obj, MERGE)
    topic = "Thing apply of undeclared fields" if UNDECLARED in str(obj) else "Thing apply"
    return Request(topic, "PATCH", f"{at}&force=true" if way == "force" else at, obj, APPLY)
