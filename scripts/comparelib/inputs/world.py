"""What all cases build on: the oracle's kinds and schemas, and one stored sample of each kind.

The schemas are the oracle's own, so no field is sent that is newer than the oracle.
"""

import copy
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from comparelib.case import CUSTOM_GROUP, Case, Object, Request
from comparelib.judge import Answer
from comparelib.session import Session
from support.objects.every_kind import row_of, samples

NAMESPACE = "default"
_APART = "apart"
"""The namespace of the samples that would limit pods."""
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"


@dataclass(frozen=True)
class Sample:
    topic: str
    collection: str
    object: Object
    schema: Object
    subresources: tuple[str, ...]

    @property
    def path(self) -> str:
        return f"{self.collection}/{self.object['metadata']['name']}"


class World:
    def __init__(self, session: Session) -> None:
        self.session = session
        self.types: dict[str, Object] = {}
        self.roots: list[str] = []
        self.samples: list[Sample] = []
        served = session.oracle.get("/openapi/v3")["paths"]
        for obj in samples():
            version = obj["apiVersion"]
            kind = obj["kind"]
            root = f"/apis/{version}" if "/" in version else f"/api/{version}"
            if root[1:] in served and root not in self.roots:
                self.roots.append(root)
                self.types |= session.oracle.get(f"/openapi/v3{root}")["components"]["schemas"]
            if schema := self._schema(version, kind):
                row = row_of(obj)
                namespace = _APART if kind in ("ResourceQuota", "LimitRange") else NAMESPACE
                within = f"/namespaces/{namespace}" if row.kind.namespaced else ""
                topic = f"{kind}.{version.partition('/')[0]}" if row.stored_as else kind
                parts = tuple(each.name for each in row.subresources)
                path = f"{root}{within}/{row.kind.plural}"
                self.samples.append(Sample(topic, path, obj, schema, parts))

    def _schema(self, version: str, kind: str) -> Object | None:
        group, _, short = version.rpartition("/")
        address = {"group": group, "version": short, "kind": kind}
        named = (
            t
            for t in self.types.values()
            if address in t.get("x-kubernetes-group-version-kind", ())
        )
        return next(named, None)

    def resolve(self, schema: Object) -> tuple[str, Object]:
        """Return the name of the type that a schema refers to, or "", and its definition."""
        reference = schema.get("allOf", [schema])[0].get("$ref", "").rpartition("/")[2]
        return reference.rpartition(".")[2], self.types.get(reference, schema)

    def sample(self, topic: str) -> Sample:
        return next(each for each in self.samples if each.topic == topic)

    def prepare(self) -> Iterator[Case]:
        """Store the samples."""
        oracle = self.session.oracle
        core = "/api/v1/namespaces"
        self.session.wait(Request("", "GET", f"{core}/{NAMESPACE}"), lambda a: a.status == 200)
        yield stored("Namespace", core, {"metadata": {"name": _APART}})
        # Wherry makes this account with the namespace, Kubernetes by a controller.
        account = {"metadata": {"name": "default"}}
        oracle.ask(Request("", "POST", f"{core}/{NAMESPACE}/serviceaccounts", account))
        for each in self.samples:
            yield stored(each.topic, each.collection, inert(each.object))
        for topic, condition in (
            ("CustomResourceDefinition", "Established"),
            ("APIService", "Available"),
        ):
            self.session.wait(Request("", "GET", self.sample(topic).path), partial(_has, condition))
        # Admission finds the classes in its caches.
        spec = {"priorityClassName": "sample", "containers": [{"name": "c", "image": "c"}]}
        pod = {"metadata": {"name": "probe"}, "spec": spec}
        probe = Request("", "POST", f"{self.sample('Pod').collection}?dryRun=All", pod)
        self.session.wait(probe, lambda answer: answer.status == 201)

    def renew_events(self) -> Iterator[Case]:
        """Store the samples of Events anew: the servers delete them after about an hour, not at one
        moment.
        """
        for each in self.samples:
            if each.object["kind"] == "Event":
                yield Case([], leaves=each.path, prepares=True)
                yield stored(each.topic, each.collection, each.object)

    def wait_for(self, kind: str) -> None:
        """Wait until a custom kind is served."""
        self.session.wait(Request("", "GET", collection_of(kind)), lambda a: a.status == 200)


def _has(condition: str, answer: Answer) -> bool:
    conditions = answer.body.get("status", {}).get("conditions") or ()
    return any((each["type"], each["status"]) == (condition, "True") for each in conditions)


def stored(topic: str, collection: str, obj: Object) -> Case:
    return Case([Request(f"{topic} create", "POST", collection, obj)], prepares=True)


def inert(sample: Object) -> Object:
    """Return a sample that calls nobody and refuses no other request when it is stored."""
    obj = copy.deepcopy(sample)
    for hook in obj.get("webhooks", ()):
        hook.pop("rules", None)
    if obj["kind"] == "APIService":
        del obj["spec"]["service"], obj["spec"]["insecureSkipTLSVerify"]
    if obj["kind"].endswith("PolicyBinding"):
        obj["spec"]["policyName"] = "none"
    return obj


def definition(kind: str, spec: Object, *, dry: bool = False) -> Case:
    """Return the case that defines a custom kind with this schema of its `spec`."""
    status: dict[str, Any] = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    schema = {"type": "object", "properties": {"spec": spec, "status": status}}
    version = {"name": "v1", "served": True, "storage": True, "subresources": {"status": {}}}
    plural = f"{kind.lower()}s"
    obj = {
        "metadata": {"name": f"{plural}.{CUSTOM_GROUP}"},
        "spec": {
            "group": CUSTOM_GROUP,
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [version | {"schema": {"openAPIV3Schema": schema}}],
        },
    }
    path = f"{DEFINITIONS}?dryRun=All" if dry else DEFINITIONS
    return Case([Request("CustomResourceDefinition create", "POST", path, obj)], prepares=not dry)


def collection_of(kind: str) -> str:
    return f"/apis/{CUSTOM_GROUP}/v1/namespaces/{NAMESPACE}/{kind.lower()}s"
