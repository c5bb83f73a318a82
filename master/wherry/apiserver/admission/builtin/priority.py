"""Admission plugins that resolve a pod's PriorityClass and protect the system PriorityClasses."""

from collections.abc import Iterable
from typing import Any

import orjson

from wherry.api import Object, kinds
from wherry.api.kinds import Kind
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.priority_runtime_class import SYSTEM_CLASSES

_PRIORITY_CLASS = BUILT_IN[kinds.PRIORITY_CLASS]
_IS_DEFAULT = b'"globalDefault":true'  # inside of a string its quotes would be escaped
_NO_CLASS: Object = {"value": 0, "preemptionPolicy": "PreemptLowerPriority"}


class Priority(AdmissionPlugin):
    """Sets a pod's priority from its PriorityClass, and allows only one `globalDefault` class.

    Source: kubernetes `plugin/pkg/admission/priority`.
    """

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to creations and updates of pods and PriorityClasses."""
        writes = operation is not AdmissionOperation.DELETE and not subresource
        return writes and kind in (kinds.POD, kinds.PRIORITY_CLASS)

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Set a new pod's `priority` from its PriorityClass; on an update keep the old value."""
        if attempt.request.resource.kind != kinds.POD:
            return
        spec = attempt.object.setdefault("spec", {})
        if attempt.operation is AdmissionOperation.UPDATE:
            _keep_priority(spec, (attempt.old or {}).get("spec", {}))
            return
        why = apply_priority_class(spec, await self._find_priority_class(attempt, spec, view))
        if why:
            raise attempt.forbidden_error(why)

    async def _find_priority_class(
        self, attempt: AdmissionAttempt, spec: dict[str, Any], view: AdmissionView
    ) -> Any:
        name = spec.get("priorityClassName")
        if not name:
            return default_priority_class(one.object for one in view.list_cached(_PRIORITY_CLASS))
        found = await view.find(_PRIORITY_CLASS, "", name)
        if found is None:
            why = f"no PriorityClass with name {name} was found"
            raise attempt.forbidden_error(why)
        return orjson.loads(found.object)

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse a second PriorityClass with `globalDefault`."""
        if attempt.request.resource is not _PRIORITY_CLASS:
            return
        if not attempt.object.get("globalDefault"):
            return
        known = default_priority_class(one.object for one in view.list_cached(_PRIORITY_CLASS))
        name = known["metadata"]["name"] if known is not None else attempt.request.name
        if name != attempt.request.name or (
            known is not None and attempt.operation is AdmissionOperation.CREATE
        ):
            why = f"PriorityClass {name} is already marked as default. Only one default can exist"
            raise attempt.forbidden_error(why)


class SystemPriorityClasses(AdmissionPlugin):
    """Refuses to delete the system PriorityClasses, which the cluster's own pods use.

    Source: kubernetes `pkg/registry/scheduling/priorityclass/storage`.
    """

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to deletions of PriorityClasses."""
        return (operation, kind) == (AdmissionOperation.DELETE, kinds.PRIORITY_CLASS)

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse to delete a system PriorityClass."""
        if attempt.request.name in SYSTEM_CLASSES:
            raise attempt.forbidden_error("this is a system priority class and cannot be deleted")


def default_priority_class(classes: Iterable[bytes]) -> Object | None:
    """Return the `globalDefault` PriorityClass, of several the lowest; None if there is none."""
    defaults = [orjson.loads(raw) for raw in classes if _IS_DEFAULT in raw]
    return min(defaults, key=lambda one: (one["value"], one["metadata"]["name"]), default=None)


def apply_priority_class(spec: Object, chosen: Object | None) -> str:
    """Copy the PriorityClass `chosen` into a new pod's spec; return a refusal message, or ""."""
    if chosen is not None:
        spec["priorityClassName"] = chosen["metadata"]["name"]
    source = chosen or _NO_CLASS
    for field, said, kind in (
        ("priority", "value", "integer value of priority"),
        ("preemptionPolicy", "preemptionPolicy", "string value of PreemptionPolicy"),
    ):
        computed = source.get(said, _NO_CLASS[said])
        asked = spec.setdefault(field, computed)
        if asked != computed:
            return (
                f"the {kind} ({asked}) must not be provided in pod spec; priority admission "
                f"controller computed {computed} from the given PriorityClass name"
            )
    return ""


def _keep_priority(spec: Object, old: Object) -> None:
    """Keep a pod's `priority` and `preemptionPolicy` if an update omits them."""
    for field in ("priority", "preemptionPolicy"):
        if spec.get(field) is None and old.get(field) is not None:
            spec[field] = old[field]
