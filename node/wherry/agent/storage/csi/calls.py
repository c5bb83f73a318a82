"""The calls to a CSI driver about one volume of one pod, with the Secrets and tokens they carry."""

from dataclasses import dataclass
from typing import Final

import orjson

from wherry.agent.spec.volume_views import TokenProjection
from wherry.agent.storage.csi.plugins import NodePlugin
from wherry.agent.storage.csi.volume_record import CSIVolumeRecord, access_modes, volume_context
from wherry.agent.storage.interface import VolumeRequest, VolumeUsage
from wherry.agent.storage.tokens import TokenSource
from wherry.api.kinds import SECRET
from wherry.api.objects.storage import (
    SecretReference,
)
from wherry.client.api import Api
from wherry.client.csi import CALL_TIMEOUT_S, capability, credentials
from wherry.wire.csi import csi_pb2 as pb

STATS_TIMEOUT_S: Final = 5.0
Can: Final = pb.NodeServiceCapability.RPC
_TOKENS: Final = "csi.storage.k8s.io/serviceAccount.tokens"


@dataclass(frozen=True, slots=True)
class NodeServiceCalls:
    """The CSI Node service calls for one volume of one pod.

    Each raises `PluginError`, or an error of the API.
    """

    api: Api
    tokens: TokenSource
    plugin: NodePlugin
    request: VolumeRequest
    record: CSIVolumeRecord

    async def stage(self) -> None:
        """Call the driver's NodeStageVolume, which makes the volume available to the node."""
        source = self.record.source
        message = pb.NodeStageVolumeRequest(
            volume_id=source.volume_handle,
            publish_context=self.record.publish_context,
            staging_target_path=self.record.staging,
            volume_capability=self._capability(),
            secrets=await self._read_secret(source.node_stage_secret_ref),
            volume_context=source.volume_attributes,
        )
        async with self.plugin.connect_node_service() as node:
            await node.NodeStageVolume(message, timeout=CALL_TIMEOUT_S)

    async def publish(self) -> None:
        """Call the driver's NodePublishVolume, which makes the volume available to the pod."""
        record = self.record
        source = self.record.source
        message = pb.NodePublishVolumeRequest(
            volume_id=source.volume_handle,
            publish_context=record.publish_context,
            staging_target_path=record.staging,
            target_path=record.target,
            volume_capability=self._capability(),
            readonly=source.read_only or self.request.read_only,
            secrets=await self._read_secret(source.node_publish_secret_ref),
            volume_context=volume_context(self.request, record),
        )
        if record.driver.token_requests:
            as_secret = record.driver.service_account_token_in_secrets
            (message.secrets if as_secret else message.volume_context)[
                _TOKENS
            ] = await self._service_account_tokens()
        async with self.plugin.connect_node_service() as node:
            await node.NodePublishVolume(message, timeout=CALL_TIMEOUT_S)

    async def expand(self, size_bytes: int) -> None:
        """Call the driver's NodeExpandVolume, which grows the file system to `size_bytes`."""
        source = self.record.source
        message = pb.NodeExpandVolumeRequest(
            volume_id=source.volume_handle,
            volume_path=self.record.target,
            capacity_range=pb.CapacityRange(required_bytes=size_bytes),
            staging_target_path=self.record.staging,
            volume_capability=self._capability(),
            secrets=await self._read_secret(source.node_expand_secret_ref),
        )
        async with self.plugin.connect_node_service() as node:
            await node.NodeExpandVolume(message, timeout=CALL_TIMEOUT_S)

    async def usage(self) -> VolumeUsage:
        """Return the volume's bytes and inodes from the driver's NodeGetVolumeStats."""
        message = pb.NodeGetVolumeStatsRequest(
            volume_id=self.record.source.volume_handle,
            volume_path=self.record.target,
            staging_target_path=self.record.staging,
        )
        async with self.plugin.connect_node_service() as node:
            reply = await node.NodeGetVolumeStats(message, timeout=STATS_TIMEOUT_S)
        by_unit = {each.unit: each for each in reply.usage}
        size = by_unit.get(pb.VolumeUsage.BYTES, pb.VolumeUsage())
        inodes = by_unit.get(pb.VolumeUsage.INODES, pb.VolumeUsage())
        return VolumeUsage(
            used_bytes=size.used,
            capacity_bytes=size.total,
            available_bytes=size.available,
            inodes_used=inodes.used,
            inodes=inodes.total,
            inodes_free=inodes.available,
        )

    def _capability(self) -> pb.VolumeCapability:
        request = self.request
        result = capability(
            access_modes(request),
            block=request.is_block,
            fs_type=self.record.source.fs_type,
            mount_options=request.mount_options,
            counts_writers=Can.SINGLE_NODE_MULTI_WRITER in self.plugin.can,
        )
        group = request.pod.spec.security_context.fs_group
        if group is not None and not request.is_block and Can.VOLUME_MOUNT_GROUP in self.plugin.can:
            result.mount.volume_mount_group = str(group)
        return result

    async def _read_secret(self, ref: SecretReference | None) -> dict[str, str]:
        if ref is None:
            return {}
        return credentials(orjson.loads(await self.api.get(SECRET, ref.name, ref.namespace)))

    async def _service_account_tokens(self) -> str:
        found = {}
        for each in self.record.driver.token_requests:
            life_s = each.expiration_seconds or TokenProjection().expiration_seconds
            wanted = TokenProjection(audience=each.audience, expiration_seconds=life_s)
            found[each.audience] = await self.tokens.token_request_status(self.request.pod, wanted)
        return orjson.dumps(found).decode()
