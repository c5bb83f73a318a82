"""The steps that take Wherry off a machine. Pure.

A removal takes what the record names. The data directory may be a disk that holds other things too,
so `--purge` removes only the names that Wherry uses there.
"""

from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from wherry.machine.install import paths
from wherry.machine.install.facts import Installed
from wherry.machine.install.record import Record
from wherry.machine.install.steps import (
    ChangeFirewall,
    EndPods,
    Note,
    Remember,
    Remove,
    RemoveEmpty,
    RemoveNetwork,
    Run,
    Step,
    Stop,
    Unmount,
)

_DATA: Final = (
    *("agent", "containerd", "dns", "overlay", "proxy", "logs", "run", "lock"),
    *("store", "store.sock*", "snapshots", "history", "manifests", "pki", "encryption.yaml"),
    *("store.restoring", "store.before-restore-*", "before-restore-*"),
    *("store.recovering", "store.before-recovery-*", "store.rejoining", "store.before-rejoin-*"),
    *("store.diverged-*", "archive", "restic-cache"),
    *("admin.kubeconfig", "join.token", "tokens.csv", "apiservers", "stores", "masters"),
    *("cluster.yaml", "machine.yaml", "last-*.json", "*.unfinished", ".*.tmp"),
)
_SETTINGS: Final = (paths.SETTINGS, paths.CONTAINERD_CONFIG, paths.MIRROR)
"""Stay with the data, so that the next installation is the same cluster."""


def plan_removal(record: Record, installed: Installed, *, purge: bool) -> list[Step]:
    """Return the steps, in order; the program itself goes last, so that it can be run again."""
    steps: list[Step] = [Stop(paths.SERVICE), *_node(record, installed)]
    steps += [ChangeFirewall(rule, add=False) for rule in record.firewall]
    if record.node or record.firewall:
        steps.append(Remember(replace(record, node=None, firewall=())))
    steps += _files(record, installed, purge=purge)
    if installed.systemd:
        steps.append(Run(("systemctl", "daemon-reload")))
    if purge:
        steps += _data(record, installed)
    if record.wrote(paths.COMMAND, installed.files.get(paths.COMMAND, "")):
        steps.append(Remove(paths.COMMAND))
    steps += [Remove(paths.LIB), *([Remove(paths.RECORD)] if purge else [])]
    made = {
        *map(Path, record.directories),
        paths.DATA if purge else None,
        paths.QUIET_MOUNTS.parent,
    }
    empty = [path for path in (Path(record.data_dir), *paths.DIRECTORIES) if path in made]
    return [*steps, RemoveEmpty(tuple(empty)), *_what_stays(record, installed, purge=purge)]


def _node(record: Record, installed: Installed) -> Iterator[Step]:
    node, data = record.node, Path(record.data_dir)
    if node is None:
        return
    own = node.endpoint == paths.OWN_ENDPOINT
    # Both have the same names for cgroups, devices and chains.
    shared = bool(installed.other_kubelet)
    if own or not shared:
        yield EndPods(node, cgroups=not shared)
    if own:
        yield Stop(paths.RUNTIME_SERVICE)
    places = [data / "agent", *([data / "containerd", paths.RUN] if own else [])]
    yield Unmount((*places, *([] if shared else [paths.KUBELET])))
    if shared:
        yield Note(f"keep the cgroups and the network of pods: {installed.other_kubelet} uses them")
    else:
        yield RemoveNetwork(record, node)
    if paths.LOGIND_DROP_IN in installed.files:
        yield Remove(paths.LOGIND_DROP_IN)
        yield Run(("systemctl", "kill", "--signal=HUP", "systemd-logind"), needed=False)
    yield from map(Remove, (paths.CNI_FILE, paths.CNI_ADDRESSES, *([paths.RUN] if own else [])))


def _files(record: Record, installed: Installed, *, purge: bool) -> Iterator[Step]:
    for path in map(Path, record.files):
        found = installed.files.get(path)
        if found is None or path in (paths.LAUNCHER, paths.COMMAND, *_SETTINGS):
            continue
        if record.wrote(path, found):
            yield Remove(path)
        else:
            yield Note(f"keep {path}, which is not as Wherry wrote it")
    if purge:
        yield from (Remove(path) for path in _SETTINGS[:2] if path in installed.files)
        yield Remove(paths.CERTS)


def _data(record: Record, installed: Installed) -> Iterator[Step]:
    if "snapshots" in installed.data:
        yield Note(f"snapshots go too, with any backup that is in {record.data_dir}/snapshots")
    for name in sorted(filter(is_ours, installed.data)):
        yield Remove(Path(record.data_dir, name))
    if not installed.other_kubelet:
        yield from (Remove(tree) for tree in paths.POD_TREES if str(tree) in record.directories)


def is_ours(name: str) -> bool:
    """Tell whether Wherry uses this name in its data directory."""
    return any(fnmatch(name, pattern) for pattern in _DATA)


def _what_stays(record: Record, installed: Installed, *, purge: bool) -> Iterator[Note]:
    data = Path(record.data_dir)
    if not purge:
        if "agent" in installed.data:
            yield Note(f"volumes stay in {data / 'agent' / 'storage'}")
        if "store" in installed.data:
            yield Note(f"the store stays in {data / 'store'}")
        yield Note(f"keys and images stay in {data}, settings in {paths.ETC}")
        yield Note(
            "to remove these too, run the command that installed Wherry with 'uninstall --purge'"
        )
    elif others := sorted(name for name in installed.data if not is_ours(name)):
        yield Note(f"these stay in {data}: {' '.join(others)}")
    if record.node and record.node.endpoint != paths.OWN_ENDPOINT:
        yield Note(f"the runtime at {record.node.endpoint} stays, with its settings and images")
    if record.packages:
        yield Note(f"packages that stay: {' '.join(record.packages)}")
