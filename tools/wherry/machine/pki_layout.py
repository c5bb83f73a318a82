"""Files that `wherry init` writes, and the subject of each certificate. Pure.

    DIR/pki/ca.crt ca.key            the cluster's authority
    DIR/pki/sa.key                   signs ServiceAccount tokens
    DIR/pki/NAME.crt NAME.key        one pair for each identity below
    DIR/tokens.csv                   static tokens: token,user,uid,"group,..."
    DIR/admin.kubeconfig             for kubectl

The names are those of kubeadm where it has one. `certificate_subjects` is pure.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from wherry.pki.node_subjects import (
    HOLLOW_NODES,
    LOCAL_NAMES,
    NODES,
    SERVICE_NAMES,
    helper_subjects,
    node_subject,
    unique_hosts,
)
from wherry.pki.reserved import is_reserved
from wherry.pki.subject import Subject


@dataclass(frozen=True, slots=True)
class ClusterHost:
    """A machine of the cluster: its name and the address that the others reach it at."""

    name: str
    address: str


def addon_identity(name: str) -> str:
    """Return the name of an add-on's process, of its certificate's file and of its Lease."""
    return f"addon-{name}"


def addon_user(name: str) -> str:
    """Return the user as which an add-on's process acts."""
    return f"system:addon:{name}"


def certificate_subjects(
    masters: Sequence[ClusterHost],
    nodes: Sequence[ClusterHost],
    *,
    service_ip: str,
    hollow: bool = False,
    sans: Sequence[str] = (),
    addons: Sequence[str] = (),
) -> dict[str, Subject]:
    """Return the subject of every certificate, by file name.

    Args:
        masters: They share one apiserver certificate (clients fail over between them) and
            have one store certificate each (a member proves which member it is).
        nodes: Each gets `agent-NAME`; the agent serves 10250 with it too.
        service_ip: First address of the service range: the `kubernetes` Service.
        hollow: Also `hollow`, by which one process is any number of hollow nodes. It may
            act as every node, so no other cluster has it.
        sans: Further names and addresses of the API servers.
        addons: Names of the add-ons that have a process on the masters.
    """
    reach = [part for m in masters for part in (m.name, m.address)]
    found = {
        "apiserver": Subject(
            "system:apiserver",
            ("system:masters",),
            hosts=unique_hosts((*SERVICE_NAMES, service_ip, *LOCAL_NAMES, *reach, *sans)),
            server=True,
        ),
        "apiserver-kubelet-client": Subject("system:apiserver", ("system:masters",)),
        "scheduler": Subject("system:kube-scheduler"),
        "controller-manager": Subject("system:kube-controller-manager"),
        # Of several nodes, each asks for its own at its first `wherry up`.
        **helper_subjects(nodes[0].name if len(nodes) == 1 else ""),
        **{addon_identity(name): Subject(addon_user(name)) for name in addons},
        "admin": Subject("kubernetes-admin", ("system:masters",)),
    }
    for master in masters:
        found[f"store-{master.name}"] = Subject(
            "system:store",
            ("system:store",),
            hosts=unique_hosts((master.name, master.address, *LOCAL_NAMES)),
            server=True,
        )
    if hollow:
        found["hollow"] = Subject(
            HOLLOW_NODES,
            (NODES,),
            hosts=unique_hosts(
                (*LOCAL_NAMES, *(part for n in nodes for part in (n.name, n.address)))
            ),
            server=True,
        )
    for node in nodes:
        # A master's machine has the API servers' key anyway; no other node gets their names.
        theirs = () if node in masters else found["apiserver"].hosts
        subject = node_subject(node.name, node.address)
        own = tuple(host for host in subject.hosts if not is_reserved(host, theirs))
        found[f"agent-{node.name}"] = replace(subject, hosts=own)
    return found
