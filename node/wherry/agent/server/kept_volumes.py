"""`POST /keptVolumes?action=`, the node's side of `wherry.api.volumes.kept`.

    list             [&directories]
    reserve, erase   &id
    displace         &volume &claimUid &namespaceUid
    restore          the same, and &id

With `directories`, the list also has every volume's directory, and the API server leaves out those
in use. The API server has decided whose files they are; any other client needs `create` on
`nodes/proxy`.
"""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from wherry.agent.storage.lost_volumes import LostVolumeGuard
from wherry.agent.storage.projection import MountError
from wherry.api import local_path
from wherry.api.errors import BadRequestError, ConflictError, ServiceUnavailableError
from wherry.api.kinds import PERSISTENT_VOLUME
from wherry.api.objects.storage import PersistentVolume
from wherry.api.volumes.kept import KeptReply
from wherry.client.api import Api
from wherry.http import Response

_ERASE_S: Final = 5.0


class KeptVolumeHandler:
    """Serves one node's kept volumes."""

    def __init__(self, api: Api, guard: LostVolumeGuard) -> None:
        self._api = api
        self._guard = guard
        self._survey = guard.survey
        self._directories = guard.survey.directories
        self._kept = guard.survey.directories.kept

    async def handle(self, parameter: Callable[[str], str]) -> Response:
        """Perform the request's action, and return its `KeptReply`."""
        try:
            return Response(body=msgspec.json.encode(await self._perform(parameter)))
        except (OSError, MountError) as error:
            raise ServiceUnavailableError(str(error)) from error

    async def _perform(self, parameter: Callable[[str], str]) -> KeptReply:
        kept_id = parameter("id")
        namespace_uid = parameter("namespaceUid")
        if disk := await self._guard.unmounted_disk(self._kept.root):
            raise ServiceUnavailableError(f"the disk of its volumes is not mounted at {disk}")
        match parameter("action"):
            case "list":
                wanted = bool(parameter("directories"))
                return KeptReply(volumes=await self._kept.list_volumes(with_directories=wanted))
            case "reserve":
                await self._kept.reserve(kept_id)
                return KeptReply()
            case "erase":
                return await self._erase(kept_id)
            case "displace":
                volume = await self._unused_volume(parameter("volume"), parameter("claimUid"))
                if not self._directories.owns(volume):
                    return KeptReply(old_directory=local_path.path_of(volume))
                return KeptReply(volumes=await self._kept.displace(volume, namespace_uid))
            case "restore":
                volume = await self._unused_volume(parameter("volume"), parameter("claimUid"))
                if not self._directories.owns(volume):
                    raise ConflictError(f"the volume is not one of those in {self._kept.root}")
                await self._refuse_used_directory(kept_id)
                displaced = await self._kept.restore(kept_id, volume, namespace_uid)
                self._survey.look_for_new()
                return KeptReply(volumes=displaced)
            case _:
                raise BadRequestError("action must be list, reserve, erase, displace or restore")

    async def _erase(self, kept_id: str) -> KeptReply:
        await self._refuse_used_directory(kept_id)
        await self._kept.discard(kept_id)
        try:
            async with asyncio.timeout(_ERASE_S):
                await self._kept.remove_files(kept_id)
        except TimeoutError:
            return KeptReply(erasing=True)
        return KeptReply()

    async def _refuse_used_directory(self, kept_id: str) -> None:
        for each in await self._kept.list_volumes(with_directories=True):
            if each.id == kept_id and each.in_place:
                volume = await self._survey.read_volume(each.volume)
                if volume and local_path.path_of(volume) == each.directory:
                    raise ConflictError(f"volume {each.volume} uses {each.directory}")
                if volume is None and await self._survey.is_in_use(each.volume):
                    raise ConflictError(f"a pod on node {each.node} still uses {each.directory}")

    async def _unused_volume(self, name: str, claim_uid: str) -> PersistentVolume:
        raw = await self._api.get(PERSISTENT_VOLUME, name)
        volume = msgspec.json.decode(raw, type=PersistentVolume)
        if volume.spec.claim_ref is None or volume.spec.claim_ref.uid != claim_uid:
            raise ConflictError(f"volume {name} is bound to another PVC")
        if await self._survey.is_in_use(name):
            raise ConflictError(f"a pod on node {self._kept.node} still uses volume {name}")
        return volume
