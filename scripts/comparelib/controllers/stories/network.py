"""Stories of Services, their endpoints and their address ranges."""

from collections.abc import Iterator
from random import Random

from comparelib.controllers.snapshot import STORY
from comparelib.controllers.steps import (
    Step,
    create,
    delete,
    patch,
    set_kubelet,
)
from comparelib.controllers.stories.parts import (
    LABELS,
    NODE,
    flip,
    node,
    one_field,
    optional,
    pod_fault,
    pod_spec,
    weighted,
)
from wherry.api import Json


def _service_ports(rng: Random) -> list[Json]:
    return [
        {
            "name": f"p{port}",
            "port": port,
            **optional(rng, targetPort=(8080, "web", "web"), appProtocol=["http"]),
        }
        for port in range(80, rng.choice((81, 82)))
    ]


def endpoints(rng: Random) -> Iterator[Step]:
    fields = optional(
        rng,
        clusterIP=["None"],
        publishNotReadyAddresses=[True],
        trafficDistribution=("PreferClose", "PreferSameNode"),
    )
    yield node(labels=optional(rng, **{"topology.kubernetes.io/zone": ["a"]}))
    yield create(
        "Service",
        "app",
        optional(rng, labels=[LABELS]),
        spec={"selector": LABELS, "ports": _service_ports(rng), **fields},
    )
    for number in range(12):
        ports = [{"name": "web", "containerPort": rng.choice((8000, 8001))}]
        spec = pod_spec(
            rng.choice(("good", "good", "broken")),
            optional(rng, ports=[ports]),
            **optional(rng, hostname=["host"], subdomain=["app"]),
        )
        yield weighted(
            rng,
            (12 - number, create("Pod", f"pod{number}", {"labels": LABELS}, spec=spec)),
            (4, pod_fault(rng)),
            (1, patch("Pod", number, metadata={"labels": {"app": "other"}})),
            (1, patch("Service", "app", spec={"ports": _service_ports(rng)})),
            (1, set_kubelet(stops_slowly=flip(rng, 0.7))),
        )
    yield delete("Service", "app")


def _subsets(rng: Random) -> list[Json]:
    addresses = [
        {"ip": ip, **optional(rng, hostname=["host"], nodeName=[NODE])}
        for ip in rng.sample(("192.0.2.1", "192.0.2.2", "192.0.2.3", "2001:db8::1"), 3)
    ]
    ports = [{"port": rng.choice((80, 81)), **optional(rng, name=["web"], protocol=["UDP"])}]
    return [
        {
            "addresses": addresses[:2],
            "ports": ports,
            **optional(rng, notReadyAddresses=[addresses[2:]]),
        }
    ]


def mirroring(rng: Random) -> Iterator[Step]:
    yield create(
        "Service", "app", spec={"ports": [{"port": 80}], **optional(rng, clusterIP=["None"])}
    )
    yield create("Endpoints", "app", subsets=_subsets(rng))
    for _ in range(4):
        skip = {"endpointslice.kubernetes.io/skip-mirror": rng.choice(("true", None))}
        metadata = one_field(rng, labels=(skip, LABELS), annotations=[{"note": "a"}])
        yield weighted(
            rng,
            (1, patch("Endpoints", "app", subsets=_subsets(rng))),
            (1, patch("Endpoints", "app", metadata=metadata)),
        )
    yield delete(rng.choice(("Service", "Endpoints")), "app")


def service_cidr(rng: Random) -> Iterator[Step]:
    """The range is of IPv6, so that no Service of another story gets an address in it."""
    yield create("ServiceCIDR", STORY, spec={"cidrs": [f"fd00:{rng.randrange(1, 9999)}::/112"]})
    yield delete("ServiceCIDR", STORY)
