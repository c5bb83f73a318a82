"""The failure contract: its clauses, and the experiments that check them. Pure.

An experiment fails unless it has measured each of its clauses. Tests compare `CONTRACT` with the
table in ARCHITECTURE.md, and sabotage every clause of every row.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final

P50_S: Final = 1.0
WORST_S: Final = 2.0
"""How soon writes resume when one of three masters dies."""
SEEN_S: Final = 45.0
"""How soon every watcher sees a later change; a Go client of Kubernetes needs as long."""
DETOUR_S: Final = 5.0
"""How soon after a host's death new connections avoid its pods."""
RETURN_S: Final = 20.0
"""How soon they use those pods again, once the host is reachable and the pods are Ready."""


class Clause(Enum):
    """One promise. Its text is the value, and `str` gives the name that users see."""

    EVIDENCE = "the client pods live to the end, and their samples have no gap"
    PODS = "running containers keep running"
    POD_TRAFFIC = "pods reach the pods of every node"
    SERVICES = "no request to a Service fails"
    DNS = "names resolve on every node whose dns runs"
    DURABILITY = "no acknowledged write is lost"
    FAILOVER = (
        f"writes resume in under {WORST_S:g} s; after a kill, the median is under {P50_S:g} s"
    )
    WATCHES = f"watchers see later changes within {SEEN_S:g} s"
    CHANGES = "a new Deployment runs meanwhile"
    CATCH_UP = "a store with an empty or older directory catches up"
    REPORT = "the other masters report a store that was restored beside them"
    RESTARTS = "the agent restarts a crashed container"
    RECONNECT = "every agent reconnects by itself"
    ADOPTION = "the restarted process adopts the node's pods, and serves new ones"
    POLICY_WAIT = "a new pod under a NetworkPolicy waits for the proxy"
    REPLACEMENT = "the node's pods are replaced after their toleration time"
    SUBNET = "the node's subnet is kept for its return"
    DETOUR = f"no connection fails that begins more than {DETOUR_S:g} s after the host's death"
    RETURN = f"its pods get connections within {RETURN_S:g} s of being reachable and Ready again"
    READS = "reads go on"
    DELETIONS = "deletions go on"
    LEASES = "Leases are renewed"
    NODE_STATUS = "a node's status can be written"
    ROOM = "other writes resume when there is room"
    MAJORITY = "the side with the majority accepts writes"
    MINORITY_WRITES = "the other side serves no writes"
    MINORITY_READS = "the other side serves no linearizable reads"
    LEADER = "the store keeps its leader"
    LARGE_WRITES = "a ConfigMap of 900 KB is stored"
    SLOW_LEADER = "writes stay fast while only the leader's disk slows down"
    HUNG_DISK = "a leader whose disk hangs gives way"

    def __str__(self) -> str:
        return self.name.lower().replace("_", "-")


@dataclass(frozen=True, slots=True)
class Failure:
    """A row of the contract: what fails, and the clauses that each of its experiments checks."""

    condition: str
    experiments: Mapping[str, tuple[Clause, ...]]

    @property
    def clauses(self) -> set[Clause]:
        return {clause for clauses in self.experiments.values() for clause in clauses}


_WORKLOADS: Final = (Clause.PODS, Clause.POD_TRAFFIC, Clause.SERVICES, Clause.DNS)
_NODE_PROCESS: Final = (*_WORKLOADS, Clause.ADOPTION, Clause.DURABILITY)
_ESSENTIAL: Final = (Clause.READS, Clause.DELETIONS, Clause.LEASES, Clause.NODE_STATUS)
_SIDES: Final = (Clause.MAJORITY, Clause.MINORITY_WRITES, Clause.MINORITY_READS)
_LOST_NODE: Final = (Clause.REPLACEMENT, Clause.SUBNET, Clause.SERVICES, Clause.DNS)

CONTRACT: Final = (
    Failure(
        "one master of three fails",
        {
            "kill_leader": (*_WORKLOADS, Clause.FAILOVER, Clause.DURABILITY),
            "lose_master": (*_WORKLOADS, Clause.WATCHES, Clause.CHANGES),
        },
    ),
    Failure(
        "one master's directory is emptied, restored or an older copy",
        {
            "reset_master": (
                *_WORKLOADS,
                Clause.CHANGES,
                Clause.CATCH_UP,
                Clause.REPORT,
                Clause.DURABILITY,
            )
        },
    ),
    Failure(
        "every master fails",
        {"kill_all_masters": (*_WORKLOADS, Clause.RESTARTS, Clause.RECONNECT, Clause.DURABILITY)},
    ),
    Failure(
        "a process of a node fails",
        {
            "kill_agent": _NODE_PROCESS,
            "kill_proxy": (*_NODE_PROCESS, Clause.POLICY_WAIT),
            "kill_overlay": _NODE_PROCESS,
            "kill_dns": _NODE_PROCESS,
            "kill_containerd": _NODE_PROCESS,
        },
    ),
    Failure(
        "a node fails and the cluster has noticed", {"cut_node": (*_LOST_NODE, Clause.DURABILITY)}
    ),
    Failure(
        "a whole host dies, even that of the only master",
        {"kill_host": (Clause.DETOUR, Clause.RETURN, Clause.DURABILITY)},
    ),
    Failure("the store has no room", {"fill_store": (*_ESSENTIAL, Clause.ROOM, Clause.DURABILITY)}),
    Failure("a link between the masters fails", {"cut_master": (*_SIDES, Clause.DURABILITY)}),
    Failure(
        "every link is slow",
        {"slow_link": (Clause.LEADER, Clause.LARGE_WRITES, Clause.CHANGES, Clause.DURABILITY)},
    ),
    Failure(
        "the masters' disks are slow",
        {
            "slow_disk": (
                Clause.SLOW_LEADER,
                Clause.LEADER,
                Clause.CHANGES,
                Clause.HUNG_DISK,
                Clause.DURABILITY,
            )
        },
    ),
)


@dataclass(frozen=True, slots=True)
class Promise:
    """What one experiment tests: its clauses, and in `more` whatever the contract does not
    cover.
    """

    condition: str
    clauses: tuple[Clause, ...] = ()
    more: str = ""

    def render(self) -> list[str]:
        lines = [f"The promise: when {self.condition},"]
        lines += [f"  {clause!s:<16}{clause.value}" for clause in self.clauses]
        return [*lines, f"  {self.more}"] if self.more else lines


def _add_evidence(clauses: tuple[Clause, ...]) -> tuple[Clause, ...]:
    return (*clauses, Clause.EVIDENCE) if Clause.SERVICES in clauses else clauses


_TRAFFIC: Final = (Clause.SERVICES, Clause.DNS, Clause.EVIDENCE)
PROMISES: Final = {
    **{
        name: Promise(failure.condition, _add_evidence(clauses))
        for failure in CONTRACT
        for name, clauses in failure.experiments.items()
    },
    "stall_masters": Promise("all masters stall or restart", (), "no proxy ends a watch"),
    "kill_announcer": Promise(
        "the node with a load balancer's address fails",
        (Clause.DURABILITY,),
        "another node answers in under 3 s, also without masters",
    ),
    "workloads": Promise(
        "the leading controller manager fails",
        (*_TRAFFIC, Clause.DURABILITY),
        "rollouts, drains, CronJobs and autoscalers finish their work",
    ),
    "database": Promise(
        "a pod, its agent, its node or the lab fails", (), "PostgreSQL keeps every committed row"
    ),
    "node": Promise(
        "a node's processes fail at random",
        _TRAFFIC,
        "statuses become true, no container runs twice, and nothing is left behind",
    ),
    "upgrade": Promise(
        "every process is upgraded in turn",
        (*_WORKLOADS, Clause.DURABILITY, Clause.EVIDENCE),
        f"writes pause for under {WORST_S:g} s",
    ),
}
"""By the experiment's name."""
