"""Objects and random choices that the families share."""

from collections.abc import Sequence
from random import Random
from typing import Any

from comparelib.controllers import kubelet
from comparelib.controllers.snapshot import STORY
from comparelib.controllers.steps import Step, create, delete, exit_pod, set_ready
from wherry.api import Json

NODE = "STORY-node"
FINALIZER = "example.com/keep"
LABELS = {"app": "app"}
SELECTOR = {"matchLabels": LABELS}
TOLERATION = {"key": "reserved", "operator": "Exists"}
PROPAGATIONS = ("Background", "Foreground", "Orphan")


def optional(rng: Random, **choices: Sequence[Any]) -> Json:
    """Draw a value for each field, and leave half of the fields absent."""
    return {name: rng.choice(values) for name, values in choices.items() if flip(rng)}


def one_field(rng: Random, **choices: Sequence[Any]) -> Json:
    name = rng.choice(list(choices))
    return {name: rng.choice(choices[name])}


def flip(rng: Random, chance: float = 0.5) -> bool:
    return rng.random() < chance


def weighted(rng: Random, *steps: tuple[int, Step]) -> Step:
    return rng.choices([step for _, step in steps], [weight for weight, _ in steps])[0]


def node(name: str = NODE, labels: Json | None = None, cpu: int = 8) -> Step:
    room = {"cpu": str(cpu), "memory": "8Gi", "pods": "50"}
    metadata = {
        "labels": {"story": STORY, "kubernetes.io/hostname": name, **(labels or {})},
        "annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"},
    }
    status = {"capacity": room, "allocatable": room, **kubelet.readiness(ready=True)}
    return create("Node", name, metadata, status=status)


def pod_spec(image: str = "good", container: Json | None = None, **fields: Any) -> Json:
    containers = [{"name": "c", "image": image, **(container or {})}]
    return {"nodeSelector": {"story": STORY}, "containers": containers, **fields}


def template(image: str = "good", **fields: Any) -> Json:
    return {"metadata": {"labels": LABELS}, "spec": pod_spec(image, **fields)}


def workload(kind: str, **fields: Any) -> Step:
    selector = LABELS if kind == "ReplicationController" else SELECTOR
    return create(
        kind,
        "app",
        spec={"selector": selector, "template": template(), **fields},
    )


def claim_spec(size: str = "1Gi", **fields: Any) -> Json:
    return {
        "storageClassName": "",  # only Wherry has a default class
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": size}},
        **fields,
    }


def pod_fault(rng: Random) -> Step:
    target = rng.randrange(60)
    return weighted(
        rng,
        (4, delete("Pod", target)),
        (3, set_ready("Pod", target, ready=False)),
        (1, set_ready("Pod", target, ready=True)),
        (1, exit_pod(target, rng.choice((0, 1)))),
    )
