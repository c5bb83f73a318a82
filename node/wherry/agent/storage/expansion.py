"""Grows the file systems of mounted volumes, and tells their claims how that goes.

    NodeResizePending -> NodeResizeInProgress -> (no state, and the new capacity)
                                |-> the condition NodeResizeError; tried again
                                +-> NodeResizeInfeasible; the resizer may take a smaller size now

The first node to grow a ReadWriteMany volume ends the claim's state, so the others go by its
capacity. A node that restarts compares that with the volume's size at the pod's start, which it has
on disk. Source: kubernetes `pkg/volume/util/operationexecutor/node_expander.go`.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgspec
import orjson

from wherry.agent.spec.views import Pod
from wherry.agent.storage.interface import VolumeRequest
from wherry.agent.storage.projection import MountError
from wherry.api.clock import Clock
from wherry.api.errors import (
    ConflictError,
    ForbiddenError,
    NotFoundError,
    UnavailableError,
    WherryError,
)
from wherry.api.kinds import PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM
from wherry.api.objects import Condition
from wherry.api.objects.storage import (
    RESIZE_PENDING,
    PersistentVolume,
    PersistentVolumeClaim,
    expansion_status,
    storage_bytes,
)
from wherry.api.times import format_time
from wherry.client.api import Api
from wherry.client.plugin import PluginError

log = logging.getLogger(__name__)
PERIOD_S: Final = 30.0
_IN_PROGRESS: Final = "NodeResizeInProgress"
_NOT_REQUIRED: Final = "volume.kubernetes.io/node-expansion-not-required"
_INFEASIBLE_CODES: Final = ("InvalidArgument", "OutOfRange", "NotFound")
Grow = Callable[[int], Awaitable[bool]]
"""Grows a file system to so many bytes; returns False if the volume is no longer mounted."""


@dataclass(slots=True)
class _TrackedVolume:
    request: VolumeRequest
    grow: Grow
    can_grow: Callable[[], bool]
    size_bytes: int
    """The least size that the file system is known to have."""
    failed: bool = False
    """The last attempt has failed for good."""


class VolumeExpander:
    """Grows the file systems of mounted volumes when their PersistentVolumeClaims are resized.

    `event` records an event about a pod: (pod, type, reason, message).
    """

    def __init__(
        self, api: Api, node: str, clock: Clock, event: Callable[[Pod, str, str, str], None]
    ) -> None:
        self._api = api
        self._node = node
        self._clock = clock
        self._event = event
        self._mounted: dict[Path, _TrackedVolume] = {}
        self._wake = asyncio.Event()

    def track_volume(
        self, request: VolumeRequest, grow: Grow, can_grow: Callable[[], bool] = lambda: True
    ) -> None:
        """Track a mounted volume for expansion, if it has a claim that the pod may write to."""
        if request.persistent is not None and not request.read_only:
            size_bytes = request.persistent.capacity_bytes
            self._mounted[request.directory] = _TrackedVolume(request, grow, can_grow, size_bytes)
            self._wake.set()

    def forget(self, directory: Path) -> None:
        """Stop tracking the volume in `directory` for expansion, before it is unmounted."""
        self._mounted.pop(directory, None)

    async def run(self) -> None:
        """Expand mounted volumes whose claims have grown, until cancelled.

        The claims are read after each mount and every 30 s; a pod's worker never waits for that.
        """
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PERIOD_S if self._mounted else None):
                    await self._wake.wait()
            self._wake.clear()
            for mounted in list(self._mounted.values()):
                request = mounted.request
                about = f'for volume "{request.directory.name}"'
                try:
                    if mounted.can_grow() and await self._expand(mounted):
                        text = f"MountVolume.NodeExpandVolume succeeded {about} {self._node}"
                        self._event(request.pod, "Normal", "FileSystemResizeSuccessful", text)
                except ConflictError:  # the resizer or another node has written the claim
                    self._wake.set()
                except UnavailableError as error:
                    log.debug("expansion: %s", error)
                except WherryError as error:
                    text = f"MountVolume.NodeExpandVolume failed {about} : {error}"
                    self._event(request.pod, "Warning", "FileSystemResizeFailed", text)

    async def _expand(self, mounted: _TrackedVolume) -> bool:
        """Grow a volume's file system if its claim calls for that; return whether it grew."""
        meta = mounted.request.pod.metadata
        name = mounted.request.volume.claim_name(meta.name)
        try:
            raw = await self._api.get(PERSISTENT_VOLUME_CLAIM, name, meta.namespace)
        except (ForbiddenError, NotFoundError):  # the pod was deleted by force, and is stopping
            return False
        claim = msgspec.json.decode(raw, type=PersistentVolumeClaim)
        state = claim.status.allocated_resource_statuses.get("storage", "")
        has_bytes = storage_bytes(claim.status.capacity)
        mounted.size_bytes = min(mounted.size_bytes, has_bytes)
        if state in ("NodeResizePending", _IN_PROGRESS) or (not state and claim.waits_for_node):
            return await self._expand_claim(mounted, claim)
        shared = "ReadWriteMany" in claim.spec.access_modes
        if (
            shared
            and has_bytes > mounted.size_bytes
            and _NOT_REQUIRED not in claim.metadata.annotations
        ):
            grown = await mounted.grow(has_bytes)
            mounted.size_bytes = has_bytes
            return grown
        return False

    async def _expand_claim(self, mounted: _TrackedVolume, claim: PersistentVolumeClaim) -> bool:
        raw = await self._api.get(PERSISTENT_VOLUME, claim.spec.volume_name)
        volume = msgspec.json.decode(raw, type=PersistentVolume)
        claim = await self._patch_claim_status(
            claim, {"allocatedResourceStatuses": {"storage": _IN_PROGRESS}}
        )
        try:
            if not await mounted.grow(volume.capacity_bytes):
                return False
        except (PluginError, MountError) as error:
            if isinstance(error, MountError) or error.final:
                # A user who asks for another size after a failure has given this one up.
                given_up = mounted.failed and claim.requested_bytes != volume.capacity_bytes
                refused = isinstance(error, PluginError) and error.code in _INFEASIBLE_CODES
                mounted.failed = True
                status = _resize_failed_status(
                    claim, error, self._clock.now(), infeasible=given_up or refused
                )
                await self._patch_claim_status(claim, status)
            raise
        mounted.size_bytes = volume.capacity_bytes
        mounted.failed = False
        await self._patch_claim_status(
            claim, expansion_status(claim) | {"capacity": volume.spec.capacity}
        )
        return True

    async def _patch_claim_status(
        self, claim: PersistentVolumeClaim, status: dict[str, Any]
    ) -> PersistentVolumeClaim:
        meta = claim.metadata
        patch = orjson.dumps(
            {"metadata": {"resourceVersion": meta.resource_version}, "status": status}
        )
        raw = await self._api.patch(
            PERSISTENT_VOLUME_CLAIM, meta.name, patch, meta.namespace, subresource="status"
        )
        return msgspec.json.decode(raw, type=PersistentVolumeClaim)


def _resize_failed_status(
    claim: PersistentVolumeClaim, error: Exception, now: float, *, infeasible: bool
) -> dict[str, Any]:
    """Return the status of a claim whose file system could not be grown."""
    known = {each.type: each for each in claim.status.conditions}
    since = known.get("NodeResizeError", Condition()).last_transition_time
    failure = Condition(
        type="NodeResizeError",
        status="True",
        message=f"failed to expand pvc with {error}",
        last_transition_time=since or format_time(now),
    )
    pending = [known[RESIZE_PENDING]] if RESIZE_PENDING in known else []
    return expansion_status(
        claim, "NodeResizeInfeasible" if infeasible else _IN_PROGRESS, *pending, failure
    )
