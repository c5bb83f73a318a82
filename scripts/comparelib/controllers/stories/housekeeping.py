"""Stories of disruption budgets, quotas and garbage collection."""

from collections.abc import Iterator
from random import Random

from comparelib.controllers.snapshot import STORY
from comparelib.controllers.steps import (
    Step,
    add_owner,
    create,
    delete,
    evict,
    exit_pod,
    patch,
    set_kubelet,
)
from comparelib.controllers.stories.parts import (
    FINALIZER,
    NODE,
    PROPAGATIONS,
    SELECTOR,
    claim_spec,
    flip,
    node,
    one_field,
    optional,
    pod_fault,
    pod_spec,
    weighted,
    workload,
)
from wherry.api import Json

_QUOTA_NAMES = {
    "2": (
        "pods",
        "count/pods",
        "configmaps",
        "services",
        "persistentvolumeclaims",
        "cpu",
        "limits.cpu",
        "requests.example.com/gpu",
    ),
    "2Gi": (
        "memory",
        "limits.memory",
        "requests.storage",
        "requests.ephemeral-storage",
        "hugepages-2Mi",
        "requests.hugepages-2Mi",
    ),
}


def budget(rng: Random) -> Iterator[Step]:
    kind = rng.choice(("Deployment", "ReplicaSet", "ReplicationController", "StatefulSet"))
    spec = one_field(rng, minAvailable=(0, 2, "50%", "100%"), maxUnavailable=(0, 1, "34%"))
    spec |= optional(rng, unhealthyPodEvictionPolicy=("AlwaysAllow", "IfHealthyBudget"))
    yield node()
    yield create("PodDisruptionBudget", "app", spec=spec | {"selector": rng.choice((SELECTOR, {}))})
    yield workload(kind, replicas=3)
    for number in range(9):
        yield weighted(
            rng,
            (4, evict(rng.randrange(60))),
            (3, pod_fault(rng)),
            (2, patch(kind, "app", spec={"replicas": rng.randrange(5)})),
            (1, create("Pod", f"bare{number}", spec=pod_spec())),
            (1, set_kubelet(stops_slowly=flip(rng))),
        )


def quota(rng: Random) -> Iterator[Step]:
    hard = {name: most for most, names in _QUOTA_NAMES.items() for name in rng.sample(names, 2)}
    spec: Json = {"hard": hard}
    if flip(rng, 0.3):
        scope = rng.choice(("BestEffort", "NotBestEffort", "Terminating", "NotTerminating"))
        spec = {"hard": {"pods": "2"}, "scopes": [scope]}
    yield node()
    yield create("ResourceQuota", "app", spec=spec)
    for number in range(10):
        name = f"item{number}"
        extras = {"hugepages-2Mi": ["1Gi"], "example.com/gpu": ["1"], "ephemeral-storage": ["1Gi"]}
        limits = {"cpu": rng.choice(("500m", "1")), "memory": "512Mi", **optional(rng, **extras)}
        container = {"resources": {"limits": limits}} if flip(rng, 0.8) else None
        pod = pod_spec(
            "good", container, nodeName=NODE, **optional(rng, activeDeadlineSeconds=[86400])
        )
        yield weighted(
            rng,
            (5, create("Pod", name, spec=pod)),
            (1, create("ConfigMap", name)),
            (1, create("Service", name, spec={"ports": [{"port": 80}]})),
            (1, create("PersistentVolumeClaim", name, spec=claim_spec())),
            (1, exit_pod(number, 0)),
            (2, delete(rng.choice(("Pod", "Pod", "Service", "PersistentVolumeClaim")), number)),
        )


def garbage(rng: Random) -> Iterator[Step]:
    names = ["a", "b", "c", "d"]
    for name in names:
        yield create("ConfigMap", name, optional(rng, finalizers=[[FINALIZER]]))
    for _ in range(4):
        owner, dependent = sorted(rng.sample(names, 2))
        yield add_owner(dependent, owner, blocks=flip(rng))
    for name in rng.choices(names, (3, 2, 1, 1), k=4):
        yield weighted(
            rng,
            (2, delete("ConfigMap", name, rng.choice(PROPAGATIONS))),
            (1, patch("ConfigMap", name, metadata={"finalizers": None})),
        )
    yield delete("Namespace", STORY)
