"""Names on the lab's command line: labs, hosts and their processes."""

import re
from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from lablib.errors import LabError

MAX_MASTERS: Final = 5
MAX_NODES: Final = 99

MASTER_PROCESSES: Final = ("store", "apiserver", "scheduler", "controller-manager")
NODE_PROCESSES: Final = ("containerd", "overlay", "agent", "proxy", "dns")
KUBELET_PROCESSES: Final = ("containerd", "overlay", "kubelet", "kube-proxy", "dns")
HOLLOW_PROCESSES: Final = ("agent",)
REGISTRY_PROCESSES: Final = ("registry",)

_LAB: Final = re.compile(r"[a-z]([a-z0-9-]{0,8}[a-z0-9])?")


class Role(StrEnum):
    """What a host is for."""

    MASTER = "master"
    NODE = "node"
    REGISTRY = "registry"


class Runtime(StrEnum):
    """What runs the pods: containerd, or the hollow runtime."""

    CRI = "cri"
    HOLLOW = "hollow"


@dataclass(frozen=True, slots=True)
class Host:
    """One host of a lab; `index` counts from 1 within its role."""

    role: Role
    index: int
    kubelet: bool = False
    """The node runs Kubernetes' kubelet and kube-proxy in place of agent and proxy."""
    also_node: bool = False
    """The master runs pods too, as the Vagrantfile's does."""

    @property
    def roles(self) -> frozenset[Role]:
        """All that it is for; `role` alone decides its name and address."""
        return frozenset({self.role, Role.NODE} if self.also_node else {self.role})

    @property
    def name(self) -> str:
        """Its name on the command line and in the cluster."""
        return self.role if self.role is Role.REGISTRY else f"{self.role}-{self.index}"

    def processes(self, runtime: Runtime) -> tuple[str, ...]:
        """The processes that belong on it, in the order in which they start."""
        if self.role is Role.REGISTRY:
            return REGISTRY_PROCESSES
        master = MASTER_PROCESSES if Role.MASTER in self.roles else ()
        node = self._node_processes(runtime) if Role.NODE in self.roles else ()
        return (*master, *node)

    def _node_processes(self, runtime: Runtime) -> tuple[str, ...]:
        if self.kubelet:
            return KUBELET_PROCESSES
        return NODE_PROCESSES if runtime is Runtime.CRI else HOLLOW_PROCESSES


def validate_lab(name: str) -> str:
    """Return `name` if it can name a lab.

    It becomes part of namespace names and of a network device (15 characters at most).

    Raises:
        LabError: it cannot.
    """
    if not _LAB.fullmatch(name):
        raise LabError(
            f"{name!r} cannot name a lab",
            "a name has 1 to 10 characters, a-z, 0-9 and -, and begins with a letter",
        )
    return name


def hosts(
    masters: int,
    nodes: int,
    runtime: Runtime,
    kubelets: Collection[str] = (),
    *,
    masters_run_pods: bool = False,
) -> tuple[Host, ...]:
    """All hosts of a lab of this size; `kubelets` names the nodes that run the kubelet.

    Raises:
        LabError: the size is out of bounds, or a kubelet has no such node.
    """
    if masters not in (1, 3, MAX_MASTERS):
        raise LabError(f"{masters} masters", "Raft wants a majority: choose 1, 3 or 5")
    if not 0 <= nodes <= MAX_NODES:
        raise LabError(f"{nodes} nodes", f"choose 0 to {MAX_NODES}")
    names = [Host(Role.NODE, i).name for i in range(1, nodes + 1)]
    for name in kubelets:
        if runtime is not Runtime.CRI:
            raise LabError("a kubelet cannot run hollow pods", "leave out --runtime hollow")
        if name not in names:
            raise LabError(f"--kubelet {name}: no such node", f"the nodes: {' '.join(names)}")
    registry = (Host(Role.REGISTRY, 1),) if runtime is Runtime.CRI else ()
    return (
        *registry,
        *(Host(Role.MASTER, i, also_node=masters_run_pods) for i in range(1, masters + 1)),
        *(Host(Role.NODE, i, name in kubelets) for i, name in enumerate(names, 1)),
    )
