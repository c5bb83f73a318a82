"""RuntimeClass: a new pod gets the overhead, node selector and tolerations of the class it names.

Source: kubernetes `plugin/pkg/admission/runtimeclass`.
"""

from collections.abc import Mapping
from math import inf
from typing import Final

import orjson

from wherry.api import Object, kinds
from wherry.api.kinds import Kind
from wherry.apiserver.admission.chain import AdmissionAttempt, AdmissionOperation, AdmissionPlugin
from wherry.apiserver.admission.object_reader import AdmissionView
from wherry.kinds.catalogue import BUILT_IN
from wherry.kinds.rules.formats import quantity_value

_RUNTIME_CLASS: Final = BUILT_IN[kinds.RUNTIME_CLASS]


class RuntimeClass(AdmissionPlugin):
    """Gives a new pod the overhead and scheduling rules of its RuntimeClass."""

    def handles(self, operation: AdmissionOperation, kind: Kind, subresource: str) -> bool:
        """Apply to new pods."""
        return (operation, kind, subresource) == (AdmissionOperation.CREATE, kinds.POD, "")

    async def mutate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Copy the RuntimeClass's overhead, nodeSelector and tolerations into the pod."""
        spec = attempt.object["spec"]
        chosen = await _get_runtime_class(attempt, view)
        if not spec.get("overhead") and (overhead := chosen.get("overhead", {}).get("podFixed")):
            spec["overhead"] = overhead
        scheduling = chosen.get("scheduling", {})
        for key, value in scheduling.get("nodeSelector", {}).items():
            if (own := spec.setdefault("nodeSelector", {}).setdefault(key, value)) != value:
                raise attempt.forbidden_error(
                    f"conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; "
                    f"pod.spec.nodeSelector[{key}] = {own}"
                )
        for toleration in scheduling.get("tolerations", ()):
            there = spec.get("tolerations", ())
            if not any(_toleration_covers(each, toleration) for each in there):
                kept = [each for each in there if not _toleration_covers(toleration, each)]
                spec["tolerations"] = [*kept, toleration]

    async def validate(self, attempt: AdmissionAttempt, view: AdmissionView) -> None:
        """Refuse a pod whose `spec.overhead` differs from its RuntimeClass's."""
        own = attempt.object["spec"].get("overhead", {})
        chosen = await _get_runtime_class(attempt, view)
        if "overhead" in chosen:
            if _parse_quantities(own) != _parse_quantities(chosen["overhead"].get("podFixed", {})):
                why = "Pod's Overhead doesn't match RuntimeClass's defined Overhead"
                raise attempt.forbidden_error(f"pod rejected: {why}")
        elif own:
            why = "Pod Overhead set without corresponding RuntimeClass defined Overhead"
            raise attempt.forbidden_error(f"pod rejected: {why}")


async def _get_runtime_class(attempt: AdmissionAttempt, view: AdmissionView) -> Object:
    """Return the pod's RuntimeClass, {} if the pod names none; raise a 403 if it does not exist."""
    name = attempt.object["spec"].get("runtimeClassName")
    if not name:
        return {}
    found = await view.find(_RUNTIME_CLASS, "", name)
    if found is None:
        raise attempt.forbidden_error(f'pod rejected: RuntimeClass "{name}" not found')
    return dict(orjson.loads(found.object))


def _toleration_covers(wide: Object, narrow: Object) -> bool:
    """Tell whether the toleration `wide` tolerates all that `narrow` does, for at least as long.

    Then `narrow` is redundant, and its shorter `tolerationSeconds` would evict the pod early.
    """
    same_test = all(wide.get(field) == narrow.get(field) for field in ("operator", "value"))
    return (
        all(wide.get(field) in (None, "", narrow.get(field)) for field in ("key", "effect"))
        and (same_test or wide.get("operator") == "Exists")
        and bool(wide.get("tolerationSeconds", inf) >= narrow.get("tolerationSeconds", inf))
    )


def _parse_quantities(quantities: Mapping[str, str]) -> Object:
    return {name: quantity_value(text) for name, text in quantities.items()}
