"""Objects of managed clusters and of operators, with their Events and statuses, for
`MemoryReader`.
"""

import re
from typing import Any

from support.controllers import why_objects as o
from support.controllers.why_questions import made, workload
from support.controllers.why_reader import NOW, MemoryReader
from wherry.api.errors import NotFoundError
from wherry.api.kinds import KINDS, Kind
from wherry.api.times import format_time
from wherry.explain.answer import Answer
from wherry.explain.dispatch import explain_with_evidence
from wherry.explain.reader import CachedReader

Json = dict[str, Any]


class KubernetesReader(MemoryReader):
    """A cluster that says that it is Kubernetes, and has no logs."""

    def request(self, _method: str, path: str) -> bytes:
        if path != "/version":
            raise NotFoundError("no log")
        return b'{"gitVersion": "v1.34.3"}'


def kind_of(obj: Json) -> Kind:
    group, _, version = obj["apiVersion"].rpartition("/")
    custom = Kind(group, version, obj["kind"], re.sub("(?<=s)s$", "es", f"{obj['kind'].lower()}s"))
    return next((k for k in KINDS if (k.group, k.kind) == (group, obj["kind"])), custom)


def with_definitions(objects: list[Json]) -> list[Json]:
    """Return `objects` as stored, and a definition for each custom kind among them."""
    definitions = [
        made(
            "CustomResourceDefinition",
            kind.qualified,
            {
                "group": kind.group,
                "names": {"kind": kind.kind, "plural": kind.plural},
                "versions": [{"name": kind.version, "served": True}],
            },
        )
        for kind in dict.fromkeys(map(kind_of, objects))
        if kind not in KINDS
    ]
    return [o.stored(each) for each in (*objects, *definitions)]


def cluster(objects: list[Json], forbidden: tuple[str, ...] = ()) -> CachedReader:
    return CachedReader(KubernetesReader(with_definitions(objects), forbidden=forbidden))


def why(objects: list[Json], forbidden: tuple[str, ...] = ()) -> Answer:
    """Ask about the first of `objects`."""
    first = objects[0]
    return explain_with_evidence(
        kind_of(first), first["metadata"]["name"], "shop", cluster(objects, forbidden)
    )


def ago(seconds: float) -> str:
    return format_time(NOW - seconds)


def event(
    about: Json,
    reason: str,
    message: str,
    *,
    normal: bool = False,
    age_s: float = 30,
    by: str = "cloud",
) -> Json:
    name = about["metadata"]["name"]
    namespace = "shop" if kind_of(about).namespaced else "default"
    return made(
        "Event",
        f"{name}.{reason}.{age_s}",
        meta={"namespace": namespace},
        involvedObject={"kind": about["kind"], "name": name, "namespace": namespace},
        type="Normal" if normal else "Warning",
        reason=reason,
        message=message,
        source={"component": by},
        firstTimestamp=ago(age_s),
        lastTimestamp=ago(age_s),
    )


def custom(
    kind: str, name: str, spec: Json | None = None, group: str = "example.test", **status: Any
) -> Json:
    return made(kind, name, spec or {}, status=status) | {"apiVersion": f"{group}/v1"}


def condition(
    type_: str, status: str, reason: str = "", message: str = "", age_s: float = 3000
) -> Json:
    return {
        "type": type_,
        "status": status,
        "reason": reason,
        "message": message,
        "lastTransitionTime": ago(age_s),
    }


def failing(kind: str, name: str, message: str, spec: Json | None = None, **more: Any) -> Json:
    return custom(
        kind, name, spec, conditions=[condition("Ready", "False", "Failed", message)], **more
    )


def with_meta(obj: Json, **meta: Any) -> Json:
    return obj | {"metadata": obj["metadata"] | meta}


def owned(obj: Json, owner: Json) -> Json:
    name = owner["metadata"]["name"]
    names = {"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": name}
    return with_meta(
        obj, ownerReferences=[names | {"uid": f"{owner['kind']}-{name}", "controller": True}]
    )


def managed(obj: Json, manager: str, field: str) -> Json:
    """Return `obj` with `manager` as the field manager of `spec.FIELD`."""
    entry = {"manager": manager, "fieldsV1": {"f:spec": {f"f:{field}": {}}}}
    return with_meta(obj, managedFields=[entry])


def node(name: str, ready: str = "True", **spec: Any) -> Json:
    status = {
        "conditions": [condition("Ready", ready, age_s=60)],
        "allocatable": {"cpu": "2", "pods": "10"},
    }
    return made("Node", name, spec, {"labels": {"pool": "general"}}, status=status)


def idle_deployment(name: str = "web") -> Json:
    return workload(name, 8080, replicas=0)
