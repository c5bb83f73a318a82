"""Generates cases from a seed. Each family has a file, and draws from a random source of its own.

Begin with `world.py`, which has the kinds, schemas and stored samples that the families build on.
`fields.py` is a typical family. `schemas.py` is no family: it makes random schemas for `apply.py`.

Neither server may be made to call anybody but the command's own conversion webhook. So a webhook,
APIService or definition with a generated address is only ever sent as a dry run, and the stored
samples of these kinds name nobody to call. ComponentStatuses are never read:
kube-apiserver would probe the ports of a scheduler and a controller manager on this machine.
"""

from collections.abc import Callable, Iterator, Sequence
from random import Random

from comparelib.case import Case
from comparelib.inputs import (
    access,
    apply,
    custom,
    fields,
    managers,
    mutations,
    options,
    pairs,
    tables,
    warnings,
)
from comparelib.inputs.world import World
from comparelib.session import Session

Family = Callable[[World, Random], Iterator[Case]]
"""Yields the cases that prepare, and then others without end."""
FAMILIES: dict[str, tuple[Family, int]] = {
    "fields": (fields.cases, 40),
    "pairs": (pairs.cases, 2),
    "write-back": (fields.write_backs, 3),
    "managers": (managers.cases, 4),
    "custom": (custom.cases, 12),
    "options": (options.cases, 6),
    "discovery": (options.discovery, 1),
    "access": (access.cases, 6),
    "apply": (apply.cases, 2),
    "mutations": (mutations.cases, 2),
    "warnings": (warnings.cases, 2),
    "tables": (tables.cases, 1),
}
"""With the share of cases that each one has."""
CUSTOM_KINDS = ("apply", "mutations", "warnings", "tables")
"""The families of `--only custom-kinds`."""


def cases(session: Session, seed: int, names: Sequence[str]) -> Iterator[Case]:
    world = World(session)
    rng = Random(seed)  # noqa: S311
    yield from world.prepare()
    streams = [FAMILIES[name][0](world, Random(f"{seed} {name}")) for name in names]  # noqa: S311
    for stream in streams:
        for case in stream:
            yield case
            if not case.prepares:
                break
    weights = [FAMILIES[name][1] for name in names]
    while True:
        yield from (next(stream) for stream in rng.choices(streams, weights, k=3000))
        yield from world.renew_events()
