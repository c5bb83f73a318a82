"""Stories of PersistentVolumes, their claims and the pods that use them."""

from collections.abc import Iterator
from random import Random

from comparelib.controllers.snapshot import STORY
from comparelib.controllers.steps import (
    Step,
    create,
    delete,
    patch,
)
from comparelib.controllers.stories.parts import (
    LABELS,
    SELECTOR,
    claim_spec,
    flip,
    node,
    one_field,
    optional,
    pod_spec,
    weighted,
)
from wherry.api import Json

_DRIVER = "csi.example.com"
_MODES = (["ReadWriteOnce"], ["ReadWriteOnce"], ["ReadWriteMany"])


def _volume(rng: Random, number: int) -> Step:
    name = f"STORY-volume{number}"
    spec = {
        "storageClassName": STORY,
        "capacity": {"storage": f"{number + 1}Gi"},  # all differ, so that one fits best
        "accessModes": rng.choice(_MODES),
        "csi": {"driver": _DRIVER, "volumeHandle": name},
        **optional(rng, persistentVolumeReclaimPolicy=("Retain", "Delete")),
    }
    return create("PersistentVolume", name, optional(rng, labels=[LABELS]), spec=spec)


def _claim_spec(rng: Random) -> Json:
    rare = one_field(
        rng,
        selector=[SELECTOR],
        volumeMode=["Block"],
        volumeAttributesClassName=[STORY],
        volumeName=["STORY-volume1"],
    )
    return claim_spec(
        rng.choice(("1Gi", "2Gi")),
        storageClassName=STORY,
        accessModes=rng.choice(_MODES),
        **(rare if flip(rng, 0.4) else {}),
    )


def volumes(rng: Random) -> Iterator[Step]:
    yield node()
    yield create(
        "StorageClass",
        STORY,
        provisioner=rng.choice((_DRIVER, "kubernetes.io/no-provisioner")),
        allowVolumeExpansion=True,
        **optional(rng, volumeBindingMode=["WaitForFirstConsumer"]),
    )
    yield create("VolumeAttributesClass", STORY, driverName=_DRIVER, parameters={"speed": "1"})
    for number in range(3):
        yield _volume(rng, number)
    for name in ("a", "b"):
        yield create("PersistentVolumeClaim", name, spec=_claim_spec(rng))
    for number in range(8):
        claim = rng.choice("ab")
        source = one_field(
            rng,
            persistentVolumeClaim=[{"claimName": claim}],
            ephemeral=[{"volumeClaimTemplate": {"spec": _claim_spec(rng)}}],
        )
        mounts = {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}
        spec = pod_spec("good", mounts, volumes=[{"name": "data", **source}])
        kind = rng.choice(
            ("Pod", "PersistentVolumeClaim", "PersistentVolume", "VolumeAttributesClass")
        )
        yield weighted(
            rng,
            (4, create("Pod", f"pod{number}", spec=spec)),
            (4, delete(kind, number)),
            (
                1,
                patch(
                    "PersistentVolumeClaim",
                    claim,
                    spec={"resources": {"requests": {"storage": "9Gi"}}},
                ),
            ),
        )
