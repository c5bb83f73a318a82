"""What a write asks for: the object with its defaults, before its kind's strategy prepares it. No I/O.

A writer owns its fields and their defaults, but not what the server chooses: a Job's selector, a
Namespace's finalizer, a Service's IP families. The registry prepares an object in place, so this
takes a copy. Most preparations touch only the status, which such a write never owns; they need none.
"""

from typing import Any, Final

import orjson

from wherry.api import kinds
from wherry.kinds.resource import Resource
from wherry.kinds.strategy import Strategy, keep

Object = dict[str, Any]
_ALLOCATED: Final = ("clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy")
"""Our defaults of a Service fill these in; upstream's allocator does."""
_APP_ARMOR: Final = "container.apparmor.security.beta.kubernetes.io/"


def of_create(resource: Resource, obj: Object, *, generated: bool) -> Object | None:
    """Copy a new object that is not prepared yet; None if the prepared one will do."""
    if type(resource.strategy).prepare_create is Strategy.prepare_create or resource.custom:
        return None
    if resource.kind is kinds.POD and not _is_rewritten(obj):
        return None
    asked = _copy(obj)
    for field in ("deletionTimestamp", "deletionGracePeriodSeconds"):
        asked["metadata"].pop(field, None)
    if generated:  # a Namespace gets no label of a name that is not chosen yet
        del asked["metadata"]["name"]
    return asked


def of_update(resource: Resource, new: Object) -> Object | None:
    """As `of_create`, for an update."""
    plain = type(resource.strategy).prepare_update is Strategy.prepare_update
    return None if plain or resource.custom or resource.kind is kinds.POD else _copy(new)


def defaulted(resource: Resource, asked: Object | None, prepared: Object) -> Object:
    """Return the object whose fields the writer owns, from a copy and the prepared object."""
    if asked is None:
        return prepared
    sent = dict(asked.get("spec", ()))
    keep(asked, prepared, "status")
    resource.strategy.default(asked)
    for field in _ALLOCATED if resource.kind is kinds.SERVICE else ():
        keep(asked["spec"], sent, field)
    return asked


def _is_rewritten(pod: Object) -> bool:
    """Tell whether the creation of a pod may add to its spec. Of a negative grace period only the value changes."""
    spec, annotations = pod.get("spec", ()), pod["metadata"].get("annotations", ())
    if "affinity" in spec or "topologySpreadConstraints" in spec:
        return True
    return any(name.startswith(_APP_ARMOR) for name in annotations)


def _copy(obj: Object) -> Object:
    copy: Object = orjson.loads(orjson.dumps(obj))
    return copy
