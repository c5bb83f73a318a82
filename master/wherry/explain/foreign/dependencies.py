"""Finds the objects on which an object depends without owning them. Pure.

Operators name such objects in fields that end in `Ref`, as `spec.sourceRef` does. A Secret's maker
is found the other way round: by the field in which it names the Secret that it writes.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from wherry.api import Json
from wherry.api import kinds as k
from wherry.api.errors import ForbiddenError, NotFoundError, StatusError
from wherry.api.kinds import Kind
from wherry.api.objects import Meta
from wherry.control.explanation import Ref
from wherry.explain.answer import Answer
from wherry.explain.custom_resources import custom_objects, find_kind, share_group_domain
from wherry.explain.owners import WORKLOADS
from wherry.explain.reader import CachedReader
from wherry.explain.references import find_references

_MAX_LINKS: Final = 12
_MAX_DEPTH: Final = 6
_REF_FIELD: Final = re.compile(r"(\w+?)(?:Key)?Refs?")
_OTHER_FIELDS: Final = {
    "clusterQueue": "ClusterQueue",
    "queueName": "LocalQueue",
    "persistentVolumeClaimName": "PersistentVolumeClaim",
    "volumeSnapshotClassName": "VolumeSnapshotClass",
    "storageLocation": "BackupStorageLocation",
}
"""Fields that hold only a name, each with the kind that it is of."""
_IN_MESSAGE: Final = re.compile(r"\b([A-Z]\w+)/([a-z0-9-]+)/([a-z0-9.-]*[a-z0-9])")
_LACK: Final = re.compile(r"not ?found|n.t (exist|find)|missing", re.I)
_MAKERS: Final = re.compile(r"^(?!Push|Cluster).*Secret$|^Certificate$|^SecretProviderClass$")
_QUEUE_ENTRIES: Final = re.compile(r"^(Workload|PodGroup)$")
_OUTPUT_FIELDS: Final = (("target", "name"), ("destination", "name"), ("secretName",))
_METRICS_APIS: Final = {
    "Resource": "metrics.k8s.io",
    "External": "external.metrics.k8s.io",
    "Pods": "custom.metrics.k8s.io",
    "Object": "custom.metrics.k8s.io",
}


def referenced_objects(kind: Kind, obj: Json, reader: CachedReader) -> list[Ref]:
    """Return the objects that a custom object names in its spec, or lists as unhealthy."""
    namespace, status = obj["metadata"].get("namespace", ""), obj.get("status")
    named = [*_spec_references(kind, obj.get("spec"), _MAX_DEPTH), *_unhealthy_workloads(status)]
    found: dict[Ref, None] = {}
    for kind_name, is_guess, entry in islice(named, 4 * _MAX_LINKS):
        group = (
            entry.get("group")
            or entry.get("apiGroup")
            or str(entry.get("apiVersion") or "").rpartition("/")[0]
        )
        other = find_kind(kind_name, str(group), kind, reader)
        if other is None or (
            is_guess and other not in k.KINDS and not share_group_domain(other, kind)
        ):
            continue
        space = str(entry.get("namespace") or namespace) if other.namespaced else ""
        if space or not other.namespaced:
            found[Ref(other, entry["name"], space)] = None
    return list(found)[:_MAX_LINKS]


def explain_missing_refs(
    refs: Sequence[Ref], holder: Answer, reader: CachedReader
) -> Iterator[Answer]:
    """Yield an answer for each of `refs` that does not exist, if the holder's status names it.

    Without that it may be an output, as a Secret that the operator is yet to write.
    """
    for ref in refs:
        if re.search(rf"(?<![\w-]){re.escape(ref.name)}(?![\w-])", holder.cause):
            with suppress(StatusError):
                if reader.get_json(ref.kind, ref.name, ref.namespace) is None and _LACK.search(
                    holder.cause
                ):
                    cause = f"does not exist, but {holder.about} refers to it"
                    yield Answer(
                        ref, holder.state, "NotFound", cause, "create it, or correct the name"
                    )


def _spec_references(kind: Kind, value: Any, depth: int) -> Iterator[tuple[str, bool, Json]]:
    """Yield (kind's name, whether that is a guess, entry with `name`) for the references in a spec."""
    for field, inner in value.items() if depth and isinstance(value, dict) else ():
        if field in _OTHER_FIELDS and isinstance(inner, str) and inner:
            yield _OTHER_FIELDS[field], True, {"name": inner}
        for entry in inner if isinstance(inner, list) else [inner]:
            usual = kind.kind if field == "dependsOn" else _guess_kind_from_field(field)
            if (
                usual
                and isinstance(entry, dict)
                and isinstance(entry.get("name"), str)
                and entry["name"]
            ):
                yield str(entry.get("kind") or usual), "kind" not in entry, entry
            elif field != "template":
                yield from _spec_references(kind, entry, depth - 1)


def _guess_kind_from_field(field: str) -> str:
    """Return the kind that a field such as `secretStoreRef` or `tokenSecretRef` suggests, or ""."""
    if (found := _REF_FIELD.fullmatch(field)) is None:
        return ""
    name = found[1][0].upper() + found[1][1:]
    return next((each for each in ("Secret", "ConfigMap") if name.endswith(each)), name)


def _unhealthy_workloads(status: Any) -> Iterator[tuple[str, bool, Json]]:
    """Yield the workloads that a deployer lists in `status.resources`, or names in a condition."""
    if not isinstance(status, dict):
        return
    names = {each.kind for each in WORKLOADS}
    listed = status.get("resources")
    for entry in listed if isinstance(listed, list) else ():
        if isinstance(entry, dict) and str(entry.get("kind")) in names and entry.get("name"):
            yield entry["kind"], False, entry
    for kind, namespace, name in _IN_MESSAGE.findall(str(status.get("conditions", ""))):
        if kind in names:
            yield kind, False, {"name": name, "namespace": namespace}


def well_known_references(kind: Kind, obj: Json) -> list[Ref]:
    """Return the issuers, Gateways, snapshots and the like that a well-known kind refers to."""
    found = (
        Ref(each.kind, each.name, each.namespace if each.kind.namespaced else "")
        for each in find_references(kind, obj)
        if each.kind not in k.KINDS
    )
    return list(dict.fromkeys(found))


def queue_entries(job: Ref, reader: CachedReader) -> list[Ref]:
    """Return the custom objects by which a queue keeps track of a suspended Job."""
    return [
        Ref.of(kind, each.metadata)
        for kind, each in custom_objects(_QUEUE_ENTRIES, job.namespace, reader)
        if any(owner.uid == job.uid for owner in each.metadata.owner_references)
    ]


def find_secret_writer(secret: Ref, reader: CachedReader) -> Ref | None:
    """Return the custom object that writes a Secret, such as an ExternalSecret or a Certificate."""
    for kind, each in custom_objects(_MAKERS, secret.namespace, reader):
        if kind.namespaced and secret.name in (
            list(_output_secret_names(each.spec)) or [each.metadata.name]
        ):
            return Ref.of(kind, each.metadata)
    return None


def _output_secret_names(spec: Any) -> Iterator[str]:
    copies = spec.get("secretObjects") if isinstance(spec, dict) else None
    for holder in (spec, *(copies if isinstance(copies, list) else ())):
        for path in _OUTPUT_FIELDS:
            value = holder
            for name in path:
                value = value.get(name) if isinstance(value, dict) else None
            if isinstance(value, str) and value:
                yield value


def metrics_apis(autoscaler: Json, reader: CachedReader) -> list[Ref]:
    """Return the APIServices from which a HorizontalPodAutoscaler gets its metrics."""
    types = [each.get("type", "") for each in autoscaler["spec"].get("metrics", ())] or ["Resource"]
    groups = {
        _METRICS_APIS[name] for each in types for name in _METRICS_APIS if each.endswith(name)
    }
    with suppress(ForbiddenError, NotFoundError):
        names = (each.metadata.name for each in reader.list_objects(k.API_SERVICE, Meta))
        return [Ref(k.API_SERVICE, name) for name in names if name.partition(".")[2] in groups]
    return []
