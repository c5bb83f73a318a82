# ruff: noqa: ARG002 - HollowPodHost's arguments are those of the protocol
"""A pod's volumes, environment, cgroup and log files on its node.

`PodHost` is the interface that the worker uses. `LinuxPodHost` works on real files; `HollowPodHost`
does nothing, because hollow containers read no files.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Protocol

from wherry.agent.images.docker_config import credentials_from_secret
from wherry.agent.logs.archive import LogArchive
from wherry.agent.pod.configmap_secret_cache import ReferenceCache
from wherry.agent.pod.runtime_config import (
    MESSAGE_POLICY,
    NodePodSettings,
    host_network_hosts_file,
    hosts_file,
)
from wherry.agent.resources.cgroups.hierarchy import NodeCgroups
from wherry.agent.runtime.config import Mount, PodRef, pod_ref
from wherry.agent.runtime.interface import ContainerRecord, ImageAuth, RuntimePod
from wherry.agent.runtime.log_files import LogFiles
from wherry.agent.runtime.logs import LogOptions, filter_log, read_log, tail_of_log
from wherry.agent.spec.environment import (
    ContainerConfigError,
    NodeFacts,
    ReferencedObjects,
    environment,
)
from wherry.agent.spec.views import Container, Pod
from wherry.agent.spec.volume_views import TokenProjection, Volume
from wherry.agent.storage.certificates import CertificatePendingError, PodCertificates
from wherry.agent.storage.pod_volume_directories import Volumes
from wherry.agent.storage.projection import (
    MountError,
    ProjectionSources,
    VolumeFile,
    check_size,
    render_volume,
    wanted_objects,
    wanted_tokens,
)
from wherry.agent.storage.tokens import TokenSource
from wherry.api.errors import StatusError, UnavailableError
from wherry.api.objects import Service
from wherry.api.times import format_micro_time

log = logging.getLogger(__name__)
MAX_MESSAGE: Final = 4096
HOLLOW_POLL_S: Final = 1.0
MAX_LOG_LINES: Final = 80
MAX_LOG_MESSAGE: Final = 2048


@dataclass(frozen=True, slots=True)
class ContainerInputs:
    """Environment and mounts of one container."""

    env: dict[str, str]
    mounts: tuple[Mount, ...]


class PodHost(Protocol):
    """The files and the cgroup of a pod on its node. All calls are idempotent."""

    async def prepare(self, pod: Pod, pod_ips: tuple[str, ...]) -> None:
        """Make, or bring up to date, the pod's volumes.

        Raises:
            MountError: a volume cannot be made now.
        """
        ...

    async def prepare_container(
        self, pod: Pod, container: Container, attempt: int, pod_ips: tuple[str, ...]
    ) -> ContainerInputs:
        """Return the environment variables and mounts for one run (`attempt`) of a container.

        Raises:
            ContainerConfigError: a ConfigMap, Secret or key that the container needs is missing.
            MountError: a mount is not possible.
        """
        ...

    async def image_auths(self, pod: Pod, image: str) -> tuple[list[ImageAuth], list[str]]:
        """Return the pod's credentials for `image`, and the names of missing pull Secrets."""
        ...

    async def termination_message(self, pod: Pod, record: ContainerRecord) -> str:
        """Return the container's termination message."""
        ...

    async def apply_cgroup_limits(self, pod: Pod, before: Pod) -> str:
        """Create or update the pod's cgroup; return why one of its limits is not set, or "".

        `before` is the pod with its resources before a resize; the larger limits of the two apply.
        """
        ...

    async def working_set_bytes(self, pod: Pod) -> int:
        """Return the memory that the pod's cgroup uses, which includes its files in memory."""
        ...

    async def remove_cgroup(self, ref: PodRef) -> None:
        """Remove the cgroup of a pod that has ended."""
        ...

    def link_logs(self, runtime: RuntimePod) -> None:
        """Create the symlinks in /var/log/containers through which log collectors find logs."""
        ...

    async def remove_log(self, pod: PodRef, container: str, attempt: int) -> None:
        """Delete the log files of one run (`attempt`) of a container."""
        ...

    def read_log(
        self,
        pod: PodRef,
        record: ContainerRecord,
        options: LogOptions,
        running: Callable[[], Awaitable[bool]],
    ) -> AsyncGenerator[bytes, None]:
        """Yield a container's log; with `follow`, until `running` returns False."""
        ...

    async def cleanup(self, ref: PodRef) -> None:
        """Remove the pod's files; its containers and its cgroup are gone."""
        ...


class HollowPodHost:
    """The `PodHost` of a hollow node, which has no files or cgroups."""

    async def prepare(self, pod: Pod, pod_ips: tuple[str, ...]) -> None:
        """Do nothing: hollow pods have no volumes to set up."""

    async def prepare_container(
        self, pod: Pod, container: Container, attempt: int, pod_ips: tuple[str, ...]
    ) -> ContainerInputs:
        """Return an empty environment and no mounts."""
        return ContainerInputs({}, ())

    async def image_auths(self, pod: Pod, image: str) -> tuple[list[ImageAuth], list[str]]:
        """Return no registry credentials and no missing pull Secrets."""
        return [], []

    async def termination_message(self, pod: Pod, record: ContainerRecord) -> str:
        """Return "": hollow containers write no termination message."""
        return ""

    async def apply_cgroup_limits(self, pod: Pod, before: Pod) -> str:
        """Do nothing: hollow pods have no cgroup."""
        return ""

    async def working_set_bytes(self, pod: Pod) -> int:
        """Return 0: hollow pods have no cgroup."""
        return 0

    async def remove_cgroup(self, ref: PodRef) -> None:
        """Do nothing: hollow pods have no cgroup."""

    def link_logs(self, runtime: RuntimePod) -> None:
        """Do nothing: hollow containers have no log files to link."""

    async def remove_log(self, pod: PodRef, container: str, attempt: int) -> None:
        """Do nothing: hollow containers have no log files to delete."""

    async def read_log(
        self,
        pod: PodRef,
        record: ContainerRecord,
        options: LogOptions,
        running: Callable[[], Awaitable[bool]],
    ) -> AsyncGenerator[bytes, None]:
        """Yield a hollow container's made-up log, dated at its start, filtered by `options`."""
        prefix = f"{format_micro_time(record.started_at)} stdout F ".encode()
        lines = self.log_text(pod, record).encode().splitlines()
        wanted, full = filter_log([prefix + line + b"\n" for line in lines], options)
        if wanted:
            yield wanted
        while options.follow and not full and await running():  # noqa: ASYNC110 - no task could set an event
            await asyncio.sleep(HOLLOW_POLL_S)

    def log_text(self, pod: PodRef, record: ContainerRecord) -> str:
        """Return the made-up log of a hollow container: one line that names it and its pod."""
        return f"hollow container {record.name} of pod {pod.namespace}/{pod.name}"

    async def cleanup(self, ref: PodRef) -> None:
        """Do nothing: hollow pods leave no files behind."""


@dataclass(frozen=True, slots=True)
class _VolumeSources:
    """The objects that a pod's volumes are made from; `missing` names one that could not be read.

    `required` is False if only ServiceAccount tokens are missing while every master is dead:
    tokens are in no checkpoint, and most pods never use theirs. A later refresh adds them.
    """

    sources: ProjectionSources
    missing: str
    required: bool


class LinuxPodHost:
    """The `PodHost` of a real node, which manages pods' volumes, cgroups and log files.

    Args:
        volumes: The pods' directories.
        cgroups: The cgroups of the node's pods.
        references: ConfigMaps and Secrets.
        services: All Services.
        tokens: ServiceAccount tokens.
        settings: The node's settings for every pod.
        node: The node's facts for the downward API.
        alone: Tells whether the agent has waited too long for its first answer from a master.
        archive: Keeps the logs of removed containers.
        certificates: The pods' certificates and trust bundles.
    """

    def __init__(
        self,
        volumes: Volumes,
        cgroups: NodeCgroups,
        references: ReferenceCache,
        services: Callable[[], Awaitable[Sequence[Service]]],
        tokens: TokenSource,
        settings: NodePodSettings,
        node: NodeFacts,
        alone: Callable[[], bool],
        archive: LogArchive | None = None,
        certificates: PodCertificates | None = None,
    ) -> None:
        self._volumes = volumes
        self._cgroups = cgroups
        self._archive = archive
        log_root = Path(settings.log_root)
        self._logs = LogFiles(log_root, archive.archive_file) if archive else LogFiles(log_root)
        self._archiving = asyncio.Lock()  # pods that end together must not take every thread
        self._references = references
        self._services = services
        self._tokens = tokens
        self._certificates = certificates
        self._settings = settings
        self._node = node
        self._alone = alone
        self._before_sandbox: dict[str, dict[str, list[VolumeFile] | None]] = {}

    async def prepare(self, pod: Pod, pod_ips: tuple[str, ...]) -> None:
        """Set up or refresh the pod's volumes, log directories and /etc/hosts."""
        gathered = await self._gather_volume_sources(pod, pod_ips)
        check_size(pod, gathered.sources)
        # The call after the sandbox was made rewrites only volumes that have changed since.
        fresh = self._before_sandbox.pop(pod.metadata.uid, {})
        written = {}
        failures = []  # a volume that fails must not keep the token in another from being renewed
        for volume in pod.spec.used_volumes:
            # While no master answers, the volume keeps its earlier files.
            keep = gathered.missing != "" and self._volumes.has_projected_files(pod, volume)
            try:
                files = None if keep else await self._volume_files(volume, pod, gathered)
                if files is None or files != fresh.get(volume.name):
                    await self._volumes.set_up(pod, volume, files)
                written[volume.name] = files
            except (MountError, ContainerConfigError) as error:
                failures.append(f'MountVolume.SetUp failed for volume "{volume.name}" : {error}')
        if failures:
            raise MountError(failures[0])
        if not pod_ips:
            self._before_sandbox[pod.metadata.uid] = written
        await asyncio.to_thread(self._prepare_files, pod, pod_ips)

    async def _volume_files(
        self, volume: Volume, pod: Pod, gathered: _VolumeSources
    ) -> list[VolumeFile] | None:
        """Return the files to write into a volume; None if there are none to write.

        A volume that an earlier agent wrote keeps its files while its new certificates are pending.
        """
        try:
            found = (
                await self._certificates.projection_contents(pod, volume)
                if self._certificates
                else {}
            )
        except CertificatePendingError:
            if self._volumes.has_projected_files(pod, volume):
                return None
            raise
        sources = replace(gathered.sources, certificates=found)
        return _render_volume_files(volume, pod, replace(gathered, sources=sources))

    def _prepare_files(self, pod: Pod, pod_ips: tuple[str, ...]) -> None:
        logs = self._logs.directory(pod_ref(pod))
        spec = pod.spec
        for container in (*spec.init_containers, *spec.containers, *spec.ephemeral_containers):
            (logs / container.name).mkdir(parents=True, exist_ok=True)
        if self._archive is not None:
            self._archive.write_pod_metadata([pod])
        if pod.spec.host_network:
            of_node = Path("/etc/hosts").read_text(errors="replace")
            self._volumes.write_hosts(pod.metadata.uid, host_network_hosts_file(pod, of_node))
        elif pod_ips:
            text = hosts_file(pod, pod_ips, self._settings)
            self._volumes.write_hosts(pod.metadata.uid, text)

    async def _gather_volume_sources(self, pod: Pod, pod_ips: tuple[str, ...]) -> _VolumeSources:
        """Return the objects and tokens that the pod's volumes are made from."""
        references = ReferencedObjects({}, {})
        tokens = dict[TokenProjection, str]()
        missing = ""
        required = True
        try:
            references = await self._get_references(pod)
            for wanted in wanted_tokens(pod):
                required = False
                tokens[wanted] = await self._tokens.token(pod, wanted)
        except UnavailableError as error:
            missing = str(error)
            required = required or not self._alone()
        except StatusError as error:
            missing = str(error)
            required = True
        return _VolumeSources(
            ProjectionSources(references, self._node, pod_ips, tokens), missing, required
        )

    async def _get_references(self, pod: Pod) -> ReferencedObjects:
        meta = pod.metadata
        return await self._references.references(meta.uid, meta.namespace, wanted_objects(pod))

    async def prepare_container(
        self, pod: Pod, container: Container, attempt: int, pod_ips: tuple[str, ...]
    ) -> ContainerInputs:
        """Return the environment variables and mounts for one run (`attempt`) of a container."""
        references = await self._get_references(pod)
        try:
            references = replace(references, services=await self._services())
        except UnavailableError:
            if not pod.is_static:  # a static pod must start on a node that has never seen a master
                raise
        if any(v.value_from and v.value_from.file_key_ref for v in container.env):
            references = replace(references, files=await self._env_files(pod, container))
        env = environment(pod, container, references, self._node, pod_ips)
        mounts = await self._volumes.mounts(pod, container, attempt, env)
        return ContainerInputs(env, mounts)

    async def _env_files(
        self, pod: Pod, container: Container
    ) -> dict[tuple[str, str], dict[str, str]]:
        refs = [v.value_from.file_key_ref for v in container.env if v.value_from is not None]
        return {
            (volume.name, path): await self._volumes.env_file(pod, volume.name, path)
            for volume in pod.spec.volumes
            for path in {ref.path for ref in refs if ref and ref.volume_name == volume.name}
        }

    async def image_auths(self, pod: Pod, image: str) -> tuple[list[ImageAuth], list[str]]:
        """Return the pod's credentials for `image`, and the names of missing pull Secrets."""
        if not pod.spec.image_pull_secrets:
            return [], []
        secrets = (await self._get_references(pod)).secrets
        names = [ref.name for ref in pod.spec.image_pull_secrets if ref.name]
        auths = [
            replace(auth, secret_uid=secrets[n].metadata.uid)
            for n in names
            if n in secrets
            for auth in credentials_from_secret(secrets[n].data, image)
        ]
        return auths, [name for name in names if name not in secrets]

    async def termination_message(self, pod: Pod, record: ContainerRecord) -> str:
        """Return the content of the container's termination message file.

        If it is empty and the container failed, FallbackToLogsOnError gives the end of the log.
        """
        path = self._volumes.termination_message_path(pod.metadata.uid, record.name, record.attempt)
        text = await asyncio.to_thread(_read_tail, path, MAX_MESSAGE)
        fallback = record.annotations.get(MESSAGE_POLICY) == "FallbackToLogsOnError"
        if not text and fallback and record.exit_code != 0:
            file = self._logs.path(pod_ref(pod), record.name, record.attempt)
            text = await asyncio.to_thread(tail_of_log, file, MAX_LOG_LINES, MAX_LOG_MESSAGE)
        return text

    async def apply_cgroup_limits(self, pod: Pod, before: Pod) -> str:
        """Make or update the pod's cgroup."""
        return await self._cgroups.ensure(pod, before)

    async def working_set_bytes(self, pod: Pod) -> int:
        """Return the memory that the pod's cgroup uses."""
        return await self._cgroups.working_set_bytes(pod)

    async def remove_cgroup(self, ref: PodRef) -> None:
        """Remove the pod's cgroup, which with systemd's driver is a unit."""
        await self._cgroups.remove(ref.uid)

    def link_logs(self, runtime: RuntimePod) -> None:
        """Make the links in /var/log/containers."""
        self._logs.create_symlinks(runtime)

    async def remove_log(self, pod: PodRef, container: str, attempt: int) -> None:
        """Archive and delete the logs of a container's run, and delete its termination message."""
        async with self._archiving:
            await asyncio.to_thread(self._logs.remove, pod, container, attempt)
        message = self._volumes.termination_message_path(pod.uid, container, attempt)
        await asyncio.to_thread(message.unlink, missing_ok=True)

    def read_log(
        self,
        pod: PodRef,
        record: ContainerRecord,
        options: LogOptions,
        running: Callable[[], Awaitable[bool]],
    ) -> AsyncGenerator[bytes, None]:
        """Yield the log of one run of a container, its rotated files included."""
        return read_log(self._logs.path(pod, record.name, record.attempt), options, running)

    async def cleanup(self, ref: PodRef) -> None:
        """Remove the pod's volumes and logs, and drop its watches and tokens."""
        await self._references.release(ref.uid)
        self._tokens.forget(ref.uid)
        self._before_sandbox.pop(ref.uid, None)
        async with self._archiving:
            await asyncio.to_thread(self._logs.remove_pod, ref.uid)
        await self._volumes.remove(ref.uid)  # last: an orphan is found by its directory


def _render_volume_files(
    volume: Volume, pod: Pod, gathered: _VolumeSources
) -> list[VolumeFile] | None:
    from_api = any(s is not None for s in (volume.config_map, volume.secret, volume.projected))
    if from_api and gathered.missing and gathered.required:
        raise MountError(gathered.missing)
    return render_volume(volume, pod, gathered.sources)


def _read_tail(path: Path, limit: int) -> str:
    try:
        with path.open("rb") as file:
            file.seek(0, 2)
            file.seek(max(0, file.tell() - limit))
            return file.read().decode(errors="replace")
    except OSError:
        return ""
