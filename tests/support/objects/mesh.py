"""Objects of a mesh in the namespace `shop`, as the API server would store them."""

from collections.abc import Iterable, Sequence
from typing import Any

import orjson
import yaml

from wherry.addons.mesh.object_index import DECODERS
from wherry.addons.mesh.translate import TranslationOutput, Translator
from wherry.api import mesh
from wherry.api.kinds import Kind
from wherry.xds.resource import ResourceKey

Json = dict[str, Any]
KINDS: dict[str, Kind] = {kind.kind: kind for kind in DECODERS}


def obj(kind: str, key: str, spec: Any = None, **more: Any) -> Json:
    """`key` is NAME or NAMESPACE/NAME; `spec` may be YAML."""
    namespace, _, name = key.rpartition("/")
    meta = {"name": name, "namespace": namespace or "shop", **more.pop("metadata", {})}
    spec = yaml.safe_load(spec) if isinstance(spec, str) else spec
    return {"kind": kind, "metadata": meta, **({} if spec is None else {"spec": spec}), **more}


def pod(key: str, ip: str, *, sidecar: bool = True, node: str = "n1", **labels: str) -> Json:
    """The pod `APP-VERSION` has these two labels, and the ServiceAccount APP."""
    app, _, version = key.rpartition("/")[2].partition("-")
    spec: Json = {"nodeName": node, "serviceAccountName": app, "containers": [{"name": "app"}]}
    if sidecar:
        spec["initContainers"] = [{"name": mesh.SIDECAR}]
        spec["volumes"] = [{"name": mesh.IDENTITY_VOLUME}]
    meta = {"labels": {"app": app, "version": version, **labels}, "uid": key.replace("/", ".")}
    return obj("Pod", key, spec, metadata=meta, status={"phase": "Running", "podIP": ip})


def service(
    name: str, ip: str, ports: Sequence[tuple[str, int, int]] = (("http", 80, 8080),), **spec: Any
) -> Json:
    """Each port is a name, a number and a target."""
    listed = [{"name": n, "port": port, "targetPort": target} for n, port, target in ports]
    return obj(
        "Service", name, {"clusterIP": ip, "selector": {"app": name}, "ports": listed, **spec}
    )


def endpoints(of: Json, pods: Iterable[Json], **conditions: bool) -> Json:
    """The EndpointSlice of a Service."""
    name = of["metadata"]["name"]
    return obj(
        "EndpointSlice",
        name,
        metadata={"labels": {"kubernetes.io/service-name": name}},
        addressType="IPv4",
        ports=[{"name": p["name"], "port": p["targetPort"]} for p in of["spec"]["ports"]],
        endpoints=[
            {
                "addresses": [each["status"]["podIP"]],
                "conditions": conditions,
                "targetRef": {"kind": "Pod", "namespace": "shop", "name": each["metadata"]["name"]},
            }
            for each in pods
        ],
    )


def settings(**data: str) -> Json:
    """The ConfigMap; `_` in a key stands for a dot."""
    keys = {key.replace("_", "."): value for key, value in data.items()}
    return obj("ConfigMap", "kube-system/wherry-mesh", data=keys)


class Translated:
    """A translator, and all that it has said so far."""

    def __init__(self, *bodies: Json) -> None:
        self._translator = Translator()
        self.bodies: dict[tuple[str, str], Json] = {}
        self.units: dict[tuple[str, ...], TranslationOutput] = {}
        self.put(*bodies)

    def put(self, *bodies: Json, delete: bool = False) -> set[tuple[str, ...]]:
        """Return the units that were translated anew."""
        for body in bodies:
            kind = KINDS[body["kind"]]
            meta = body["metadata"]
            key = (kind.kind, f"{meta['namespace']}/{meta['name']}")
            versions = (self.bodies.pop(key, None), None if delete else body)
            if any(versions):
                self._translator.update_object(
                    kind, *(v and DECODERS[kind](orjson.dumps(v)) for v in versions)
                )
            if not delete:
                self.bodies[key] = body
        changes = dict(self._translator.translate_stale_units())
        self.units |= changes
        return set(changes)

    @property
    def resources(self) -> dict[ResourceKey, Json]:
        return {key: each for unit in self.units.values() for key, each in unit.resources.items()}

    def verdicts(self, kind: str, key: str) -> list[tuple[str, str]]:
        """Reason and message of each condition that is not plainly good."""
        report = self.units["object", kind, key if "/" in key else f"shop/{key}"].report
        every = [one for each in (report.verdicts.values() if report else ()) for one in each]
        return [(each.reason, each.message) for each in every if each.message]

    def read(self, kind: Kind, namespace: str = "") -> list[Json]:
        """As `wherry why` lists objects."""
        start = f"{namespace}/"
        return [
            b for (of, key), b in self.bodies.items() if of == kind.kind and key.startswith(start)
        ]
