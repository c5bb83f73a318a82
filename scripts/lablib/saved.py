"""What a lab was made with, in /var/lib/wherry/LAB/saved.json, so that `up` can start it again.

The state file lies in /run, and ends with a reboot. This one lies beside the lab's objects and
volumes, and is written as soon as the lab can hold any.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import msgspec

from lablib import state
from lablib.errors import LabError
from lablib.layout import DATA, Layout
from wherry.process.files import atomic_write

LOOPBACK_RESOLVER: Final = "nameserver 127.0.0.1\n"
"""Each host's own loopback, where nothing listens: no query leaves the lab."""

_OBJECTS_AND_VOLUMES: Final = ("master-*/store", "*/agent", "*.disk")


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """The size of each node's own file system (0: it uses the machine's); more flags."""

    disk_bytes: int = 0
    agent_args: tuple[str, ...] = ()
    proxy_mode: str = "iptables"
    controller_manager_args: tuple[str, ...] = ()
    resolv_conf: str = LOOPBACK_RESOLVER


@dataclass(frozen=True, slots=True)
class SavedLab:
    """The file's content."""

    record: state.Record
    options: NodeOptions

    def check_flags(self, given: Mapping[str, object]) -> None:
        """Make sure that the flags that a user gave to `up` describe this lab.

        Args:
            given: Their values, by the names of `up`'s parameters.

        Raises:
            LabError: one does not.
        """
        record = self.record
        made_with = {
            "masters": record.masters,
            "nodes": record.nodes,
            "masters_run_pods": record.masters_run_pods,
            "runtime": record.runtime,
            "kubelet": record.kubelets,
            "cluster_cidr": record.cidrs.pods,
            "service_cidr": record.cidrs.services,
            "node_disk": self.options.disk_bytes >> 20,
            "agent_arg": self.options.agent_args,
            "proxy_mode": self.options.proxy_mode,
            "controller_manager_arg": self.options.controller_manager_args,
            "resolv_conf": self.options.resolv_conf,
        }
        other = [name for name, value in made_with.items() if given.get(name, value) != value]
        if other:
            flags = ", ".join(f"--{name.replace('_', '-')}" for name in other)
            raise LabError(
                f"lab {record.lab!r} exists, and was made with another {flags}",
                f"start it as it is: scripts/lab up --name {record.lab}; "
                f"or {how_to_delete(record.lab)}",
            )


def how_to_delete(lab: str) -> str:
    """The advice for a lab that cannot be started as the user wishes."""
    return f"delete it with its objects and volumes: scripts/lab down --name {lab}"


def write(layout: Layout, options: NodeOptions) -> None:
    """Save a new lab."""
    _write(SavedLab(state.record_of(layout, state.Phase.UP), options))


def update(layout: Layout) -> None:
    """Save the new layout of a lab, such as with further add-ons."""
    if (found := read(layout.lab)) is not None:
        _write(replace(found, record=state.record_of(layout, state.Phase.UP)))


def read(lab: str) -> SavedLab | None:
    """The saved lab of that name; None if there is none, or its file is damaged."""
    try:
        return msgspec.json.decode(_path(lab).read_bytes(), type=SavedLab)
    except (FileNotFoundError, NotADirectoryError, msgspec.DecodeError):
        return None


def holds_data(lab: str) -> bool:
    """Whether the lab's directory may have objects or volumes, also without a readable file."""
    return any(any((DATA / lab).glob(pattern)) for pattern in _OBJECTS_AND_VOLUMES)


def _write(lab: SavedLab) -> None:
    atomic_write(_path(lab.record.lab), msgspec.json.encode(lab))


def _path(lab: str) -> Path:
    return DATA / lab / "saved.json"
