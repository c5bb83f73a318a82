"""Which faults a sweep tries, given the runs without a fault. Pure."""

import shlex
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace

from wherry.testing.faults.fault import Call, Effect, Fault
from wherry.testing.faults.state import State


@dataclass(frozen=True, slots=True)
class Outcome:
    """One run of a test.

    Attributes:
        state: The end state.
        writes: The operator's successful writes, in order.
        watched: The resources that the operator watched.
        reads_cache: The operator sent a read that allows old data, such as `resourceVersion=0`.
        reached: The run's fault happened.
        destroyed: Objects that the test left behind, and the operator deleted on a stale read.
    """

    state: State = field(default_factory=dict)
    writes: tuple[Call, ...] = ()
    watched: frozenset[str] = frozenset()
    reads_cache: bool = False
    reached: bool = False
    destroyed: tuple[str, ...] = ()


def plan(clean: Sequence[Outcome], effects: Collection[Effect]) -> list[Fault]:
    """Return each of the effects at each write of the first run at which it is possible.

    A namespace or name that the other runs did not write is random, and matches any other.
    """
    first = clean[0]
    faults = []
    for index, call in enumerate(first.writes):
        namespace, name = call.namespace, call.name
        if not all(any(w.namespace == namespace for w in run.writes) for run in clean):
            namespace = ""
        if not all(any(w.name == name for w in run.writes) for run in clean):
            name = "*"
        fault = Fault(Effect.CRASH, call.verb, call.resource, namespace, name)
        nth = sum(map(fault.matches, first.writes[: index + 1]))
        faults += [
            replace(fault, effect=effect, nth=nth)
            for effect in Effect
            if effect in effects and _is_possible(effect, call, first)
        ]
    return faults


def _is_possible(effect: Effect, call: Call, run: Outcome) -> bool:
    match effect:
        case Effect.CONFLICT:
            return call.conditional
        case Effect.LATE_WATCH:
            return call.whole in run.watched
        case Effect.EXPIRED_WATCH:
            return bool(run.watched)
        case Effect.STALE_READ:
            return run.reads_cache
        case _:
            return True


def replay_line(test: str, fault: Fault) -> str:
    """Return the shell command that runs a test with one fault."""
    return shlex.join(["pytest", test, f"--wherry-fault={fault}"])
