"""Pulls images: pull policies, back-off, and the kubelet's messages."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final
from weakref import WeakValueDictionary

from wherry.agent.images.peer_fetch import FetchError, PeerImages
from wherry.agent.images.pull_records import PullRecords
from wherry.agent.runtime.interface import Image, ImageAuth, Runtime, RuntimeRefusedError
from wherry.agent.spec.views import Container
from wherry.api.clock import Clock
from wherry.api.errors import WherryError
from wherry.api.objects.images import IMAGE_REFERENCE
from wherry.client.backoff import exponential_s

FIRST_BACKOFF_S: Final = 10.0
MAX_BACKOFF_S: Final = 300.0
PARALLEL_PULLS: Final = 3


NodeLogins = Callable[[str], Awaitable[Sequence[ImageAuth]]]
"""Returns the logins for an image that are tried after those of the pod."""
Report = Callable[[str, str, str], None]
"""(type, reason, message) of an event about the container."""


class ImageError(WherryError):
    """`image`, of a container or of its volume, is not on the node.

    `reason` is that of the container's waiting state.
    """

    def __init__(self, image: str, reason: str, message: str) -> None:
        super().__init__(message)
        self.image = image
        self.reason = reason


def pull_policy(container: Container) -> str:
    """Return the container's `imagePullPolicy`, defaulted by the tag as the API server does."""
    if container.image_pull_policy:
        return container.image_pull_policy
    name = container.image.rpartition("/")[2]
    return (
        "Always" if "@" not in name and name.partition(":")[2] in ("", "latest") else "IfNotPresent"
    )


@dataclass(slots=True)
class _Backoff:
    failures: int
    until: float


class ImagePuller:
    """Pulls images for all pods of a node, a few at a time."""

    def __init__(
        self,
        runtime: Runtime,
        clock: Clock,
        logins: NodeLogins | None = None,
        records: PullRecords | None = None,
        peers: PeerImages | None = None,
    ) -> None:
        self._peers = peers
        self._fetching: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._has_pause_image = False
        self._records = records or PullRecords()
        self._logins = logins
        self._runtime = runtime
        self._clock = clock
        self._slots = asyncio.Semaphore(PARALLEL_PULLS)
        self._backoffs: dict[tuple[str, str], _Backoff] = {}

    async def ensure(
        self, uid: str, container: Container, auths: Sequence[ImageAuth], report: Report
    ) -> Image:
        """Return the container's image, pulling it first if `imagePullPolicy` requires that.

        A private image for which `auths` have no grant counts as missing (see `pull_records`).
        A missing image of `wherry image load` comes from another node, so that the pod runs what it
        would run there. The registry is asked only if that fails.

        Raises:
            ImageError: the image is missing and cannot be pulled now.
        """
        name = container.image
        if not IMAGE_REFERENCE.fullmatch(name):
            message = (
                f'Failed to apply default image tag "{name}": couldn\'t parse image name '
                f'"{name}": invalid reference format{_lowercase_hint(name)}'
            )
            report("Warning", "InspectFailed", message)
            report("Warning", "Failed", "Error: InvalidImageName")
            raise ImageError(name, "InvalidImageName", message)
        policy = pull_policy(container)
        found = await self._runtime.image(name)
        if found is not None and policy != "Always" and self._records.allows(name, found, auths):
            report("Normal", "Pulled", f'Container image "{name}" already present on machine')
            return found
        note = ""
        if found is None and policy != "Always":
            try:
                if fetched := await self._fetch_loaded_image(name, report):
                    self._backoffs.pop((uid, name), None)
                    return fetched
            except FetchError as error:
                note = _fetch_failure_note(error)
        if policy == "Never":
            message = f'Container image "{name}" is not present with pull policy of Never{note}'
            report("Warning", "ErrImageNeverPull", message)
            report("Warning", "Failed", "Error: ErrImageNeverPull")
            raise ImageError(name, "ErrImageNeverPull", message)
        return await self._pull(uid, name, auths, report, note)

    async def ensure_pause_image(self, report: Report) -> None:
        """Fetch the pause image if it is missing and was loaded; else the runtime pulls it."""
        if self._peers is None or self._has_pause_image:
            return
        if not (name := await self._runtime.pause_image()):
            return  # the runtime may know the name after this attempt
        if await self._runtime.image(name) is not None:
            self._has_pause_image = True  # the garbage collection never removes it
            return
        try:
            await self._fetch_loaded_image(name, report)
        except FetchError as error:
            report("Warning", "Failed", f'Image "{name}" is missing{_fetch_failure_note(error)}')

    async def _fetch_loaded_image(self, name: str, report: Report) -> Image | None:
        """Fetch the image from another node; return None if it was never loaded."""
        if self._peers is None or (record := await self._peers.find_record(name)) is None:
            return None
        async with self._fetching.setdefault(record.name, asyncio.Lock()):
            if (found := await self._runtime.image(name)) is not None:  # another pod was faster
                return found if self._records.allows(name, found, ()) else None
            report("Normal", "Pulling", f'Fetching loaded image "{name}" from another node')
            async with self._slots:
                fetched = await self._peers.fetch(record)
        report("Normal", "Pulled", f'Fetched loaded image "{name}" from node {fetched.source}')
        return fetched.image

    async def _pull(
        self, uid: str, name: str, auths: Sequence[ImageAuth], report: Report, note: str
    ) -> Image:
        report("Normal", "Pulling", f'Pulling image "{name}"')
        asked = self._clock.monotonic()
        async with self._slots:
            began = self._clock.monotonic()
            try:
                image = await self._pull_and_record(name, auths)
            except RuntimeRefusedError as error:
                self._record_pull_failure(uid, name)
                report("Warning", "Failed", f'Failed to pull image "{name}": {error}{note}')
                report("Warning", "Failed", "Error: ErrImagePull")
                raise ImageError(name, "ErrImagePull", f"{error}{note}") from error
        if image is None:
            self._record_pull_failure(uid, name)
            raise ImageError(name, "ErrImagePull", f'image "{name}" vanished after it was pulled')
        self._backoffs.pop((uid, name), None)
        now = self._clock.monotonic()
        report(
            "Normal",
            "Pulled",
            f'Successfully pulled image "{name}" in {_go_duration(now - began)} '
            f"({_go_duration(now - asked)} including waiting). Image size: "
            f"{image.size_bytes} bytes.",
        )
        return image

    async def _pull_and_record(self, name: str, auths: Sequence[ImageAuth]) -> Image | None:
        with ExitStack() as stack:
            if self._records.concerns(name, auths):
                present = await self._runtime.list_images()
                stack.enter_context(self._records.guard_during_pull(name, present))
            image_id, login = await self._pull_with(name, auths)
            # By its id first: another pod's pull may have moved the tag to a private image.
            image = await self._runtime.image(image_id) or await self._runtime.image(name)
            if image is not None:
                self._records.record_pull(name, image, login)
            return image

    async def _pull_with(
        self, name: str, auths: Sequence[ImageAuth]
    ) -> tuple[str, ImageAuth | None]:
        """Pull an image with `auths`, then with the node's credentials.

        Return its id and the login that worked. If all logins fail, the last error is raised.
        """
        if self._logins is not None:
            auths = [*auths, *await self._logins(name)]
        for auth in auths[:-1]:
            try:
                return await self._runtime.pull_image(name, auth), auth
            except RuntimeRefusedError:
                continue
        last = auths[-1] if auths else None
        return await self._runtime.pull_image(name, last), last

    def _record_pull_failure(self, uid: str, name: str) -> None:
        old = self._backoffs.get((uid, name))
        earlier = 0 if old is None else old.failures
        delay_s = exponential_s(earlier, first_s=FIRST_BACKOFF_S, most_s=MAX_BACKOFF_S)
        self._backoffs[uid, name] = _Backoff(earlier + 1, self._clock.now() + delay_s)

    def retry_at(self, uid: str, name: str) -> float:
        """Return the Unix time at which pod `uid` may retry its failed pull of image `name`."""
        known = self._backoffs.get((uid, name))
        return known.until if known is not None else self._clock.now() + FIRST_BACKOFF_S

    def forget_backoffs(self, uid: str) -> None:
        """Drop the image pull back-offs of pod `uid`."""
        for key in [k for k in self._backoffs if k[0] == uid]:
            del self._backoffs[key]


def _fetch_failure_note(error: FetchError) -> str:
    return f". The image of 'wherry image load' cannot be fetched ({error}), so load it again"


def _lowercase_hint(name: str) -> str:
    """Return the "must be lowercase" suffix for the error about an invalid image name.

    Return "" if the name would be invalid in lower case too.
    """
    if not IMAGE_REFERENCE.fullmatch(name.lower()):
        return ""
    host, slash, path = name.partition("/")
    if not slash:
        path = f"library/{name}"
    elif host != "localhost" and "." not in host and ":" not in host:
        path = name
    return f": repository name ({path.partition(':')[0]}) must be lowercase"


def _go_duration(seconds: float) -> str:
    return f"{seconds * 1000:.0f}ms" if seconds < 1 else f"{seconds:.3f}s"
