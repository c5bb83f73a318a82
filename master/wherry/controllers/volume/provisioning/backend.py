"""The interface between the provisioning controllers and a storage backend. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from wherry.api import Json
from wherry.api.errors import WherryError
from wherry.api.objects import ObjectMeta
from wherry.api.objects.storage import PersistentVolume, PersistentVolumeClaim, StorageClass
from wherry.control.framework import Caches, Environment, Index, Result, Source


class BackendError(WherryError):
    """A backend failed or refused; the message becomes an event, and the call is repeated."""


class WrongNodeError(BackendError):
    """The selected node cannot host the volume, so the scheduler must choose another node."""


@dataclass(frozen=True, slots=True)
class ProvisionRequest:
    """A volume to create; `node` is the one that the scheduler has selected, if any."""

    name: str
    claim: PersistentVolumeClaim
    storage_class: StorageClass
    node: ObjectMeta | None


@dataclass(frozen=True, slots=True)
class ProvisionedVolume:
    """A newly created volume: its PersistentVolume source, size, topologies and annotations."""

    source: Json
    capacity_bytes: int
    topologies: Sequence[Mapping[str, str]]
    annotations: Mapping[str, str]


class StorageBackend(Protocol):
    """A system that stores volumes. Its calls are idempotent, and raise `BackendError`."""

    @property
    def name(self) -> str:
        """The `provisioner` in the backend's StorageClasses."""
        ...

    @property
    def sources(self) -> Sequence[Source]:
        """The watches that the backend needs; their keys are volumes whose deletion may go on."""
        ...

    @property
    def indices(self) -> Sequence[Index]:
        """The cache indexes that the backend needs."""
        ...

    def handles_provisioner(self, provisioner: str, caches: Caches) -> bool:
        """Tell whether the backend creates the volumes of classes with this `provisioner`."""
        ...

    async def create(self, order: ProvisionRequest, env: Environment) -> ProvisionedVolume:
        """Create the storage for `order`, and return the data for its PersistentVolume."""
        ...

    async def delete(self, volume: PersistentVolume, env: Environment) -> Result | None:
        """Delete the volume's data; return None once it is gone, else the actions to take next."""
        ...

    async def expand(
        self, volume: PersistentVolume, size_bytes: int, env: Environment
    ) -> tuple[int, bool]:
        """Grow the volume; return its new size in bytes, and whether node expansion is needed."""
        ...
