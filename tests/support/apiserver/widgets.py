"""A custom kind for tests: its definition, and its objects in a `registry_world`."""

import asyncio
from typing import Any

import orjson
import yaml

from support.apiserver.registry_world import World
from wherry.api.kinds import CUSTOM_RESOURCE_DEFINITION as CRD
from wherry.api.kinds import Kind

Object = dict[str, Any]
V1 = Kind("example.test", "v1", "Widget", "widgets")
V2 = Kind("example.test", "v2", "Widget", "widgets")
ANYTHING = "{type: object, x-kubernetes-preserve-unknown-fields: true}"
SCALE = {
    "specReplicasPath": ".spec.size",
    "statusReplicasPath": ".status.size",
    "labelSelectorPath": ".status.selector",
}


def version(spec: str = ANYTHING, name: str = "v1", **more: Any) -> Object:
    """Return an entry of `spec.versions`; `spec` is the schema of that field, as YAML."""
    properties = {"spec": yaml.safe_load(spec), "status": yaml.safe_load(ANYTHING)}
    schema = {"openAPIV3Schema": {"type": "object", "properties": properties}}
    return {"name": name, "served": True, "storage": name == "v1", "schema": schema} | more


def definition(*versions: Object, **more: Any) -> Object:
    names = {"plural": V1.plural, "kind": V1.kind}
    spec: Object = {"group": V1.group, "scope": "Namespaced", "names": names}
    spec |= {"versions": list(versions or [version()])} | more
    meta = {"name": f"{spec['names']['plural']}.{spec['group']}"}
    return {"apiVersion": CRD.api_version, "kind": CRD.kind, "metadata": meta, "spec": spec}


async def define(w: World, *versions: Object, **more: Any) -> Object:
    """Create or change a definition; return it as it is a virtual second later."""
    crd = definition(*versions, **more)
    await w.api.apply(CRD, crd["metadata"]["name"], orjson.dumps(crd), manager="test")
    await asyncio.sleep(1)
    return await w.get(CRD, crd["metadata"]["name"])


async def make(w: World, name: str = "a", kind: Kind = V1, **obj: Any) -> Any:
    obj["metadata"] = {"name": name, "namespace": "default"} | obj.get("metadata", {})
    return orjson.loads(await w.api.create(kind, orjson.dumps(obj), obj["metadata"]["namespace"]))


async def patch(w: World, name: str = "a", kind: Kind = V1, part: str = "", **obj: Any) -> Any:
    namespace = "default" if kind.namespaced else ""
    return orjson.loads(
        await w.api.patch(kind, name, orjson.dumps(obj), namespace, subresource=part)
    )
