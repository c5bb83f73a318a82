"""The families of generated stories, and the controllers that each one exercises.

A family is a function that takes a random source and yields the steps of one story. This file lists
the families. Each module has those of one area; read `batch.py` first. `parts.py` has the objects
and random choices that they share.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import count
from random import Random

from comparelib.controllers.steps import Step
from comparelib.controllers.stories import (
    access,
    batch,
    housekeeping,
    network,
    placement,
    storage,
    workloads,
)


@dataclass(frozen=True)
class Family:
    """A generator of stories.

    Attributes:
        steps: Draws one story.
        controllers: Names from `controllers/catalogue.py`, without `-controller`.
        weight: Its stories in each round.
        quiet_s: The longest pause within a usual reaction; Kubernetes' Jobs gather changes for 1 s.
        patience_s: The quiet after which a difference counts.
    """

    steps: Callable[[Random], Iterator[Step]]
    controllers: str = ""
    weight: int = 1
    quiet_s: float = 0.6
    patience_s: float = 8.0


FAMILIES = {
    "deployment": Family(workloads.deployment, "deployment", weight=2),
    "statefulset": Family(workloads.stateful_set, "statefulset", weight=5),
    "daemonset": Family(workloads.daemon_set, "daemonset", weight=3),
    "job": Family(batch.job, "job ttl-after-finished", weight=3, quiet_s=1.4),
    "cronjob": Family(batch.cron_job, "cronjob", quiet_s=1.4),
    "replicas": Family(workloads.replicas, "replicaset replicationcontroller"),
    "autoscaler": Family(workloads.autoscaler, "horizontal-pod-autoscaler", quiet_s=1.4),
    "budget": Family(housekeeping.budget, "disruption"),
    "quota": Family(housekeeping.quota, "resourcequota"),
    "garbage": Family(housekeeping.garbage, "garbage-collector namespace", patience_s=12),
    "endpoints": Family(network.endpoints, "endpoints endpointslice", quiet_s=1.2),
    "mirroring": Family(network.mirroring, "endpointslice-mirroring"),
    "cidr": Family(network.service_cidr, "service-cidr", patience_s=15),
    "volumes": Family(
        storage.volumes,
        "persistentvolume-binder persistentvolume-attach-detach persistentvolume-expander "
        "persistentvolume-protection persistentvolumeclaim-protection ephemeral-volume "
        "volumeattributesclass-protection",
        quiet_s=1.2,
        patience_s=12,
    ),
    "nodes": Family(
        placement.nodes,
        "node-lifecycle node-ipam taint-eviction pod-garbage-collector",
        patience_s=25,
    ),
    "scheduling": Family(placement.scheduling, patience_s=12),
    "preemption": Family(placement.preemption, patience_s=12),
    "devices": Family(placement.devices, "resourceclaim", patience_s=12),
    "accounts": Family(
        access.accounts, "serviceaccount serviceaccount-token root-ca-certificate-publisher"
    ),
    "roles": Family(access.roles, "clusterrole-aggregation"),
    "certificates": Family(access.certificates, "certificatesigningrequest-signing"),
    "policies": Family(access.policies, "validatingadmissionpolicy-status"),
}
NOT_COMPARED = {
    "certificatesigningrequest-approving": "it acts on a kubelet's requests; stories have one user",
    "certificatesigningrequest-cleaner": "Kubernetes' runs once an hour",
    "podcertificaterequest-cleaner": "alpha in 1.34, and waits 30 minutes from a creation",
    "device-taint-eviction": "alpha in 1.34, with another API than in 1.36",
    "token-cleaner": "it works only in kube-system, outside any story's namespace",
    "service-lb": "Kubernetes' needs a cloud provider",
    "csi": "Kubernetes leaves that to sidecars",
    "local-path-provisioner": "only Wherry has it",
    "namespace-fence": "only Wherry has it",
    "volume-hold": "only Wherry has it",
}


@dataclass(frozen=True)
class Story:
    name: str
    family: Family
    steps: list[Step]


def generate_story(name: str) -> Story:
    """Return the story FAMILY/SEED/NUMBER. Raises ValueError if there is no such family."""
    family = FAMILIES.get(name.partition("/")[0])
    if family is None:
        raise ValueError(name)
    return Story(name, family, list(family.steps(Random(name))))  # noqa: S311


def generate_stories(seed: int, families: Sequence[str]) -> Iterator[Story]:
    """Yield stories without end, first one of each family."""
    numbers = {name: count() for name in families}
    turns = [*families, *(name for name in families for _ in range(FAMILIES[name].weight - 1))]
    while True:
        for name in turns:
            yield generate_story(f"{name}/{seed}/{next(numbers[name])}")
