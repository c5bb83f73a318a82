"""Gets the files of several volumes as they were at one moment, as a power cut would leave them.

    1. Survey the volumes, and plan which directories are read in place (`plan`).
    2. Copy the others to the node's own disk, while the pods run (`local_copy`).
    3. Pass over the copy again. If no file has changed, go on at 5.
    4. Pause the pods, pass over the copy once more, and thaw them.
    5. The caller reads the copy and the directories in place, for as long as it needs.
    6. Survey those directories again. If one has changed, the caller's result is worthless.

The proof is the same with and without a pause. If a pass finds nothing changed, each file was the
same from its visit in the pass before until its visit in this one. So all were as in the copy at
the moment between the two passes. Steps 1 and 6 enclose that moment for the directories in place.
The pause only makes such a pass possible. Step 4 therefore ends with one too, which notices a
writer that is no pod of these volumes.

Only the node's disk is used during the pause, so its length does not depend on the network.
"""

import asyncio
import contextlib
import math
import tempfile
import threading
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, TypeVar

from wherry.agent.moment.freezer import FreezeError, Freezer
from wherry.agent.moment.local_copy import SETTLE_NS, LocalCopy, Pass
from wherry.agent.moment.plan import DirectorySummary, VolumePlan, plan_volume
from wherry.agent.moment.survey import REPLACED, mapped_inodes, survey
from wherry.agent.probe.pause_gate import PauseGate
from wherry.agent.spec.views import Pod
from wherry.agent.storage.directory_tree import remove_tree
from wherry.api.clock import Clock
from wherry.api.quantity import format_size
from wherry.client.interactive.volume_stream import CopyError, HeldVolume

T = TypeVar("T")
MAX_PAUSE_S: Final = 9.0
"""The guard thaws the pods after this time. The manual promises 10 s, which leaves it time to."""
QUIET_NS: Final = 600 * 10**9
"""A directory that has not changed for so long is read in place."""
MAX_COPIED_INODES: Final = 1_000_000
"""The agent remembers each file of a copy, and looks at each twice during the pause."""
_STUCK_S: Final = 60.0
"""After this time, a pause that the guard has long ended no longer holds up probes and others."""
_SHORT_PASS_S: Final = 1.0
_MAX_PASSES: Final = 4
_HOPELESS_FACTOR: Final = 3
"""A pass is slower beside running pods than in the pause, but not by so much."""
_ROOM_PERIOD_S: Final = 0.05


class NoMomentError(CopyError):
    """The volumes cannot be had at one moment; the message says why."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MomentNode:
    """What a capture needs of its node.

    Attributes:
        staging: The directory for local copies, which the agent empties when it starts.
        has_room: Tells whether so many more bytes and inodes leave its disk enough room; it blocks.
        pods: Returns the pods that may have processes.
        record_pause: Tells a pod's owner for how many seconds it was paused.
        one_pause: Held during a pause, since the end of one would thaw the pods of another.
    """

    staging: Path
    has_room: Callable[[int, int], bool]
    pods: Callable[[], Sequence[Pod]]
    freezer: Freezer
    probes: PauseGate
    record_pause: Callable[[Pod, float], None]
    clock: Clock
    one_pause: asyncio.Lock


@dataclass(frozen=True, slots=True, kw_only=True)
class MomentRequest:
    """The directories `volumes` of the PVCs `claims`, which are in `namespace`.

    With `in_parts`, the reader can put a volume together from a copy and directories in place, and
    begins again if one of those has changed. Any other reader gets a copy whenever there is room.
    """

    namespace: str
    claims: Collection[str]
    volumes: Sequence[Path]
    in_parts: bool


@contextlib.asynccontextmanager
async def capture(
    node: MomentNode, request: MomentRequest, thread: Executor
) -> AsyncIterator["Moment"]:
    """Yield the volumes at one moment, and remove their local copy afterwards.

    `thread` must run its calls in order.

    Raises:
        NoMomentError: the moment cannot be had.
    """
    moment = Moment(node, request, thread)
    try:
        await moment.take()
        yield moment
    finally:
        moment.discard()


class Moment:
    """The volumes of one request.

    Attributes:
        volumes: Where to read each of them.
        paused_s: For how long the pods were paused; 0 if they were not.
    """

    def __init__(self, node: MomentNode, request: MomentRequest, thread: Executor) -> None:
        self._node = node
        self._request = request
        self._thread = thread
        self._plans: list[VolumePlan] = []
        self._copies: list[LocalCopy] = []
        self._directory: Path | None = None
        self._is_discarded = threading.Event()
        self._deadline = math.inf
        self._room_checked_at = -math.inf
        self.volumes: list[HeldVolume] = []
        self.paused_s = 0.0

    async def take(self) -> None:
        """Perform the steps 1 to 4."""
        await self._in_thread(self._prepare, self._user_uids())
        if self._copies:
            await self._complete_copies()
        for copy in self._copies:
            # The reader mounts these. A link in their place would lead the mount anywhere.
            if moved := [path for path in copy.left_out if not copy.has_directory(path)]:
                raise NoMomentError(f"{moved[0]!r} was moved or removed during the copy")

    async def _complete_copies(self) -> None:
        await self._in_thread(self._copy_beside_pods, self._user_uids())
        took_s = math.inf
        for _ in range(_MAX_PASSES):
            began = self._node.clock.monotonic()
            if not await self._in_thread(self._copy_beside_pods, self._user_uids()):
                return
            before_s = took_s
            took_s = self._node.clock.monotonic() - began
            if took_s < _SHORT_PASS_S or took_s > 0.7 * before_s:  # another would gain little
                break
        if took_s > _HOPELESS_FACTOR * MAX_PAUSE_S:
            raise NoMomentError(
                f"a pass over the files that keep changing takes {took_s:.0f} s, and pods are "
                f"paused for at most {MAX_PAUSE_S:g} s"
            )
        await self._pause()

    async def changed_directory(self) -> str:
        """Perform step 6: name a directory in place that has changed, or return ""."""
        return await self._in_thread(self._find_changed_directory, self._user_uids())

    async def watch_room(self) -> None:
        """Raise `NoMomentError` when the local copy has to make room for the node's pods."""
        while self._copies:
            await asyncio.to_thread(self._check_room)
            await asyncio.sleep(1)

    def discard(self) -> None:
        """End the call that is under way in the thread, and then remove the local copy."""
        self._is_discarded.set()
        self._thread.submit(self._remove_copies)

    async def _in_thread(self, function: Callable[..., T], *arguments: Any) -> T:
        try:
            return await asyncio.wrap_future(self._thread.submit(function, *arguments))
        except OSError as error:
            name = f" at {error.filename!r}" if error.filename else ""
            raise NoMomentError(f"the local copy has failed{name}: {error.strerror}") from error

    def _users(self) -> list[Pod]:
        request = self._request
        return [
            pod
            for pod in self._node.pods()
            if pod.metadata.namespace == request.namespace
            and any(v.claim_name(pod.metadata.name) in request.claims for v in pod.spec.volumes)
        ]

    def _user_uids(self) -> list[str]:
        return [pod.metadata.uid for pod in self._users()]

    async def _pause(self) -> None:
        node = self._node
        async with node.one_pause:
            pods = self._users()
            with node.probes.holding([pod.metadata.uid for pod in pods]):
                try:
                    async with asyncio.timeout(_STUCK_S):
                        await self._in_thread(self._copy_in_pause, pods)
                except TimeoutError:
                    raise NoMomentError("the volumes' file system does not answer") from None
        for pod in pods:
            node.record_pause(pod, self.paused_s)

    # -- in the thread ------------------------------------------------------------------------

    def _prepare(self, uids: Collection[str]) -> None:
        """Survey the volumes, choose the plans, and create the empty copies."""
        node = self._node
        volumes = self._request.volumes
        if missing := [volume for volume in volumes if not volume.is_dir()]:
            raise NoMomentError(f"{missing[0]} is missing")
        first = self._new_pass(uids)
        found = [survey(volume, "", first.mapped, self._tick) for volume in volumes]
        if uids:
            self._plans = self._plans_that_fit(found, first.began_ns)
        else:  # no pod can change them
            self._plans = [VolumePlan({"": each}, 0, 0) for each in found]
        for number, (volume, plan) in enumerate(zip(volumes, self._plans, strict=True)):
            if not plan.needs_copy:
                self.volumes.append(HeldVolume(str(volume)))
                continue
            if self._directory is None:
                node.staging.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                node.staging.mkdir(mode=0o700, exist_ok=True)
                self._directory = Path(tempfile.mkdtemp(prefix="moment-", dir=node.staging))
            path = self._directory / str(number)
            path.mkdir(mode=0o700)
            self._copies.append(LocalCopy(volume, path, plan.in_place))
            self.volumes.append(HeldVolume(str(path), sorted(plan.in_place)))

    def _plans_that_fit(self, found: Sequence[DirectorySummary], now_ns: float) -> list[VolumePlan]:
        """Return the usual plans, or for lack of room those that copy only what changes now."""
        in_parts = self._request.in_parts
        size_bytes = inodes = 0
        for quiet_since_ns in (now_ns - QUIET_NS if in_parts else -math.inf, now_ns - SETTLE_NS):
            plans = [plan_volume(each, quiet_since_ns, in_parts=in_parts) for each in found]
            size_bytes = sum(plan.copy_bytes for plan in plans)
            inodes = sum(plan.copy_inodes for plan in plans)
            if not inodes:
                return plans
            if inodes <= MAX_COPIED_INODES and self._node.has_room(size_bytes, inodes):
                return plans
        if inodes > MAX_COPIED_INODES:
            raise NoMomentError(f"the directories that change have {inodes:,} files")
        raise NoMomentError(
            f"the disk of {self._node.staging.parent} has no room to spare for a local copy of "
            f"the directories that change ({format_size(size_bytes)})"
        )

    def _new_pass(self, uids: Collection[str]) -> Pass:
        # In this order: a file that is mapped later gets a later ctime at its first write.
        began_ns = self._node.clock.now() * 1e9
        mapped = mapped_inodes(self._node.freezer.pids(uids))
        return Pass(began_ns=began_ns, mapped=mapped, tick=self._tick)

    def _update_copies(self, this_pass: Pass) -> str:
        for copy in self._copies:
            copy.update(this_pass)
        return this_pass.changed

    def _copy_beside_pods(self, uids: Collection[str]) -> str:
        return self._update_copies(self._new_pass(uids))

    def _copy_in_pause(self, pods: Sequence[Pod]) -> None:
        freezer = self._node.freezer
        uids = [pod.metadata.uid for pod in pods]
        for pod in pods:
            if pod.status.phase == "Running" and not freezer.files([pod.metadata.uid]):
                raise NoMomentError(f"pod {pod.metadata.name} has no cgroup with a freezer")
        too_long = NoMomentError(
            f"the files that had changed could not be copied within a pause of {MAX_PAUSE_S:g} s"
        )

        def copy_until_unchanged() -> None:
            self._deadline = self._node.clock.monotonic() + MAX_PAUSE_S
            changed = ""
            mapped = mapped_inodes(freezer.pids(uids))
            for number in range(_MAX_PASSES):
                changed = self._update_copies(
                    Pass(
                        began_ns=0,
                        mapped=mapped,
                        tick=self._tick,
                        is_paused=True,
                        compares_unsettled=number == 0,
                    )
                )
                if not changed:
                    return
            raise NoMomentError(
                f"{changed!r} keeps changing while the pods are paused: another program writes it"
            )

        try:
            length_s = freezer.pause(freezer.files(uids), MAX_PAUSE_S, copy_until_unchanged)
        except FreezeError as error:
            raise NoMomentError(f"the pods cannot be paused: {error}") from error
        except _PauseOverError:
            raise too_long from None
        finally:
            self._deadline = math.inf
        if length_s is None:
            raise too_long
        self.paused_s = length_s

    def _find_changed_directory(self, uids: Collection[str]) -> str:
        mapped = mapped_inodes(self._node.freezer.pids(uids))
        for volume, plan in zip(self._request.volumes, self._plans, strict=True):
            for path, before in plan.in_place.items():
                try:
                    after = survey(volume, path, mapped, self._tick)
                    is_same = after.digest == before.digest and after.changed_ns < math.inf
                except OSError as error:
                    if error.errno not in REPLACED:
                        raise
                    is_same = False
                if not is_same:
                    return str(volume / path)
        return ""

    def _tick(self) -> None:
        now = self._node.clock.monotonic()
        if now < self._room_checked_at + _ROOM_PERIOD_S:
            return
        self._room_checked_at = now
        if self._is_discarded.is_set():
            raise NoMomentError("the copy was cancelled")
        if now > self._deadline:
            raise _PauseOverError
        if self._copies:
            self._check_room()

    def _check_room(self) -> None:
        if not self._node.has_room(0, 0):
            raise NoMomentError(
                f"the local copy was removed, because the disk of {self._node.staging.parent} "
                "has no more room to spare"
            )

    def _remove_copies(self) -> None:
        if self._directory is not None:
            remove_tree(self._directory)


class _PauseOverError(Exception):
    """The guard has thawed the pods, so the pass that is under way is of no use."""
