"""PodResizeValidator: refuses a resize for which the pod's node is too small.

A node that is large enough but has no room now is no reason to refuse: its agent defers the resize.
Source: kubernetes `plugin/pkg/admission/podresize`.
"""

import orjson

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.api.kinds import Kind
from wherry.api.quantity import cpu_millicores, parse_whole_units
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.quota_usage import add_usage, pod_total

_NODE = BUILT_IN[kinds.NODE]


class PodResizeValidator(AdmissionPlugin):
    """Compares a resized pod's requests with the allocatable resources of its node."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to the subresource `resize` of pods."""
        return (operation, kind, subresource) == (AdmissionOperation.UPDATE, kinds.POD, "resize")

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse a changed spec if the node is missing or too small."""
        spec = attempt.object["spec"]
        node_name = spec.get("nodeName")
        if not node_name or spec == (attempt.old or {}).get("spec"):
            return
        await view.wait_for_cache_sync()
        node = view.get_cached(_NODE, "", node_name)
        if node is None:
            raise attempt.forbidden_error(f'node "{node_name}" not found')
        allocatable = orjson.loads(node.object).get("status", {}).get("allocatable", {})
        if shortages := _shortages(spec, allocatable):
            error = attempt.forbidden_error(
                f"node didn't have enough allocatable resources: {'; '.join(shortages)}"
            )
            error.causes = (Cause("NodeCapacity", ""),)
            raise error


def _shortages(spec: Object, allocatable: Object) -> list[str]:
    """Describe each request of the pod that exceeds what the node has."""
    requests = add_usage(pod_total(spec, "requests"), spec.get("overhead", {}))
    found = []
    for name, parse in (("cpu", cpu_millicores), ("memory", parse_whole_units)):
        requested = parse(requests.get(name, "0"))
        available = parse(allocatable.get(name, "0"))
        if requested > available:
            found.append(f"{name}, requested: {requested}, allocatable: {available}")
    return found
