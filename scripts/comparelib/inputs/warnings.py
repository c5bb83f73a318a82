"""Values that are allowed but deprecated or probably a mistake, in each field that has their
name.
"""

from collections.abc import Iterator
from random import Random
from typing import Any

from comparelib.case import MERGE, Case, Request
from comparelib.inputs.fields import Path, field_paths, with_field, with_free_name
from comparelib.inputs.world import Sample, World, inert

_LABELS = (
    "beta.kubernetes.io/os",
    "failure-domain.beta.kubernetes.io/zone",
    "node-role.kubernetes.io/master",
)
_ANNOTATIONS = {
    "kubernetes.io/enforce-mountable-secrets": "true",
    "kubernetes.io/ingress.class": "a",
    "scheduler.alpha.kubernetes.io/critical-pod": "",
    "seccomp.security.alpha.kubernetes.io/pod": "runtime/default",
    "service.kubernetes.io/topology-aware-hints": "auto",
    "volume.beta.kubernetes.io/mount-options": "ro",
    "volume.beta.kubernetes.io/storage-class": "a",
}
_ADDRESSES = ("2001:DB8::1", "2001:db8:0:0::1", "2001:db8::1")
_RANGES = ("2001:DB8::/64", "2001:db8:0::/64")
_FILES = [[{"key": "k", "path": path} for path in ("a", other)] for other in ("a/", "a/b", "ab")]
_VALUES: dict[str, list[Any]] = {
    "nodeSelector matchLabels": [{label: "a"} for label in _LABELS],
    "matchExpressions.key matchLabelExpressions.key topologyKey": list(_LABELS),
    "metadata.annotations": [_ANNOTATIONS],
    "resources.limits resources.requests": [{name: "512m"} for name in ("memory", "storage")],
    "ip hostIP loadBalancerIP": list(_ADDRESSES),
    "externalIPs nameservers": [[address] for address in _ADDRESSES],
    "cidr podCIDR": list(_RANGES),
    "configMap.items secret.items": _FILES,
    "containers.ports initContainers.ports": [
        [{"containerPort": 80, "name": "http"}, {"containerPort": 80} | other]
        for other in ({}, {"hostPort": 80}, {"hostIP": "10.1.2.3"})
    ],
    "env imagePullSecrets": [[{"name": "a"}, {"name": "a"}]],
}
"""By the ends of the fields' paths."""


def cases(world: World, rng: Random) -> Iterator[Case]:
    places: dict[str, dict[str, list[Path]]] = {ends: {} for ends in _VALUES}
    endings = {ends: tuple(f".{end}" for end in ends.split()) for ends in _VALUES}
    for sample in world.samples:
        for path in field_paths(world, sample.schema):
            for ends, suffixes in endings.items():
                if path[0] != "status" and f".{'.'.join(path)}".endswith(suffixes):
                    places[ends].setdefault(sample.topic, []).append(path)
    while True:
        [ends] = rng.choices(list(places), [len(kinds) for kinds in places.values()])
        topic, paths = rng.choice(list(places[ends].items()))
        yield _create_and_patch(
            world, world.sample(topic), rng.choice(paths), rng.choice(_VALUES[ends])
        )


def _create_and_patch(world: World, sample: Sample, path: Path, value: Any) -> Case:
    new, stored = (
        with_field(world, obj, sample.schema, path, lambda *_: value)
        for obj in (with_free_name(sample.object), inert(sample.object))
    )
    patch = {path[0]: stored[path[0]]}
    return Case(
        [
            Request(f"{sample.topic} create", "POST", f"{sample.collection}?dryRun=All", new),
            Request(f"{sample.topic} patch", "PATCH", f"{sample.path}?dryRun=All", patch, MERGE),
        ]
    )
