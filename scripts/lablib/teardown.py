"""Removes a lab, or the remains of one: everything that carries its name.

Directories are removed only if a lab has made them (`ownership`). For the rest it does not trust
the state file. What is there is found by name and by namespace: a process
belongs to the lab if it lives in one of its network namespaces (its hosts' or its pods'), or in
one of its cgroups.
Every part is harmless when there is nothing to remove, and each goes on where a run that
was killed stopped.
"""

import contextlib
import shutil
import signal
import time
from pathlib import Path
from typing import Final

from lablib import cgroups, containerd, network, ownership, processes, state
from lablib.errors import LabError
from lablib.layout import DATA, NETNS, RUN, Layout
from lablib.mounts import remove_mount_point
from lablib.names import Role
from lablib.shell import attempt
from lablib.waiting import CLOCK

KILL_TIMEOUT_S: Final = 60


def leftovers(lab: str) -> list[str]:
    """Descriptions of everything that exists of this lab; empty if there is nothing."""
    found = [f"namespace {name}" for name in network.namespaces(lab)]
    found += [str(path) for path in (RUN / lab, DATA / lab) if path.exists()]
    found += [f"mount {path}" for path in _mounts(lab)]
    for top in cgroups.tops(lab):
        inside = sorted({processes.describe(pid) for pid in cgroups.members(top)})
        found.append(f"cgroup {top}" + "".join(f", {process}" for process in inside))
    if (Path("/sys/class/net") / uplink(lab)).exists():
        found.append(f"device {uplink(lab)}")
    return found


def uplink(lab: str) -> str:
    """The name of the lab's device in the root namespace."""
    return f"wry-{lab}"


def stop(lab: str) -> None:
    """Do to the lab what a reboot does: only its directory in /var/lib/wherry stays.

    Raises:
        LabError: a process does not end, or the name is that of a directory which no lab has made.
    """
    _end(lab)
    shutil.rmtree(RUN / lab, ignore_errors=True)


def destroy(lab: str) -> None:
    """Remove everything.

    Raises:
        LabError: something could not be removed; a second run may succeed. Or the name is that of
            a directory which no lab has made; then nothing is touched.
    """
    _end(lab)
    shutil.rmtree(DATA / lab, ignore_errors=True)
    # The state file is removed last, so that it names a lab of which something is left.
    shutil.rmtree(RUN / lab, ignore_errors=True)
    if not state.labs():
        remove_mount_point()
    remaining = leftovers(lab)
    if remaining:
        raise LabError(
            f"lab {lab!r} could not be removed completely",
            f"run `scripts/lab down --name {lab}` again",
            "\n".join(remaining),
        )


def _end(lab: str) -> None:
    """Remove processes, network, mounts and cgroups."""
    ownership.check_removable(lab)
    network.remove_wireguard_sockets(lab)
    _kill(lab)
    record = state.read(lab)
    if record is not None:
        _forget_containers(record.layout)
    network.destroy(lab, uplink(lab))
    if mounts := _mounts(lab):
        attempt(["umount", "--lazy", *map(str, reversed(mounts))])
    _remove_cgroups(lab)


def _kill(lab: str) -> None:
    """Kill every process of the lab, repeatedly, because killed shims may still fork.

    Raises:
        LabError: some do not end; they are named.
    """
    deadline = CLOCK.monotonic() + KILL_TIMEOUT_S
    while victims := _processes(lab):
        for top in cgroups.tops(lab):
            cgroups.kill(top)
        for victim in victims:
            processes.send(victim, signal.SIGKILL)
        if CLOCK.monotonic() > deadline:
            raise LabError(
                f"{len(victims)} processes of lab {lab!r} do not end",
                "a process in state D waits for a disk or a file server, and ends after that",
                "\n".join(processes.describe(victim.pid) for victim in victims),
            )
        time.sleep(0.02)


def _processes(lab: str) -> list[processes.Identity]:
    """Every process in the lab's network namespaces or cgroups."""
    pids = {pid for top in cgroups.tops(lab) for pid in cgroups.members(top)}
    contained = {process for pid in pids if (process := processes.identify(pid)) is not None}
    return list(contained.union(processes.in_namespaces(_inodes(lab))))


def _inodes(lab: str) -> frozenset[int]:
    """The lab's network namespaces, its pods' included, by inode."""
    files = [NETNS / name for name in network.namespaces(lab)]
    files += [mount for mount in _mounts(lab) if mount.parent.name == "netns"]
    return frozenset(file.stat().st_ino for file in files if file.exists())


def _forget_containers(layout: Layout) -> None:
    for host in layout.of(Role.NODE):
        for path in containerd.leftovers(layout, host):
            path.unlink(missing_ok=True)


def _mounts(lab: str) -> list[Path]:
    """Mount points below the lab's directories, outermost first."""
    roots = (f"{RUN / lab}/", f"{DATA / lab}/")
    found = []
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        point = line.split()[4].encode().decode("unicode_escape")
        if point.startswith(roots):
            found.append(Path(point))
    return found


def _remove_cgroups(lab: str) -> None:
    found = cgroups.tops(lab)
    cgroups.remove(found)
    for top in found:
        with contextlib.suppress(OSError):  # another lab is in it
            top.parent.rmdir()
