"""The inputs of a plan: a cluster as it is now, or as a command would leave it. Pure."""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

import orjson

from wherry.api import Json
from wherry.api.objects import fence, own_addresses
from wherry.api.volumes import backup
from wherry.kinds.catalogue import BUILT_IN
from wherry.machine.install.facts import InstalledRelease
from wherry.machine.join.token_files import STANDING
from wherry.machine.settings.flag_merging import Values
from wherry.machine.shared.settings import EncryptionRule
from wherry.pki import node_record
from wherry.pki.node_record import NodeRecord

NAMESPACES: Final = "/registry/namespaces/"
ACCOUNTS: Final = "/registry/serviceaccounts/"
SECRETS: Final = "/registry/secrets/"
BINDINGS: Final = "/registry/rolebindings/"
CLAIMS: Final = "/registry/persistentvolumeclaims/"
VOLUMES: Final = "/registry/persistentvolumes/"
USERS: Final = f"{ACCOUNTS}{fence.USERS}/"
USER_TOKENS: Final = f"{SECRETS}{fence.USERS}/"
JOIN_TOKENS: Final = f"{SECRETS}kube-system/bootstrap-token-"
NODES: Final = "/registry/minions/"
NODE_RECORDS: Final = f"/registry/configmaps/{node_record.NAMESPACE}/{node_record.PREFIX}"
RECOVERY_SECRET: Final = f"{SECRETS}{backup.NAMESPACE}/{backup.MASTERS_SECRET}"
ADDRESS_RECORD: Final = f"/registry/configmaps/{own_addresses.RECORD_KEY}"
TRANSIENT: Final = (
    *(b"/registry/events/", b"/registry/leases/", b"/registry/masterleases/"),
    *(b"/registry/endpointslices/", b"/registry/services/endpoints/", b"/registry/ipaddresses/"),
    *(b"/registry/configmaps/kube-system/wherry-masters", b"/coreos.com/network/subnets/"),
    b"/registry/configmaps/kube-system/wherry-apiserver-names",
    b"/registry/configmaps/kube-system/extension-apiserver-authentication",
    *(b"/wherry/", b"compact_rev_key"),
)
"""Keys that the cluster writes for itself. A plan does not list them."""
_WITH_BODY: Final = (NAMESPACES, BINDINGS, VOLUMES, RECOVERY_SECRET, JOIN_TOKENS, NODE_RECORDS)
_CARRIED_OVER: Final = (USER_TOKENS, BINDINGS, NODE_RECORDS, ADDRESS_RECORD)
_SYSTEM: Final = f"{NAMESPACES}kube-system"
_PODS: Final = "/registry/pods/"
_BUILT_IN_GROUPS: Final = frozenset(kind.group for kind in BUILT_IN)
EtcdObjects = Literal["keep", "replace"]


@dataclass(frozen=True, slots=True)
class StoredObject:
    """What a plan needs of one value in a store.

    Attributes:
        digest: Of the parts that users write, so a new status or encryption key does not change it.
        readable: False if no known key decrypts it; it has no `uid` then.
        is_token: It is a Secret with a ServiceAccount's token.
        body: The whole object, for Namespaces, RoleBindings, PersistentVolumes, join tokens, the
            records of nodes, and the Secret with the recovery file's password.
        stored: The bytes in the store, for the objects that a restore may carry over.
        status: The status as JSON, for a custom object of an operator.
        owners: The uids in its ownerReferences.
        claims: The PVCs (`namespace/name`) that a pod mounts; of a PVC, itself.
    """

    digest: bytes
    uid: str = ""
    readable: bool = True
    is_token: bool = False
    body: Json = field(default_factory=dict)
    stored: bytes = b""
    status: bytes = b""
    owners: tuple[str, ...] = ()
    claims: tuple[str, ...] = ()

    @property
    def labels(self) -> Mapping[str, str]:
        return self.body.get("metadata", {}).get("labels") or {}

    @property
    def is_membership(self) -> bool:
        """Tell whether it is a node's record or a master's `join.token`; no user has made those."""
        return node_record.LABEL in self.labels or STANDING in self.labels

    def is_replaced_by(self, other: "StoredObject | None") -> bool:
        """Tell whether this object was deleted, if its key now has `other`."""
        return other is None or bool(self.uid and other.uid and self.uid != other.uid)


def summarize_object(key: str, stored: bytes, clear: bytes | None) -> StoredObject:
    """Return the summary of a stored value; `clear` is None if it cannot be decrypted."""
    try:
        body = orjson.loads(clear or b"")
    except orjson.JSONDecodeError:
        body = None
    if not isinstance(body, dict) or not isinstance(meta := body.get("metadata"), dict):
        return StoredObject(hashlib.sha256(stored).digest(), readable=clear is not None)
    written = {
        **body,
        "status": None,
        "metadata": {**meta, "managedFields": None, "resourceVersion": None},
    }
    return StoredObject(
        hashlib.sha256(orjson.dumps(written, option=orjson.OPT_SORT_KEYS)).digest(),
        uid=str(meta.get("uid", "")),
        is_token=body.get("type") == "kubernetes.io/service-account-token",
        body=body if key.startswith(_WITH_BODY) else {},
        stored=stored if key.startswith(_CARRIED_OVER) else b"",
        status=_operator_status(body),
        owners=tuple(each.get("uid", "") for each in meta.get("ownerReferences") or ()),
        claims=_claim_keys(key, body),
    )


def _operator_status(body: Json) -> bytes:
    """Return a custom object's status as JSON.

    The result is b"" for the kinds of Kubernetes and Wherry, whose controllers compute a status
    anew.
    """
    group = str(body.get("apiVersion", "")).rpartition("/")[0]
    if group in _BUILT_IN_GROUPS or group.endswith(".wherry.io"):
        return b""
    return orjson.dumps(body.get("status"), option=orjson.OPT_SORT_KEYS)


def _claim_keys(key: str, body: Json) -> tuple[str, ...]:
    if key.startswith(CLAIMS):
        return (key.removeprefix(CLAIMS),)
    spec = body.get("spec")
    volumes = spec.get("volumes") if key.startswith(_PODS) and isinstance(spec, dict) else None
    sources = filter(None, (each.get("persistentVolumeClaim") for each in volumes or ()))
    return tuple(f"{body['metadata'].get('namespace')}/{each.get('claimName')}" for each in sources)


@dataclass(frozen=True, slots=True)
class StoreState:
    """The content of a store, an etcd or a snapshot.

    Attributes:
        objects: By key.
        source: Where it was read.
        cluster: The store's cluster id, which changes with each restore.
        retired: Its list of the credentials that `wherry rotate` has retired.
        is_current: False for a scheduled snapshot that stands in for a damaged store, and for the
            copy in an etcd that the cluster has left.
    """

    objects: Mapping[str, StoredObject] = field(default_factory=dict)
    source: str = ""
    cluster: str = ""
    revision: int = 0
    retired: Mapping[str, str] = field(default_factory=dict)
    is_current: bool = True

    def objects_with_prefix(self, prefix: str) -> dict[str, StoredObject]:
        """Return the objects whose key begins with `prefix`, by the rest of the key."""
        return {k.removeprefix(prefix): v for k, v in self.objects.items() if k.startswith(prefix)}

    @property
    def users(self) -> dict[str, StoredObject]:
        """Return the ServiceAccount of each user of `wherry user add`."""
        return {
            name: account
            for name, account in self.objects_with_prefix(USERS).items()
            if name != "default"
        }

    @property
    def node_records(self) -> dict[str, NodeRecord]:
        """Return the record of each node, by its name."""
        found = self.objects_with_prefix(NODE_RECORDS).items()
        return {name: node_record.parse_record(each.body.get("data") or {}) for name, each in found}

    @property
    def removed_nodes(self) -> set[str]:
        """Return the names whose certificates were revoked by the deletion of their Node."""
        return {name for name, record in self.node_records.items() if record.is_removed}

    def is_same_cluster(self, other: "StoreState") -> bool:
        """Tell this by the uid of `kube-system`, which outlasts restores and moves."""
        own = self.objects.get(_SYSTEM)
        others = other.objects.get(_SYSTEM)
        return self.cluster == other.cluster if own is None else not own.is_replaced_by(others)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterState:
    """A cluster as one machine sees it. None stands for what cannot be read.

    Attributes:
        flags: Of this machine's `wherry up`.
        credentials, retired: The name of each credential of `wherry rotate`, by fingerprint.
        static_tokens: The user of each token in `tokens.csv`, by the token's digest.
        volumes: The directories of local-path volumes on this machine.
        kept_volumes: The deleted and displaced volumes whose files it keeps.
        release: The program; it is only given for a rollback.
    """

    store: StoreState | None = None
    flags: Values | None = None
    credentials: Mapping[str, str] = field(default_factory=dict)
    retired: Mapping[str, str] = field(default_factory=dict)
    static_tokens: Mapping[bytes, str] | None = None
    encryption: Sequence[EncryptionRule] | None = None
    volumes: Sequence[str] = ()
    kept_volumes: Sequence[str] = ()
    release: InstalledRelease | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdQuota:
    """etcd's quota and what a restore needs of it; `quota_bytes` is None if etcd does not tell."""

    needed_bytes: int = 0
    quota_bytes: int | None = None
    has_alarm: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetEtcd:
    """The etcd that a restore is to use.

    Attributes:
        store: Its content, if that is a whole cluster.
        is_same_cluster: That is the backup's cluster.
        is_foreign: It has the keys of another cluster or program.
        serving: The API servers that use it.
    """

    store: StoreState | None = None
    is_same_cluster: bool = False
    is_foreign: bool = False
    serving: Sequence[str] = ()
    room: EtcdQuota = EtcdQuota()


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreEnvironment:
    """What a restore has found beside the two states.

    Attributes:
        majority: Says which of the old masters still have a quorum; "" if none do.
        lost_masters: The other masters, if the source is the store that has outlived them.
        newer_survivors: Those of them that answer, and have later writes.
        other_authority: The masters whose CA is neither the backup's nor this machine's.
        etcd_objects: The owner's choice between etcd's objects and the backup's.
        key_file: Where the owner can put the encryption keys that etcd's objects need.
        revoked: The keys that `revocations.py` has deleted from the result, or lowered there.
        kept_statuses: The keys of the objects that keep their present status.
    """

    majority: str = ""
    lost_masters: Sequence[str] = ()
    newer_survivors: Sequence[str] = ()
    other_authority: Sequence[str] = ()
    etcd: TargetEtcd | None = None
    etcd_objects: EtcdObjects | None = None
    key_file: str = ""
    revoked: Sequence[str] = ()
    kept_statuses: Sequence[str] = ()
