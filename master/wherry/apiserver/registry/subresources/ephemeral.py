"""The pod subresource `ephemeralcontainers`, to which containers can only be added. Pure.

`kubectl debug` uses this subresource.

Source: core `ValidatePodEphemeralContainersUpdate`.
"""

from wherry.api import Object
from wherry.api.errors import Cause
from wherry.apiserver.bodies.patch import copy_json
from wherry.apiserver.registry import prepare
from wherry.apiserver.verbs import ApiRequest
from wherry.kinds.pod import MIRROR
from wherry.kinds.pod.feature_gates import drop_gated_fields
from wherry.kinds.rules import fields

_PATH = "spec.ephemeralContainers"


def with_ephemeral_containers(request: ApiRequest, sent: Object, old: Object) -> Object:
    """Return the stored pod with the `ephemeralContainers` of `sent`; other fields are ignored.

    Raises:
        InvalidError: an ephemeral container is invalid, or an existing one is removed or changed.
    """
    spec: Object = copy_json(old["spec"])
    spec["ephemeralContainers"] = sent.get("spec", {}).get("ephemeralContainers", [])
    if not spec["ephemeralContainers"]:
        del spec["ephemeralContainers"]
    drop_gated_fields(spec, old["spec"])
    return prepare.update_containers(
        request, old, spec, lambda new: _validate_ephemeral_update(new, old)
    )


def _validate_ephemeral_update(new: Object, old: Object) -> list[Cause]:
    if MIRROR in old["metadata"].get("annotations", {}):
        return [fields.forbidden("", "static pods do not support ephemeral containers")]
    now = {c["name"]: c for c in new["spec"].get("ephemeralContainers", ()) if "name" in c}
    wrong = []
    for was in old["spec"].get("ephemeralContainers", ()):
        name = was["name"]
        if name not in now:
            why = f'existing ephemeral containers "{name}" may not be removed\n'
            wrong.append(fields.forbidden(_PATH, why))
        elif now[name] != was:
            why = f'existing ephemeral containers "{name}" may not be changed\n'
            wrong.append(fields.forbidden(_PATH, why))
    return wrong
