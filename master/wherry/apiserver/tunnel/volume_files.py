"""Decides who may reach the files of PVCs by `pods/-/exec?claim=NAME&action=`, and on which node.

    action                    the user needs `create` on
    measure, import, export   pods and pods/exec in the namespace
    hold                      pods/exec in the namespace, and pods in kube-system

With the first rights, a user could read the PVC anyway. An export may pause the pods that use the
PVC. These are in the user's namespace, where exec can send them signals and erase their files.

`hold` is for the add-on `backup`. It reveals the node's paths, and its client names the node, so it
needs the right with which the add-on runs its pods on any node.
"""

from typing import Final
from urllib.parse import urlencode

import orjson

from wherry.api import kinds, local_path
from wherry.api.errors import BadRequestError
from wherry.api.objects import Decoder
from wherry.api.objects.storage import PersistentVolume, PersistentVolumeClaim
from wherry.api.volumes import backup
from wherry.apiserver.access.gate import AuthGate, require_authorized
from wherry.apiserver.verbs import ApiRequest, RequestAttributes, Verbs, check_path_segment
from wherry.http.message import QueryParameters
from wherry.kinds.catalogue import BUILT_IN

MAX_CLAIMS: Final = 64
_CLAIM = BUILT_IN[kinds.PERSISTENT_VOLUME_CLAIM]
_VOLUME = BUILT_IN[kinds.PERSISTENT_VOLUME]
_decode_claim = Decoder(PersistentVolumeClaim)
_decode_volume = Decoder(PersistentVolume)
_Bound = tuple[PersistentVolumeClaim, PersistentVolume]


async def volume_files_target(
    verbs: Verbs, gate: AuthGate, request: ApiRequest, query: QueryParameters
) -> tuple[str, str]:
    """Return the node and the path on its agent; `export` and `hold` take several `claim`s."""
    action = query.text("action")
    pods_in = backup.NAMESPACE if action == "hold" else request.namespace
    for subresource, namespace in (("", pods_in), ("exec", request.namespace)):
        asked = RequestAttributes("create", "", "v1", "pods", subresource, namespace)
        require_authorized(gate, request.user, asked)
    if action not in ("measure", "export", "import", "hold"):
        raise BadRequestError("action must be measure, export, import or hold")
    names = query.texts("claim")
    if len(names) > (limit := MAX_CLAIMS if action in ("export", "hold") else 1):
        raise BadRequestError(f"the action {action} takes at most {limit} PVC(s)")
    found = [await _read_bound(verbs, request, name) for name in names]
    if action == "hold":
        node = query.text("node")
        check_path_segment("node", node)
        paths = {claim.metadata.name: _directory(claim, volume) for claim, volume in found}
        parameters = {"namespace": request.namespace, "paths": orjson.dumps(paths).decode()}
    else:
        node = _common_node(found)
        parameters = {key: query.text(key) for key in ("existing", "live")}
        parameters["also"] = ",".join(volume.metadata.name for _, volume in found[1:])
    first = found[0][1].metadata.name
    return node, f"/volumes/{first}?{urlencode({'action': action, **parameters})}"


async def _read_bound(verbs: Verbs, request: ApiRequest, name: str) -> _Bound:
    user = request.user
    check_path_segment("claim", name)
    raw = await verbs.get(ApiRequest("get", _CLAIM, request.namespace, name, user=user))
    claim = _decode_claim(raw)
    if not claim.bound:
        raise BadRequestError(f"PVC {name} has no volume: no pod has used it yet")
    check_path_segment("volume", claim.spec.volume_name)
    raw = await verbs.get(ApiRequest("get", _VOLUME, "", claim.spec.volume_name, user=user))
    return claim, _decode_volume(raw)


def _directory(claim: PersistentVolumeClaim, volume: PersistentVolume) -> str:
    source = volume.spec.local or volume.spec.host_path
    if source is None or not volume.names(claim.metadata):
        raise BadRequestError(f"PVC {claim.metadata.name} has no directory on a node")
    return source.path


def _common_node(found: list[_Bound]) -> str:
    """Return the one node that has all these local-path volumes."""
    for claim, volume in found:
        if why := local_path.why_foreign(claim.metadata, volume):
            raise BadRequestError(why)
    nodes = sorted({local_path.owner(volume.metadata.annotations) for _, volume in found})
    if len(nodes) > 1:
        raise BadRequestError(
            f"the PVCs are on several nodes ({', '.join(nodes)}): name those of one"
        )
    return nodes[0]
