"""One side of the comparison: its API server, and what watches have shown of each story.

Many stories run at once. Each has a namespace such as `story12x`, and its cluster-wide objects
have that word in their names. Steps and reports write it as STORY.
"""

import asyncio
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from http import HTTPStatus

import aiohttp
import orjson

from comparelib.controllers.snapshot import STORY, Aliases
from wherry.api import Json
from wherry.kinds.catalogue import KINDS

_WATCHED = """
    CertificateSigningRequest ClusterRole ConfigMap ControllerRevision CronJob DaemonSet Deployment
    DeviceClass EndpointSlice Endpoints Event HorizontalPodAutoscaler Job Namespace Node
    PersistentVolume PersistentVolumeClaim Pod PodDisruptionBudget PriorityClass ReplicaSet
    ReplicationController ResourceClaim ResourceClaimTemplate ResourceQuota ResourceSlice Secret
    Service ServiceAccount ServiceCIDR StatefulSet StorageClass ValidatingAdmissionPolicy
    VolumeAttachment VolumeAttributesClass
""".split()  # noqa: SIM905
WATCHED = {
    kind.kind: kind
    for kind in KINDS
    if kind.kind in _WATCHED and kind.api_version not in ("events.k8s.io/v1", "autoscaling/v1")
}
_STORY_NAME = re.compile(rb"story\d+x")


def path_of(kind: str, name: str = "", namespace: str = STORY) -> str:
    """Return the URL path of an object or collection; `name` may end in a subresource."""
    found = WATCHED[kind]
    root = "/api" if found.api_version == "v1" else "/apis"
    scope = f"namespaces/{namespace}" if found.namespaced and namespace else ""
    return "/".join(filter(None, (root, found.api_version, scope, found.plural, name)))


@dataclass
class Stage:
    """One story on one side."""

    http: aiohttp.ClientSession
    name: str
    objects: dict[tuple[str, str], Json] = field(default_factory=dict)
    aliases: Aliases = field(default_factory=Aliases)
    changes: int = 0
    stuck_pods: set[str] = field(default_factory=set)
    """The names of pods that the kubelet cannot start."""
    stops_slowly: bool = False
    """Whether the kubelet leaves deleted pods terminating."""

    def all_of(self, kind: str) -> list[Json]:
        return [obj for (its_kind, _), obj in self.objects.items() if its_kind == kind]

    def is_repetition(self, obj: Json) -> bool:
        """Tell whether a change is one that never ends: an Event's count, or a scheduler's
        message.
        """
        if obj["kind"] == "Pod" and "nodeName" not in obj["spec"]:
            old = self.objects["Pod", obj["metadata"]["name"]]
            return self.aliases.normalize(old) == self.aliases.normalize(obj)
        return bool(obj["kind"] == "Event")

    async def send(
        self, method: str, path: str, body: Json | None = None, *, patch: str = "merge"
    ) -> int:
        """Send a request, and return its status code."""
        media = f"application/{patch}-patch+json" if method == "PATCH" else "application/json"
        data = orjson.dumps(body).replace(STORY.encode(), self.name.encode()) if body else None
        async with self.http.request(
            method, path.replace(STORY, self.name), data=data, headers={"Content-Type": media}
        ) as response:
            await response.read()
            return response.status


@dataclass
class Cluster:
    """Sorts the objects of one API server into the stages of the running stories."""

    http: aiohttp.ClientSession
    on_change: Callable[[Stage, Json], object]
    stages: dict[str, Stage] = field(default_factory=dict)

    def add_stage(self, name: str) -> Stage:
        self.stages[name] = Stage(self.http, name)
        return self.stages[name]

    async def get(self, path: str) -> Json:
        async with self.http.get(path, raise_for_status=True) as response:
            found: Json = await response.json()
            return found

    async def watch(self, kind: str) -> None:
        """Follow a kind until cancelled."""
        query = {"watch": "true", "resourceVersion": "0", "timeoutSeconds": "86400"}
        while True:
            async with self.http.get(path_of(kind, namespace=""), params=query) as response:
                if response.status == HTTPStatus.TOO_MANY_REQUESTS:  # its cache is still filling
                    await asyncio.sleep(0.2)
                    continue
                response.raise_for_status()
                async for line in response.content:
                    query["resourceVersion"] = self._record(kind, line)

    def _record(self, kind: str, line: bytes) -> str:
        """Store the object of a watch event; return its resourceVersion."""
        event = orjson.loads(_STORY_NAME.sub(STORY.encode(), line))
        obj = event["object"]
        story = _STORY_NAME.search(line)
        if event["type"] == "ERROR":
            raise RuntimeError(f"the watch of {kind} has failed: {obj['message']}")
        if story and (stage := self.stages.get(story[0].decode())):
            key = kind, obj["metadata"]["name"]
            if event["type"] != "MODIFIED" or not stage.is_repetition(obj):
                stage.changes += 1
            if event["type"] == "DELETED":
                stage.objects.pop(key, None)
            else:
                stage.objects[key] = obj
                stage.aliases.learn(obj)
                self.on_change(stage, obj)
        return str(obj["metadata"]["resourceVersion"])
