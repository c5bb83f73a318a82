"""Makes sure that a master starts on the store that has its objects."""

import hashlib
from dataclasses import replace
from pathlib import Path

import msgspec

from wherry.api.errors import ConfigError
from wherry.machine.data_directory import MOVE
from wherry.machine.default_directory import service_of
from wherry.machine.masters.address_files import read_masters, read_or_empty, write_masters
from wherry.machine.masters.replaced_stores import set_store_aside
from wherry.machine.process_plan import MachineConfig
from wherry.machine.remedy_messages import SetFlags
from wherry.process.files import sync_directory
from wherry.store.rpc.cluster_pin import pin_file, read_pin, write_pin


class MoveOrder(msgspec.Struct, frozen=True):
    """A move to etcd, as the old store and each master's `MOVE` file have it.

    Attributes:
        id: The cluster's id in etcd; each attempt has another.
        flags: Those of the `Datastore`.
        stop: The masters are to stop their API servers; before that, they only try etcd.
        done: etcd has all keys, and the old store is abandoned.
    """

    id: str
    flags: dict[str, str]
    stop: bool = False
    done: bool = False


def read_move_order(directory: Path) -> MoveOrder | None:
    """Return the move in which this master has taken part, if there is one."""
    data = read_or_empty(directory / MOVE)
    return msgspec.json.decode(data, type=MoveOrder) if data else None


def check_store(machine: MachineConfig) -> None:
    """Complete a move by setting the old store aside, and refuse a start on the wrong store.

    Raises:
        ConfigError: the objects are in etcd and the flags name none, or the other way round.
    """
    directory = machine.directory
    cluster = read_masters(directory)
    was = cluster.datastore
    store = directory / "store"
    order = read_move_order(directory)
    if was and not machine.datastore:
        back = SetFlags(service_of(directory), was.flags)
        raise ConfigError(
            f"this cluster's objects are in etcd: {back}. To go back to Wherry's own store, see "
            "'wherry docs etcd#leave-etcd'"
        )
    if machine.datastore and order and order.done:
        write_pin(pin_file(directory / "store.sock"), order.id)
        set_store_aside(directory)
        # At every moment, either the order or `cluster.yaml` must say that the cluster has moved.
        flags = {**cluster.flags, **machine.datastore.flags}
        write_masters(directory, replace(cluster, flags=flags))
        (directory / MOVE).unlink()
        sync_directory(directory)
    if machine.datastore and any(store.glob("*.wal")):
        raise ConfigError(
            f"{store} holds objects, and --datastore-endpoint would leave them behind: run it "
            "without that flag, and then 'wherry datastore move'. If etcd has the cluster already, "
            "see 'wherry docs etcd#take-over-a-healthy-etcd'"
        )


def cluster_id(directory: Path) -> str:
    """Return the id of a master's cluster; all masters of a new one derive the same."""
    if known := read_pin(pin_file(directory / "store.sock")):
        return known
    return hashlib.sha256(read_or_empty(directory / "pki/ca.crt")).hexdigest()[:16]


def has_store(directory: Path) -> bool:
    """Tell whether `directory` is that of a master with a store, its own or an etcd."""
    return (directory / "store").is_dir() or bool(read_masters(directory).datastore)
