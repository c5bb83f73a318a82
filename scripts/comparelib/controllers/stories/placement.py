"""Stories of nodes and the scheduler. Scores are not compared, so no pod has a free choice."""

from collections.abc import Iterator
from random import Random

from comparelib.controllers.kubelet import AGE_HOURS
from comparelib.controllers.snapshot import STORY
from comparelib.controllers.steps import (
    Step,
    create,
    delete,
    exit_pod,
    patch,
    set_kubelet,
    set_ready,
    taint,
)
from comparelib.controllers.stories.parts import (
    LABELS,
    NODE,
    SELECTOR,
    TOLERATION,
    flip,
    node,
    one_field,
    optional,
    pod_spec,
    weighted,
)
from wherry.api import Json

_HOST = "kubernetes.io/hostname"


def _requests(cpu: int) -> Json:
    return {"resources": {"requests": {"cpu": str(cpu)}}}


def nodes(rng: Random) -> Iterator[Step]:
    yield node()
    for number in range(8):
        toleration = (
            TOLERATION | {"effect": "NoExecute"} | optional(rng, tolerationSeconds=(0, 3600))
        )
        spec = pod_spec(nodeName=NODE, **optional(rng, tolerations=[[toleration]]))
        yield weighted(
            rng,
            (8 - number, create("Pod", f"pod{number}", spec=spec)),
            (3, taint(NODE, rng.choice(("NoExecute", "NoSchedule", None)))),
            (1, patch("Node", NODE, spec={"unschedulable": flip(rng)})),
            (1, set_kubelet(stops_slowly=flip(rng))),
        )
    yield set_ready("Node", NODE, ready=False)
    out_of_service = {"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}
    yield weighted(
        rng,
        (1, set_ready("Node", NODE, ready=True)),
        (1, patch("Node", NODE, spec={"taints": [out_of_service]})),
    )


def _constraint(rng: Random) -> Json:
    term = {"labelSelector": SELECTOR, "topologyKey": rng.choice((_HOST, "rack"))}
    required = "requiredDuringSchedulingIgnoredDuringExecution"
    rack = {"key": "rack", "operator": rng.choice(("In", "NotIn")), "values": ["STORY-a"]}
    spread = term | {"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}
    affinities = [
        {"podAffinity": {required: [term]}},
        {"podAntiAffinity": {required: [term]}},
        {"nodeAffinity": {required: {"nodeSelectorTerms": [{"matchExpressions": [rack]}]}}},
    ]
    return optional(
        rng,
        affinity=affinities,
        tolerations=[[TOLERATION]],
        topologySpreadConstraints=[[spread | optional(rng, minDomains=[2])]],
    )


def scheduling(rng: Random) -> Iterator[Step]:
    """Each pod may use one node."""
    for number in range(2):
        yield node(f"{NODE}{number}", optional(rng, rack=("STORY-a", "STORY-b")), cpu=3)
    for number in range(12):
        name = f"{NODE}{rng.randrange(2)}"
        container = _requests(rng.randrange(3)) | optional(
            rng, ports=[[{"containerPort": 80, "hostPort": rng.choice((80, 81))}]]
        )
        spec = pod_spec("good", container, nodeSelector={_HOST: name}, **_constraint(rng))
        yield weighted(
            rng,
            (6, create("Pod", f"pod{number}", optional(rng, labels=[LABELS]), spec=spec)),
            (2, delete("Pod", number)),
            (1, exit_pod(number, 0)),
            (1, taint(name, rng.choice(("NoSchedule", None)))),
            (1, patch("Node", name, metadata={"labels": {"rack": "STORY-a"}})),
        )


def preemption(rng: Random) -> Iterator[Step]:
    """Two full nodes, whose pods all have different ages."""
    yield create("PriorityClass", "STORY-low", value=10)
    yield create(
        "PriorityClass",
        "STORY-high",
        value=100,
        **optional(rng, preemptionPolicy=("Never", "PreemptLowerPriority", "PreemptLowerPriority")),
    )
    for number in range(2):
        yield node(f"{NODE}{number}", cpu=2)
    for number, age in enumerate(rng.sample(range(1, 99), 4)):
        metadata = {"annotations": {AGE_HOURS: str(age)}, **optional(rng, labels=[LABELS])}
        spec = pod_spec(
            "good",
            _requests(1),
            nodeName=f"{NODE}{number % 2}",
            **optional(rng, priorityClassName=["STORY-low"]),
        )
        yield create("Pod", f"pod{number}", metadata, spec=spec)
    if flip(rng, 0.3):
        yield create("PodDisruptionBudget", "app", spec={"selector": SELECTOR, "minAvailable": 4})
    for number in range(2):
        spec = pod_spec("good", _requests(rng.choice((1, 2))), priorityClassName="STORY-high")
        yield create("Pod", f"urgent{number}", spec=spec)


def devices(rng: Random) -> Iterator[Step]:
    """Two pods compete for one device, or share its claim."""
    pool = {"name": STORY, "generation": 1, "resourceSliceCount": 1}
    exactly = {"deviceClassName": STORY, **optional(rng, allocationMode=("All", "ExactCount"))}
    claim = {"devices": {"requests": [{"name": "gpu", "exactly": exactly}]}}
    yield node()
    yield create("DeviceClass", STORY, spec={})
    yield create(
        "ResourceSlice",
        STORY,
        spec={
            "driver": "gpu.example.com",
            "nodeName": NODE,
            "pool": pool,
            "devices": [{"name": "gpu"}],
        },
    )
    yield create(
        "ResourceClaimTemplate",
        "own",
        spec={"spec": claim, **optional(rng, metadata=[{"labels": LABELS}])},
    )
    yield create("ResourceClaim", "shared", spec=claim)
    for number in range(3):
        source = one_field(rng, resourceClaimName=["shared"], resourceClaimTemplateName=["own"])
        yield create(
            "Pod", f"pod{number}", spec=pod_spec(resourceClaims=[{"name": "gpu", **source}])
        )
        if number:
            yield rng.choice((delete("Pod", rng.randrange(2)), exit_pod(0, 0)))
