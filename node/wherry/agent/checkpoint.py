# ruff: noqa: ARG002 - NoCheckpoint's arguments are those of the protocol
"""Checkpoint files with the last objects seen, for a start while every master is dead.

    <root>/checkpoints/pods/<uid>.json               the node's pods as they came, and why it ends them
    <root>/checkpoints/configmaps/<ns>_<name>.json   what their environment is made from
    <root>/checkpoints/services.json                 all Services, for the same
    <root>/secrets/<ns>_<name>.json                  the same for Secrets, on a tmpfs

A file is whole or absent (written aside, fsynced, renamed). Secrets never touch the disk, so
they are lost when the machine restarts; pods then wait for a master.
"""

import asyncio
import contextlib
import logging
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Protocol

import msgspec

from wherry.agent.mounts import Mounter
from wherry.agent.plan import Rejection
from wherry.agent.pod_json import decode_pod, pod_json
from wherry.agent.projection import MountError
from wherry.agent.views import ConfigMap, Pod, Secret
from wherry.api.objects import Service
from wherry.process.files import atomic_write

log = logging.getLogger(__name__)
SavedPod = tuple[Pod, Rejection | None]


class _Rejected(msgspec.Struct):
    rejection: Rejection | None = None


class Checkpoint(Protocol):
    """The last objects that the agent read from an API server."""

    async def load_pods(self) -> dict[str, SavedPod]:
        """Return the pods by uid."""
        ...

    async def save_pod(self, pod: Pod, rejection: Rejection | None = None) -> None:
        """Save a pod, if its file would change."""
        ...

    async def forget_pod(self, uid: str) -> None:
        """Delete the file of a pod that is gone from the API and from the node."""
        ...

    async def save_object(self, obj: ConfigMap | Secret) -> None:
        """Save an object that a pod refers to."""
        ...

    async def load_config_map(self, namespace: str, name: str) -> ConfigMap | None:
        """Return it as last seen."""
        ...

    async def load_secret(self, namespace: str, name: str) -> Secret | None:
        """Return it as last seen."""
        ...

    async def save_services(self, services: Sequence[Service]) -> None:
        """Save all Services."""
        ...

    async def load_services(self) -> list[Service] | None:
        """Return the Services as last seen; None if none were ever saved."""
        ...

    async def forget_object(self, obj_type: type[ConfigMap] | type[Secret], key: str) -> None:
        """Delete the file of an object `namespace/name` that is gone, or that no pod refers to."""
        ...


class NoCheckpoint:
    """Keeps nothing: the pods of hollow nodes end with their process."""

    async def load_pods(self) -> dict[str, SavedPod]:
        """Return nothing."""
        return {}

    async def save_pod(self, pod: Pod, rejection: Rejection | None = None) -> None:
        """Do nothing."""

    async def forget_pod(self, uid: str) -> None:
        """Do nothing."""

    async def save_object(self, obj: ConfigMap | Secret) -> None:
        """Do nothing."""

    async def load_config_map(self, namespace: str, name: str) -> ConfigMap | None:
        """Return nothing."""
        return None

    async def load_secret(self, namespace: str, name: str) -> Secret | None:
        """Return nothing."""
        return None

    async def save_services(self, services: Sequence[Service]) -> None:
        """Do nothing."""

    async def load_services(self) -> list[Service] | None:
        """Return nothing."""
        return None

    async def forget_object(self, obj_type: type[ConfigMap] | type[Secret], key: str) -> None:
        """Do nothing."""


class DiskCheckpoint:
    """Checkpoint files below `root`; a thread reads and writes them."""

    def __init__(self, root: Path, mounter: Mounter) -> None:
        self._pods = root / "checkpoints" / "pods"
        self._config_maps = root / "checkpoints" / "configmaps"
        self._services = root / "checkpoints" / "services.json"
        self._secrets = root / "secrets"
        for directory in (self._pods, self._config_maps):
            directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._saved: dict[str, bytes] = {}
        self._keeps_secrets = True
        try:
            mounter.tmpfs(self._secrets)
            self._secrets.chmod(0o700)
        except MountError as error:
            self._keeps_secrets = False
            log.warning("secrets are not kept over a restart of the agent: %s", error)

    async def load_pods(self) -> dict[str, SavedPod]:
        """Return the pods by uid; a file that cannot be read is left out."""
        files = await asyncio.to_thread(_read_all, self._pods)
        found: dict[str, SavedPod] = {}
        for name, raw in files.items():
            try:
                found[name] = decode_pod(raw), msgspec.json.decode(raw, type=_Rejected).rejection
            except msgspec.MsgspecError as error:
                log.warning("checkpoint of pod %s cannot be read: %s", name, error)
        return found

    async def save_pod(self, pod: Pod, rejection: Rejection | None = None) -> None:
        """Remember a pod; its status changes often and is left out of the comparison."""
        meta = pod.metadata
        if pod.static:  # it gets another chance, above all after a shutdown
            rejection = None
        compared = (pod.spec, meta.generation, meta.labels, meta.annotations, _end(pod), rejection)
        content = msgspec.json.encode(compared)
        if self._saved.get(meta.uid) == content:
            return
        data = msgspec.json.encode({**pod_json(pod), "rejection": rejection})
        try:
            await self._save(self._pods / f"{meta.uid}.json", data)
            self._saved[meta.uid] = content
        except OSError as error:  # on a full disk, pods must still be stopped and evicted
            log.warning("pod %s is not kept for a restart of the agent: %s", meta.key, error)

    async def forget_pod(self, uid: str) -> None:
        """Forget a pod."""
        self._saved.pop(uid, None)
        await asyncio.to_thread((self._pods / f"{uid}.json").unlink, missing_ok=True)

    async def save_object(self, obj: ConfigMap | Secret) -> None:
        """Remember an object."""
        if isinstance(obj, Secret) and not self._keeps_secrets:
            return
        await self._save(self._path(type(obj), obj.metadata.key), msgspec.json.encode(obj))

    async def load_config_map(self, namespace: str, name: str) -> ConfigMap | None:
        """Return it as last seen."""
        raw = await asyncio.to_thread(_read, self._path(ConfigMap, f"{namespace}/{name}"))
        return None if raw is None else msgspec.json.decode(raw, type=ConfigMap)

    async def load_secret(self, namespace: str, name: str) -> Secret | None:
        """Return it as last seen."""
        raw = await asyncio.to_thread(_read, self._path(Secret, f"{namespace}/{name}"))
        return None if raw is None else msgspec.json.decode(raw, type=Secret)

    async def save_services(self, services: Sequence[Service]) -> None:
        """Save all Services, if the file would change."""
        ordered = sorted(services, key=lambda service: service.metadata.key)
        data = msgspec.json.encode(ordered)
        if self._saved.get("services") != data:
            await self._save(self._services, data)
            self._saved["services"] = data

    async def load_services(self) -> list[Service] | None:
        """Return them as last seen; a file that cannot be read counts as none."""
        raw = await asyncio.to_thread(_read, self._services)
        try:
            return None if raw is None else msgspec.json.decode(raw, type=list[Service])
        except msgspec.MsgspecError as error:
            log.warning("checkpoint of Services cannot be read: %s", error)
            return None

    async def forget_object(self, obj_type: type[ConfigMap] | type[Secret], key: str) -> None:
        """Forget an object."""
        await asyncio.to_thread(self._path(obj_type, key).unlink, missing_ok=True)

    def _path(self, obj_type: type[ConfigMap] | type[Secret], key: str) -> Path:
        directory = self._secrets if obj_type is Secret else self._config_maps
        return directory / f"{key.replace('/', '_')}.json"

    @staticmethod
    async def _save(path: Path, data: bytes) -> None:
        await asyncio.to_thread(atomic_write, path, data, mode=0o600)


def _end(pod: Pod) -> tuple[str | None, int | None, str]:
    """Return deletion and final phase, which must be in the checkpoint at the next start."""
    meta = pod.metadata
    finished = pod.status.phase if pod.status.phase in ("Succeeded", "Failed") else ""
    return meta.deletion_timestamp, meta.deletion_grace_period_seconds, finished


def _read(path: Path) -> bytes | None:
    with contextlib.suppress(FileNotFoundError):
        return path.read_bytes()
    return None


def _read_all(directory: Path) -> Mapping[str, bytes]:
    return {p.stem: p.read_bytes() for p in sorted(directory.glob("*.json"))}
