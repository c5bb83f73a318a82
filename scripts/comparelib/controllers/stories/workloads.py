"""Stories of workloads that are scaled and updated while their pods fail."""

from collections.abc import Iterator
from random import Random

from comparelib.controllers.snapshot import ANY_NODE, STORY
from comparelib.controllers.steps import (
    Step,
    create,
    delete,
    patch,
    set_kubelet,
    taint,
)
from comparelib.controllers.stories.parts import (
    NODE,
    PROPAGATIONS,
    TOLERATION,
    claim_spec,
    flip,
    node,
    one_field,
    optional,
    pod_fault,
    template,
    weighted,
    workload,
)
from wherry.api import Json

_IMAGES = ("good", "good2", "good3", "broken", "broken2")


def _common_fields(rng: Random) -> Json:
    return optional(rng, minReadySeconds=(0, 30), revisionHistoryLimit=(0, 1, 5))


def deployment(rng: Random) -> Iterator[Step]:
    bounds = optional(rng, maxSurge=(1, 2, "50%"), maxUnavailable=(0, 1, "50%"))
    strategies = [
        {"type": "Recreate"},
        {"rollingUpdate": bounds},
        {"rollingUpdate": {"maxSurge": 0}},
    ]
    yield node()
    yield workload(
        "Deployment",
        **_common_fields(rng),
        **optional(rng, replicas=(2, 3, 5), strategy=strategies),
    )
    for _ in range(10):
        yield weighted(
            rng,
            (4, patch("Deployment", "app", spec={"template": template(rng.choice(_IMAGES))})),
            (3, patch("Deployment", "app", spec={"replicas": rng.randrange(6)})),
            (1, patch("Deployment", "app", spec={"paused": flip(rng)})),
            (1, set_kubelet(stops_slowly=flip(rng))),
            (3, pod_fault(rng)),
        )
    yield delete("Deployment", "app", rng.choice(PROPAGATIONS))


def replicas(rng: Random) -> Iterator[Step]:
    kind = rng.choice(("ReplicaSet", "ReplicationController"))
    yield node()
    yield workload(kind, **optional(rng, replicas=(0, 2, 4), minReadySeconds=(30, 86400)))
    for _ in range(9):
        labels = {"app": rng.choice(("app", "other"))}
        yield weighted(
            rng,
            (2, patch(kind, "app", spec={"replicas": rng.randrange(5)})),
            (2, patch("Pod", rng.randrange(60), metadata={"labels": labels})),
            (1, set_kubelet(stops_slowly=flip(rng))),
            (3, pod_fault(rng)),
        )
    yield delete(kind, "app", rng.choice(PROPAGATIONS))


def stateful_set(rng: Random) -> Iterator[Step]:
    strategies = [
        {},
        {"type": "OnDelete"},
        {"type": "RollingUpdate"},
        {"type": "RollingUpdate", "rollingUpdate": optional(rng, partition=(1, 2))},
    ]
    retention = optional(rng, whenScaled=["Delete"], whenDeleted=["Delete"])
    fields = _common_fields(rng) | optional(
        rng, podManagementPolicy=["Parallel"], ordinals=[{"start": 1}], serviceName=["app"]
    )
    if flip(rng, 0.7):
        fields["volumeClaimTemplates"] = [
            {"metadata": {"name": "data"}, "spec": claim_spec(volumeName="none")}
        ]
        fields["persistentVolumeClaimRetentionPolicy"] = retention
    yield node()
    yield workload(
        "StatefulSet",
        replicas=rng.choice((3, 4)),
        template=template(nodeName=NODE),  # so that its PVCs need no volumes
        updateStrategy=rng.choices(strategies, (1, 1, 2, 2))[0],
        **fields,
    )
    for _ in range(12):
        yield weighted(
            rng,
            (3, patch("StatefulSet", "app", spec={"template": template(rng.choice(_IMAGES))})),
            (2, patch("StatefulSet", "app", spec={"replicas": rng.randrange(1, 5)})),
            (1, set_kubelet(stuck_pods=(f"app-{rng.randrange(4)}",))),
            (6, pod_fault(rng)),
        )
    yield delete("StatefulSet", "app", rng.choice(PROPAGATIONS))


def _daemon_template(rng: Random, images: tuple[str, ...]) -> Json:
    if flip(rng):
        return template(f"{rng.choice(images)}.tolerant", tolerations=[TOLERATION])
    return template(rng.choice(images), tolerations=None)


def daemon_set(rng: Random) -> Iterator[Step]:
    """Kubernetes updates nodes in random order, so an update gets stuck only among equal nodes."""
    strategies = [
        {"type": "OnDelete"},
        {"rollingUpdate": {"maxUnavailable": rng.choice((2, "50%"))}},
        {"rollingUpdate": {"maxUnavailable": 0, "maxSurge": rng.choice((1, "50%"))}},
    ]
    has_taints = flip(rng)
    images = ("good", "good2", "good3") if has_taints else (*_IMAGES, "fatal", "fatal2")
    for number in range(3):
        yield node(f"{NODE if has_taints else ANY_NODE}{number}")
    yield workload(
        "DaemonSet",
        template=_daemon_template(rng, ("good",)),
        **_common_fields(rng),
        **optional(rng, updateStrategy=strategies),
    )
    for _ in range(9):
        name = f"{NODE}{rng.randrange(3)}"
        node_change = weighted(
            rng,
            (4, taint(name, rng.choice(("NoSchedule", "NoSchedule", "NoExecute", None)))),
            (1, patch("Node", name, metadata={"labels": {"story": rng.choice((STORY, None))}})),
            (1, patch("Node", name, spec={"unschedulable": flip(rng)})),
        )
        yield weighted(
            rng,
            (3, patch("DaemonSet", "app", spec={"template": _daemon_template(rng, images)})),
            (3, node_change if has_taints else pod_fault(rng)),
            (1, delete("Pod", rng.randrange(60))),
        )
    yield delete("DaemonSet", "app", rng.choice(PROPAGATIONS))


def autoscaler(rng: Random) -> Iterator[Step]:
    """No metrics are served: this compares the bounds, and what is said without metrics."""
    kind = rng.choice(("Deployment", "ReplicaSet", "StatefulSet"))
    target = {"apiVersion": "apps/v1", "kind": kind, "name": "app"}
    yield node()
    yield workload(kind, **optional(rng, replicas=(0, 2, 5)))
    yield create(
        "HorizontalPodAutoscaler",
        "app",
        spec={"scaleTargetRef": target, "maxReplicas": 3, **optional(rng, minReplicas=(1, 2))},
    )
    for _ in range(4):
        bound = one_field(rng, minReplicas=(None, 2, 3), maxReplicas=(3, 4))
        yield weighted(
            rng,
            (1, patch("HorizontalPodAutoscaler", "app", spec=bound)),
            (1, patch(kind, "app", spec={"replicas": rng.randrange(6)})),
        )
    yield delete(kind, "app")
