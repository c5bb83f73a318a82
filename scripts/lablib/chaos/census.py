"""What really is on a lab's nodes, read from the kernel and not from containerd or the agent."""

import os
import re
from dataclasses import dataclass
from typing import Final

from lablib import cgroups, containerd, processes
from lablib.layout import NETNS, Layout
from lablib.names import Role
from lablib.processes import PROC, Identity, Processes
from lablib.shell import run

_CGROUP: Final = re.compile(r"/pod([0-9a-f-]{36})/([0-9a-f]{64})$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Contained:
    """A process in a container or sandbox; the parent of the first one is the shim."""

    process: Identity
    name: str
    parent: int
    pod_uid: str
    container_id: str


def contained(layout: Layout) -> list[Contained]:
    """The processes of the lab's pods; all of them were alive at one moment."""
    found = []
    for entry in PROC.glob("[0-9]*"):
        try:
            groups = (entry / "cgroup").read_text()
            stat = (entry / "stat").read_text()
        except (FileNotFoundError, ProcessLookupError):
            continue
        place = f"/wherry/{layout.lab}/" in groups and _CGROUP.search(groups)
        if place and (process := processes.identify(int(entry.name))):
            name, _, rest = stat.partition("(")[2].rpartition(")")
            found.append(Contained(process, name, int(rest.split()[1]), place[1], place[2]))
    return [one for one in found if processes.is_alive(one.process)]


def inventory(layout: Layout) -> set[str]:
    """A line for each process, cgroup, mount, address and device that pods use."""
    found = {f"cgroup {path}" for top in cgroups.tops(layout.lab) for path, _, _ in os.walk(top)}
    found = {line for line in found if "/pod" in line}
    for host in layout.of(Role.NODE):
        own = {
            name: Processes(layout).state(host, name)[0] for name in host.processes(layout.runtime)
        }
        inode = (NETNS / layout.netns(host)).stat().st_ino
        for process in processes.in_namespaces(frozenset({inode})):
            if process.pid not in own.values():
                found.add(re.sub(r", state \w", "", processes.describe(process.pid)))
        mounts = (PROC / str(own["containerd"]) / "mountinfo").read_text().splitlines()
        points = (line.split()[4] for line in mounts)
        found |= {f"mount {point}" for point in points if f"/{layout.lab}/{host.name}/" in point}
        found |= {f"address {f.name}" for f in containerd.cni_data(layout, host).glob("*/[0-9f]*")}
        links = run(["ip", "-netns", layout.netns(host), "-brief", "link", "show", "type", "veth"])
        found |= {f"device {line.split()[0]} on {host.name}" for line in links.splitlines()}
    return found
