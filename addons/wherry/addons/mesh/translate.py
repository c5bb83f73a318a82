"""Keeps Envoy's resources in step with the objects, and redoes only what a change concerns. Pure.

The work is cut into units, each named by the topic that it is about: a Service, a pod, a pod's
address, an identity, the settings. A unit is translated again when a topic changes that it has
read.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from wherry.addons.mesh import inbound, outbound, shared_envoy_config, status
from wherry.addons.mesh.object_index import ObjectIndex, Topic
from wherry.addons.mesh.settings import parse_mesh_options
from wherry.api import Json
from wherry.api.kinds import Kind
from wherry.xds.resource import CLUSTER, FENCED, ROUTES, SECRET, ResourceKey, fence_marks

_UNITS: Final = ("service", "pod", "address", "identity", "settings", "object")
_BASE: Final = ("base",)


@dataclass(slots=True)
class TranslationOutput:
    """The Envoy resources and status report for one Service, pod or other translated unit.

    If `node` is set, only that node gets the resources.
    """

    resources: dict[ResourceKey, Json] = field(default_factory=dict)
    node: str = ""
    report: status.StatusReport | None = None


class Translator:
    """Translates objects to Envoy resources incrementally, redoing only what a change affects.

    `update_object` takes the changes, and `translate_stale_units` yields the new translations.
    """

    def __init__(self) -> None:
        self.objects = ObjectIndex()
        self._stale: set[Topic] = {_BASE}
        self._reads: dict[Topic, set[Topic]] = {}
        self._readers: dict[Topic, set[Topic]] = {}

    def update_object(self, kind: Kind, old: Any, new: Any) -> None:
        """Replace the object `old` by `new` (None: absent), and mark its dependents stale."""
        for topic in self.objects.put(kind, old, new):
            self._stale.update(self._readers.get(topic, ()))
            if topic[0] in _UNITS:
                self._stale.add(topic)

    def translate_stale_units(self) -> Iterator[tuple[Topic, TranslationOutput]]:
        """Yield each stale unit, such as a Service or pod, with its new Envoy resources.

        `update_object` may be called between two results.
        """
        while self._stale:
            unit = self._stale.pop()
            self.objects.read = set()
            exists = unit in self.objects or unit == _BASE
            output = self._translate_unit(unit) if exists else TranslationOutput()
            self._record_dependencies(unit, self.objects.read - {unit})
            yield unit, output

    def _record_dependencies(self, unit: Topic, read: set[Topic]) -> None:
        for topic in self._reads.pop(unit, set()) - read:
            self._readers[topic].remove(unit)
            if not self._readers[topic]:
                del self._readers[topic]
        for topic in read:
            self._readers.setdefault(topic, set()).add(unit)
        if read:
            self._reads[unit] = read

    def _translate_unit(self, unit: Topic) -> TranslationOutput:
        objects = self.objects
        found = TranslationOutput()
        uid = ""
        resources = list[tuple[str, Json]]()
        match unit:
            case ("service", key) if service := objects.get_service(key):
                resources += outbound.service_resources(objects, service)
                for table in outbound.route_substitutes(objects, service):
                    found.resources[ResourceKey(FENCED, ROUTES, table["name"])] = table
            case ("pod", key) if (pod := objects.get_pod(key)) and pod.meshed and pod.node:
                uid = pod.metadata.uid
                found.node = pod.node
                resources += inbound.build_pod_resources(objects, pod)
                if objects.find("fence", pod.metadata.namespace):
                    marks = fence_marks(pod.metadata.namespace)
                    resources += [(ROUTES, {"name": mark}) for mark in marks]
            case ("address", ip) if (pod := objects.pod_by_ip(ip)) and pod.meshed:
                resources += outbound.pod_ip_resources(objects, ip, pod)
            case ("identity", identity):
                resources += outbound.identity_resources(identity)
            case ("settings",):
                resources += outbound.trace_collector_resources(
                    objects, parse_mesh_options(objects)
                )
                found.report = status.settings_report(objects)
            case ("object", *_):
                found.report = status.object_report(objects, *objects.find(*unit))
            case ("base",):
                resources += [(SECRET, each) for each in shared_envoy_config.sds_secrets()]
                resources.append(
                    (CLUSTER, shared_envoy_config.original_dst_cluster(inbound.PASSTHROUGH))
                )
            case _:
                pass  # a pod without a sidecar
        for kind, each in resources:
            found.resources[ResourceKey(uid, kind, each.get("name") or each["cluster_name"])] = each
        return found
