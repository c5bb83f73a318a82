"""One `reconcile` of a controller, on caches and an API server that are lists of manifests."""

import asyncio
from collections import defaultdict

import msgspec

from wherry.api.errors import NotFoundError
from wherry.api.objects import Meta
from wherry.control.framework import Create, Delete, Emit, Patch
from wherry.controllers.views import VIEWS


def view(manifest):
    """Return a manifest as the controllers see it; its uid is its name, unless it has one."""
    if manifest is None:
        return None
    kind, obj = manifest
    return msgspec.convert(_with_uid(obj), VIEWS.get(kind, Meta))


def _with_uid(obj):
    meta = obj["metadata"]
    return obj | {"metadata": {"uid": meta["name"], "resourceVersion": "1"} | meta}


class _Cache(dict):
    def __init__(self):
        self.indexes = {}
        self.live = {}

    def by_index(self, name, value):
        return [each for each in self.values() if value in self.indexes[name](each)]

    def is_index_empty(self, name):
        return not any(list(self.indexes[name](each)) for each in self.values())

    async def refresh(self, _namespace=""):
        self.clear()
        self.update(self.live)


def caches_of(manifests, indices=()):
    caches = defaultdict(_Cache)
    for index in indices:
        caches[index.kind].indexes[index.name] = index.keys_of
    for manifest in filter(None, manifests):
        cached = view(manifest)
        caches[manifest[0]][cached.metadata.key] = cached
    return caches


class _Environment:
    def __init__(self, caches, live, now, current):
        self.caches = caches
        self.now = now
        self.current = current
        self._live = [(kind, _with_uid(obj)) for kind, obj in filter(None, live)]
        for kind, cache in caches_of(live).items():
            caches[kind].live = cache

    async def count(self, kind, namespace):
        return len(await self.fetch_objects(kind, namespace))

    async def fetch_objects(self, kind, namespace):
        of_kind = (obj for its, obj in self._live if its == kind)
        return [obj for obj in of_kind if obj["metadata"].get("namespace", "") == namespace]

    async def fetch_object(self, kind, name, namespace):
        for obj in await self.fetch_objects(kind, namespace):
            if obj["metadata"]["name"] == name:
                return obj
        raise NotFoundError(name)

    async def fetch(self, kind, name, namespace=""):
        assert name, "a GET without a name is a list"
        try:
            return msgspec.convert(await self.fetch_object(kind, name, namespace), Meta)
        except NotFoundError:
            return None


def reconcile(controller, key, *cached, live=None, now=0.0, current=True):
    """Return the `Result` of one pass. `live` is what the API server has, if the caches lag."""
    caches = caches_of(cached, controller.indices)
    env = _Environment(caches, cached if live is None else live, now, current)
    return asyncio.run(controller.reconcile(key, env))


def queued_keys(controller, old, new, *cached):
    """Return the keys that a watch event queues; `old` or `new` may be None."""
    caches = caches_of((*cached, new), controller.indices)
    sources = (each for each in controller.sources if each.kind == (new or old)[0])
    return {key for source in sources for key in source.keys(caches, view(old), view(new))}


def summary(result):
    """Return a few words for each action: an Event's reason, a new phase, or a verb and a kind."""
    return [_describe(action) for action in result.actions]


def _describe(action):
    match action:
        case Emit():
            return action.reason
        case Patch(body={"status": {"phase": phase}}):
            return f"{action.kind.kind} is {phase}"
        case Patch(subresource="status"):
            return f"patch status of {action.kind.kind}"
        case Patch() | Create() | Delete():
            return f"{type(action).__name__.lower()} {action.kind.kind}"
    raise AssertionError(action)
