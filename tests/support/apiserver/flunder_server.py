"""An aggregated API with one namespaced kind, in memory: list, watch, get, merge patch and
delete.
"""

import asyncio
from collections.abc import AsyncGenerator
from typing import Any

import orjson

from wherry.api.kinds import Kind
from wherry.apiserver.bodies.patch import merge_patch
from wherry.http.message import QueryParameters, Reply, Request, Response, StreamingResponse

Json = dict[str, Any]
FLUNDER = Kind("wardle.example.test", "v1", "Flunder", "flunders")
VERBS = ("delete", "get", "list", "patch", "watch")


class FlunderServer:
    """Its resourceVersions are small, and unrelated to the cluster's.

    Items of lists have no kind.
    """

    def __init__(self) -> None:
        self.objects: dict[tuple[str, str], Json] = {}
        self._events: list[bytes] = []
        self._news = asyncio.Event()

    def add(self, name: str, *owners: Json, namespace: str = "default") -> Json:
        meta = {"name": name, "namespace": namespace, "uid": f"uid-{name}"}
        obj = self._write({"metadata": meta | {"ownerReferences": list(owners)}})
        return obj | {"apiVersion": FLUNDER.api_version, "kind": FLUNDER.kind}

    def delete(self, name: str, namespace: str = "default", propagation: str | None = None) -> Json:
        held = {"Orphan": ["orphan"], "Foreground": ["foregroundDeletion"]}.get(propagation or "")
        going = {"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": held}
        return self._write(merge_patch(self.objects[namespace, name], {"metadata": going}))

    def _write(self, obj: Json) -> Json:
        meta = obj["metadata"]
        key = (meta["namespace"], meta["name"])
        meta["resourceVersion"] = str(len(self._events) + 1)
        change = "MODIFIED" if key in self.objects else "ADDED"
        self.objects[key] = obj
        if "deletionTimestamp" in meta and not meta.get("finalizers"):
            change = "DELETED"
            del self.objects[key]
        self._events.append(orjson.dumps({"type": change, "object": obj}) + b"\n")
        self._news.set()
        self._news = asyncio.Event()
        return obj

    async def _watch(self, revision: int) -> AsyncGenerator[bytes, None]:
        while True:
            if revision == len(self._events):
                await self._news.wait()
            yield self._events[revision]
            revision += 1

    async def __call__(self, request: Request) -> Reply:
        path, _, raw_query = request.target.partition("?")
        query = QueryParameters(raw_query)
        parts = path.split("/")[4:]
        if not parts:
            resource = {"name": "flunders", "kind": "Flunder", "namespaced": True, "verbs": VERBS}
            return _json({"resources": [resource]})
        if query.flag("watch"):
            return StreamingResponse(self._watch(int(query.text("resourceVersion", "0"))))
        if len(parts) == 4:
            return self._object(request, parts[1], parts[3])
        items = [obj for (at, _), obj in self.objects.items() if parts[1:2] in ([], [at])]
        return _json({"metadata": {"resourceVersion": str(len(self._events))}, "items": items})

    def _object(self, request: Request, namespace: str, name: str) -> Response:
        obj = self.objects.get((namespace, name))
        if obj is None:
            return _json({"reason": "NotFound", "details": {"name": name}}, 404)
        if request.method == "GET":
            return _json(obj)
        body = orjson.loads(request.body)
        expected = body["preconditions" if request.method == "DELETE" else "metadata"]
        if any(
            expected.get(f) not in (None, obj["metadata"][f]) for f in ("uid", "resourceVersion")
        ):
            return _json({"reason": "Conflict"}, 409)
        if request.method == "DELETE":
            return _json(self.delete(name, namespace, body["propagationPolicy"]))
        return _json(self._write(merge_patch(obj, body)))


def _json(content: Json, status: int = 200) -> Response:
    return Response(status, orjson.dumps(content))
