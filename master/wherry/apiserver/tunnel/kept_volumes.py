"""Serves `pods/-/exec?kept=`: decides whose kept volumes a user gets, and asks the agents.

A user who may run pods and exec in a namespace could read its PVCs, and gets the kept volumes with
that namespace's uid. Any other needs `create` on `nodes/proxy`, which opens all of the node's files
anyway. `wherry.api.volumes.kept` has the protocol.
"""

import asyncio
from dataclasses import dataclass
from posixpath import dirname
from typing import Final, TypeVar
from urllib.parse import urlencode

import msgspec

from wherry.api import Json, kinds, local_path
from wherry.api.errors import (
    BadGatewayError,
    BadRequestError,
    ConflictError,
    ExpiredError,
    ForbiddenError,
    NotFoundError,
    UnavailableError,
    error_from_status,
)
from wherry.api.exchange import PatchType
from wherry.api.kinds import Kind
from wherry.api.objects import Meta, ObjectMeta
from wherry.api.objects.storage import PersistentVolume, PersistentVolumeClaim
from wherry.api.volumes.claim_hold import NEXT, Next, annotation_patch, next_of, volume_move_patch
from wherry.api.volumes.kept import ALL_NAMESPACES, RESTORING, SUPPORTED, KeptReply, KeptVolume
from wherry.api.volumes.old_directories import without_used_directories
from wherry.apiserver.access.gate import AuthGate, require_authorized
from wherry.apiserver.tunnel.agent_dialer import (
    AgentAddress,
    Dialer,
    error_as_status,
    request_agent,
)
from wherry.apiserver.tunnel.pod_stream_requests import decode_node
from wherry.apiserver.verbs import (
    ApiRequest,
    ListOptions,
    RequestAttributes,
    User,
    Verbs,
    check_path_segment,
)
from wherry.http.message import NO_CACHE, QueryParameters, Response
from wherry.kinds.catalogue import BUILT_IN

T = TypeVar("T")
ANSWER_S: Final = 12.0
_REPLY_BYTES: Final = 16 << 20


@dataclass(slots=True)
class KeptVolumeRequest:
    """One request about kept volumes."""

    verbs: Verbs
    dialer: Dialer
    gate: AuthGate
    user: User
    namespace: str
    query: QueryParameters
    _namespace_uid: str = ""

    async def serve(self) -> Response:
        """Authorize and perform the request, and return its `KeptReply`."""
        # Before the rights are checked, which may be those of an earlier namespace of this name.
        if namespace := await self._get(kinds.NAMESPACE, Meta, self.namespace):
            self._namespace_uid = namespace.metadata.uid
        self._require("create", "pods")
        self._require("create", "pods", "exec")
        return Response(body=msgspec.json.encode(await self._perform()), headers=[NO_CACHE])

    async def _perform(self) -> KeptReply:
        node = self.query.text("node")
        match self.query.text("kept"):
            case "nodes":
                listing = ApiRequest("list", BUILT_IN[kinds.NODE], user=self.user)
                items = (await self.verbs.list(listing, ListOptions())).items
                nodes = (msgspec.json.decode(raw, type=Meta).metadata for raw in items)
                return KeptReply(nodes=[each.name for each in nodes if _keeps_volumes(each)])
            case "list":
                found = await self._accessible_volumes(node)
                named = [v for v in found if self.namespace in (v.namespace, ALL_NAMESPACES)]
                return KeptReply(volumes=[v for v in named if await self._is_listed(v)])
            case "reserve":
                kept = await self._volume_to_restore(node)
                into = kept.restored_into.rpartition("/")[0]
                ours = into in ("", f"{self.namespace}/{self.query.text('pvc')}")
                if not (ours and await self._is_listed(kept)):
                    raise ExpiredError(f"the kept volume {kept.id} was restored into PVC {into}")
                return await self._instruct_agent(node, action="reserve", id=kept.id)
            case "check":
                _, volume = await self._claim_and_volume()
                await self._ask_agent(local_path.owner(volume.metadata.annotations), action="list")
                return KeptReply()
            case "restore":
                return await self._restore(await self._volume_to_restore(node))
            case "erase":
                self._require("delete", "persistentvolumeclaims")
                kept = await self._named_volume(node)
                if kept.restored_into and await self._is_listed(kept):
                    raise ConflictError(f"a restore of {kept.id} has not finished: repeat it")
                return await self._instruct_agent(node, action="erase", id=kept.id)
            case _:
                raise BadRequestError("kept must be nodes, list, reserve, check, restore or erase")

    # -- whose they are --------------------------------------------------------------------------

    def _require(self, verb: str, resource: str, subresource: str = "") -> None:
        asked = RequestAttributes(verb, "", "v1", resource, subresource, self.namespace)
        require_authorized(self.gate, self.user, asked)

    def _is_own(self, kept: KeptVolume) -> bool:
        return bool(self._namespace_uid) and kept.namespace_uid == self._namespace_uid

    async def _accessible_volumes(self, node: str) -> list[KeptVolume]:
        on_node = RequestAttributes("create", "", "v1", "nodes", "proxy", name=node)
        if not self._namespace_uid:
            require_authorized(self.gate, self.user, on_node)
        is_administrator = self.gate.authorize(self.user, on_node).allowed
        reply = await self._ask_agent(node, action="list", directories="true") or KeptReply()
        found = reply.volumes
        if any(each.in_place for each in found):  # after the agent, so no new volume is called old
            listing = ApiRequest("list", BUILT_IN[kinds.PERSISTENT_VOLUME], user=self.user)
            items = (await self.verbs.list(listing, ListOptions())).items
            volumes = [msgspec.json.decode(raw, type=PersistentVolume) for raw in items]
            found = without_used_directories(found, node, volumes)
        return [
            msgspec.structs.replace(each, node=node)
            for each in found
            if is_administrator or self._is_own(each)
        ]

    async def _is_listed(self, kept: KeptVolume) -> bool:
        """Tell whether an entry has files, or belongs to a restore that has not finished."""
        match kept.restored_into.split("/"):
            case [namespace, name, uid]:
                claim = await self._get(kinds.PERSISTENT_VOLUME_CLAIM, Meta, name, namespace)
                meta = claim.metadata if claim else ObjectMeta()
                return meta.uid == uid and meta.annotations.get(RESTORING) == kept.id
            case _:
                return True

    async def _named_volume(self, node: str) -> KeptVolume:
        kept_id = self.query.text("id")
        for each in await self._accessible_volumes(node):
            if each.id == kept_id:
                return each
        raise ExpiredError(
            f"node {node} keeps no volume {kept_id} of namespace {self.namespace}: see "
            f"'wherry volume list --kept -n {self.namespace}'"
        )

    async def _volume_to_restore(self, node: str) -> KeptVolume:
        self._require("patch", "persistentvolumeclaims")
        kept = await self._named_volume(node)
        if not (self._is_own(kept) or self.query.flag("otherNamespace")):
            raise ForbiddenError(
                f"the kept files of PVC {kept.namespace}/{kept.claim} are not known to be from the "
                f"present namespace {self.namespace}, whose users could then read them: an "
                "administrator allows that with 'wherry volume restore --kept --other-namespace'"
            )
        return kept

    # -- restoring -------------------------------------------------------------------------------

    async def _restore(self, kept: KeptVolume) -> KeptReply:
        claim, volume = await self._claim_and_volume()
        if claim.annotations.get(RESTORING) != kept.id:
            raise BadRequestError(f"PVC {claim.name} lacks the annotation {RESTORING}={kept.id}")
        if kept.restored_into == f"{claim.key}/{claim.uid}":
            return KeptReply()
        if kept.restored_into:
            raise ExpiredError(f"the kept volume {kept.id} was restored into another PVC")
        if (other := next_of(volume.metadata)) is not None and other.id != kept.id:
            raise ConflictError(f"an earlier move of PVC {claim.name} is being cleaned up")
        name = volume.metadata.name
        home = local_path.owner(volume.metadata.annotations)
        target = {"volume": name, "claimUid": claim.uid, "namespaceUid": self._namespace_uid}
        place = await self._place(kept, name)
        path = local_path.path_of(volume)
        left = KeptReply()
        if (home, dirname(path)) != (place.node, dirname(place.path)):
            reply = await self._ask_agent(home, action="displace", **target)
            left = reply or KeptReply(old_directory=path)
            announced = await self._patch_volume(volume.metadata, annotation_patch(NEXT, place))
            await self._patch_volume(announced, volume_move_patch(volume, place))
        done = await self._instruct_agent(kept.node, action="restore", id=kept.id, **target)
        old = f"{path} on node {home}" if left.old_directory else ""
        if old and await self._get_raw(kinds.NODE, home) is None:
            old += ", if that node ever returns to the cluster"
        return KeptReply(volumes=left.volumes + done.volumes, old_directory=old)

    async def _claim_and_volume(self) -> tuple[ObjectMeta, PersistentVolume]:
        """Return the request's PVC and its own local-path volume."""
        name = self.query.text("pvc")
        claim = await self._get(
            kinds.PERSISTENT_VOLUME_CLAIM, PersistentVolumeClaim, name, self.namespace
        )
        namespace = await self._get(kinds.NAMESPACE, Meta, self.namespace)
        same = namespace is not None and namespace.metadata.uid == self._namespace_uid
        if claim is None or claim.metadata.deleting or not same:
            raise BadRequestError(f"PVC {name} was deleted during the restore")
        if not claim.bound:
            raise BadRequestError(f"PVC {name} is not bound")
        volume = await self._get(kinds.PERSISTENT_VOLUME, PersistentVolume, claim.spec.volume_name)
        if volume is None:
            raise BadRequestError(f"PVC {name} has lost its volume: delete the PVC first")
        if why := local_path.why_foreign(claim.metadata, volume):
            raise BadRequestError(f"{why}: kept files need a PVC of the class local-path")
        return claim.metadata, volume

    async def _place(self, kept: KeptVolume, volume: str) -> Next:
        node = await self._get(kinds.NODE, Meta, kept.node)
        meta = node.metadata if node else ObjectMeta()
        if not (path := local_path.directory(meta.annotations, volume, kept.id)):
            raise BadRequestError(f"node {kept.node} offers no local-path volumes")
        return Next(kept.id, kept.node, meta.labels.get(local_path.HOSTNAME, kept.node), path)

    async def _patch_volume(self, volume: ObjectMeta, patch: Json) -> ObjectMeta:
        patch["metadata"]["resourceVersion"] = volume.resource_version
        row = BUILT_IN[kinds.PERSISTENT_VOLUME]
        request = ApiRequest("patch", row, "", volume.name, user=self.user)
        written = await self.verbs.patch(request, patch, PatchType.MERGE)
        return msgspec.json.decode(written.object, type=Meta).metadata

    # -- objects and agents ----------------------------------------------------------------------

    async def _get_raw(self, kind: Kind, name: str, namespace: str = "") -> bytes | None:
        if not name:
            raise BadRequestError(f"the request names no {kind.kind}")
        check_path_segment("name", name)
        try:
            request = ApiRequest("get", BUILT_IN[kind], namespace, name, user=self.user)
            return await self.verbs.get(request)
        except NotFoundError:
            return None

    async def _get(self, kind: Kind, view: type[T], name: str, namespace: str = "") -> T | None:
        raw = await self._get_raw(kind, name, namespace)
        return None if raw is None else msgspec.json.decode(raw, type=view)

    async def _instruct_agent(self, node: str, **parameters: str) -> KeptReply:
        if (reply := await self._ask_agent(node, **parameters)) is None:
            raise BadGatewayError(f"node {node} is gone, or runs an older Wherry")
        return reply

    async def _ask_agent(self, node: str, **parameters: str) -> KeptReply | None:
        """Return an agent's reply; None if its Node is gone, or it cannot keep volumes."""
        raw = await self._get_raw(kinds.NODE, node)
        if raw is None or not _keeps_volumes(msgspec.json.decode(raw, type=Meta).metadata):
            return None
        address = AgentAddress(node, *decode_node(raw).agent_address)
        if not address.host:
            raise BadGatewayError(f"node {node} has no address")
        target = f"/keptVolumes?{urlencode(parameters | {'node': node})}"
        headers = [("Connection", "close"), ("Content-Length", "0")]
        try:
            async with asyncio.timeout(ANSWER_S):
                answer = await request_agent(self.dialer, address, "POST", target, headers)
                try:
                    if answer.status == 200:
                        return msgspec.json.decode(await answer.read(_REPLY_BYTES), type=KeptReply)
                    status = await error_as_status(answer)
                finally:
                    answer.connection.writer.close()
        except (TimeoutError, UnavailableError, BadGatewayError, msgspec.MsgspecError) as error:
            why = str(error) or f"nothing came for {ANSWER_S:g} s"
            raise BadGatewayError(f"node {node} does not answer: {why}") from error
        if answer.status == 404:  # rolled back, and its Node still has the annotation
            return None
        if answer.status in (400, 409, 410):
            raise error_from_status(status)
        raise BadGatewayError(f"node {node}: {status.get('message', '')}")


def _keeps_volumes(node: ObjectMeta) -> bool:
    return node.annotations.get(SUPPORTED) == "true"
