"""The files that a node keeps of deleted local-path volumes, and how they are restored. Pure.

An agent moves a deleted volume's directory aside, and erases it later. No object records that, so
a client asks the node through the API server, which decides whose files they are. The list also has
the directories that no volume uses, such as those that a move has left:

    POST /api/v1/namespaces/NAMESPACE/pods/-/exec?kept=ACTION&node=NODE

    nodes                                the names of the nodes that can keep volumes
    list                                 the namespace `-` stands for all
    reserve  &id &pvc [&otherNamespace]  checks the rights, and delays the expiry for a restore
    check    &pvc                        fails unless the PVC's volume can take kept files now
    restore  &id &pvc [&otherNamespace]  steps 3 to 5 below
    erase    &id

A restore of one or more PVCs:

    1. The client holds all of them (`claim_hold`), and stops their pods.
    2. It sets `RESTORING` on each. That keeps pods off as a hold does, but does not expire.
    3. The volume's agent moves the present files aside, as displaced.
    4. If the kept files are on another node, the API server points the volume there.
    5. That node's agent renames the kept files to the volume's path.
    6. When all have their files, one patch of each PVC replaces `RESTORING` by `RESTORED_FROM`.

So files are always either listed as kept, or at the path of a PersistentVolume.

See docs/adr/0176-deleted-volumes-are-kept.md.
"""

from typing import Final, Literal

import msgspec

from wherry.api.objects.storage import PersistentVolume

KEEP: Final = "local-path.wherry.io/keep-deleted"
"""On a PVC, StorageClass or PersistentVolume: "false" erases the files with the volume."""
ORIGIN: Final = "local-path.wherry.io/origin"
"""On a volume: its `Origin`."""
SUPPORTED: Final = "local-path.wherry.io/kept-volumes"
"""On a Node: "true" if its agent answers requests about kept volumes."""
DISPLACED: Final = "volume.wherry.io/displaced"
"""On a Released volume: when `wherry undo` gave its PVC another one."""
RESTORING: Final = "volume.wherry.io/restoring"
"""On a PVC: the id of the kept volume that it is getting."""
RESTORED_FROM: Final = "volume.wherry.io/restored-from"
"""On a PVC: the uid of the PVC whose kept files it has got."""
FORMER_CLAIMS: Final = "volume.wherry.io/former-claims"
"""Beside `RESTORED_FROM`: the uids of the PVCs that had those files earlier, with commas."""
BOUND_BY_TASK: Final = "volume.wherry.io/bound-by-restore"
"""On a PVC: the restore of a backup that found it without a volume, or made it."""
AT_RISK: Final = "KeptVolumesAtRisk"
"""A condition of a Node: its disk lacks the room to keep deleted volumes for their whole time."""
ALL_NAMESPACES: Final = "-"

Exemption = Literal["", "PVC", "StorageClass", "ephemeral"]


class KeptVolume(msgspec.Struct, frozen=True, kw_only=True):
    """The files of a deleted volume, those that a restore has displaced, or an old directory.

    Attributes:
        namespace_uid: "" if it is unknown; then only an administrator gets the files.
        deleted_at: Unix time on the node.
        expires_at: None for displaced files and old directories, which only their owner erases.
        size_bytes: None until the agent has measured it.
        reserved_until: A restore has begun, so it does not expire before this time.
        restored_into: `NAMESPACE/NAME/UID` of the PVC that has the files now. The entry is listed
            for as long as that PVC has `RESTORING`.
        uptime_s: The agent's count of its running time at the deletion.
        former_owners: The `owner_key` of each earlier volume that had these files.
        directory: The path of an old directory.
        in_place: The files are still at that path.
    """

    id: str
    node: str
    namespace: str
    namespace_uid: str
    claim: str
    claim_uid: str
    volume: str
    deleted_at: float
    expires_at: float | None
    storage_class: str = ""
    capacity: str = ""
    access_modes: tuple[str, ...] = ()
    size_bytes: int | None = None
    inodes: int = 0
    reserved_until: float = 0.0
    restored_into: str = ""
    uptime_s: float = 0.0
    former_owners: tuple[str, ...] = ()
    directory: str = ""
    in_place: bool = False

    @property
    def owners(self) -> tuple[str, ...]:
        """The `owner_key` of each volume that has had these files, the earliest first."""
        return (*self.former_owners, f"{self.volume}/{self.claim_uid}")

    def has_belonged_to(self, claim_uid: str) -> bool:
        """Tell whether that PVC has had these files, also before an undo gave them to another."""
        return any(key.endswith(f"/{claim_uid}") for key in self.owners)

    @property
    def may_return(self) -> bool:
        """Whether these may be the last files of their owners, which nothing has replaced."""
        return not self.restored_into and (bool(self.directory) or not self.displaced)

    @property
    def displaced(self) -> bool:
        """Whether these files stay until their owner erases them."""
        return self.expires_at is None


class KeptReply(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The reply to each action.

    Attributes:
        volumes: Those that are listed, or the one that a restore has displaced.
        old_directory: Present files that a restore could not move aside, and has left in place.
        erasing: The agent is still removing the files.
    """

    nodes: list[str] = []
    volumes: list[KeptVolume] = []
    old_directory: str = ""
    erasing: bool = False


class Origin(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """What an agent must know of a volume's PVC and namespace after both are deleted."""

    claim_uid: str = ""
    namespace_uid: str = ""
    exempt: Exemption = ""


def origin_of(volume: PersistentVolume) -> Origin:
    """Parse a volume's `ORIGIN`; the result is empty unless it describes the `claimRef`'s PVC."""
    try:
        origin = msgspec.json.decode(volume.metadata.annotations.get(ORIGIN, ""), type=Origin)
    except msgspec.MsgspecError:
        return Origin()
    ref = volume.spec.claim_ref
    return origin if ref is not None and ref.uid == origin.claim_uid else Origin()


def owner_key(volume: PersistentVolume) -> str:
    """Return `VOLUME/CLAIM-UID`. The name alone could be given to another tenant's volume."""
    ref = volume.spec.claim_ref
    return f"{volume.metadata.name}/{ref.uid if ref is not None else ''}"


def is_exempt(volume: PersistentVolume) -> bool:
    """Tell whether a deleted volume's files are erased at once."""
    return bool(origin_of(volume).exempt) or volume.metadata.annotations.get(KEEP) == "false"
