"""Turns the masters' archive into that of a rehearsal, which can run beside the living cluster.

The archive is changed before it is restored, so no process ever starts from the real one's state:

    it would                            so the archive
    reach the living machines           has no other master, Node, subnet, pod or endpoint
    replace the objects in its etcd     has no --datastore-endpoint, and so a store of its own
    announce their addresses            has no --api-address, and the proxy gets --rehearsal
    order certificates, send alerts     has only the add-ons backup, ingress and mesh
    write to the location               has the file `rehearsal`, which the add-on backup obeys
    run the owner's workloads           gives the agent --rehearsal, and has no admission webhooks
"""

import dataclasses
from typing import Final

from msgspec.structs import replace

from wherry.api import kinds
from wherry.api.errors import ConfigError
from wherry.api.volumes.backup import BACKUP_TASK
from wherry.api.volumes.rehearsal import MARKER
from wherry.kinds.catalogue import BUILT_IN
from wherry.machine.backup.source import RestoreSource
from wherry.machine.datastore.flags import ENDPOINT, FILES
from wherry.machine.masters.cluster_file import (
    FILE_NAME,
    ClusterFile,
    format_cluster,
    parse_cluster_file,
)
from wherry.machine.pki_layout import ClusterHost
from wherry.machine.settings.flag_merging import Values, as_list
from wherry.machine.step_back.store_state import apply_writes
from wherry.store.kv import DeleteRange

_ADDONS: Final = ("backup", "ingress", "mesh")
_DROPPED_FLAGS: Final = (
    "api-address",
    "snapshot-dir",
    "ipv6-address",
    "extra-bind-address",
    ENDPOINT,
    *FILES,
)
_DROPPED_ARGUMENTS: Final = (
    *("store", "etcd-", "audit-webhook-", "floating-address", "advertise-address", "bind-address"),
    *("snapshot-dir", "node-ip", "public-ip"),
)
"""The beginnings of the processes' flags that name an address or a place of the living cluster."""
_DROPPED_KINDS: Final = (
    *(
        kinds.NODE,
        kinds.SUBNET_LEASE,
        kinds.LEASE,
        kinds.POD,
        kinds.ENDPOINTS,
        kinds.ENDPOINT_SLICE,
    ),
    *(kinds.MUTATING_WEBHOOK_CONFIGURATION, kinds.VALIDATING_WEBHOOK_CONFIGURATION),
)
_DROPPED_KEYS: Final = (
    *(BUILT_IN[kind].storage_prefix for kind in _DROPPED_KINDS),
    f"/registry/{BACKUP_TASK.group}/{BACKUP_TASK.plural}/",
    "/registry/masterleases/",
)


def rehearsal_flags(saved: Values) -> Values:
    """Return the flags of a rehearsal's `wherry up`, from those of the saved master."""
    flags = {flag: value for flag, value in saved.items() if flag not in _DROPPED_FLAGS}
    for flag in (flag for flag in saved if flag.endswith("-arg")):
        given = as_list(saved[flag])
        flags[flag] = [
            each for each in given if not each.lstrip("-").startswith(_DROPPED_ARGUMENTS)
        ]
    enabled = {name.strip() for value in as_list(saved.get("enable")) for name in value.split(",")}
    flags["enable"] = [name for name in _ADDONS if name in enabled]
    for flag in ("kubelet-arg", "kube-proxy-arg"):
        flags[flag] = [*as_list(flags.get(flag)), "rehearsal"]
    return {flag: value for flag, value in flags.items() if value != []}


def as_rehearsal(source: RestoreSource, address: str) -> RestoreSource:
    """Return the archive `source` as that of a rehearsal; `address` replaces the saved one."""
    if (saved := source.contents) is None:
        raise ConfigError("--rehearse needs a recovery file, or an archive of 'wherry backup'")
    # Each prefix ends with a slash, and "0" is the next character.
    deletions = [DeleteRange(key.encode(), f"{key[:-1]}0".encode()) for key in _DROPPED_KEYS]
    apply_writes(source.state, deletions)
    host = ClusterHost(saved.name, address or saved.address)
    cluster = parse_cluster_file(source.files.get(FILE_NAME, b"")) or ClusterFile(())
    shared = {flag: value for flag, value in cluster.flags.items() if flag not in _DROPPED_FLAGS}
    files = {
        **source.files,
        FILE_NAME: format_cluster(ClusterFile((host,), shared)),
        MARKER: b"While this file exists, the add-on backup writes nothing to its location.\n",
    }
    contents = replace(saved, address=host.address, flags=rehearsal_flags(saved.flags))
    return dataclasses.replace(source, contents=contents, files=files)
