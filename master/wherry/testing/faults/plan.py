"""Which faults a sweep tries, and how it judges a run. Pure."""

import shlex
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace

from wherry.testing.faults.fault import Call, Effect, Fault
from wherry.testing.faults.state import State, differences


@dataclass(frozen=True, slots=True)
class Outcome:
    """One run of a test.

    Attributes:
        state: The end state.
        writes: The operator's successful writes, in order.
        watched: The resources that the operator watched.
        reads_cache: The operator sent a read that allows old data, such as `resourceVersion=0`.
        rests: In the end the operator was running, and the cluster was quiet.
        reached: The run's fault happened.
        destroyed: Objects that the test left behind, and the operator deleted on a stale read.
    """

    state: State = field(default_factory=dict)
    writes: tuple[Call, ...] = ()
    watched: frozenset[str] = frozenset()
    reads_cache: bool = False
    rests: bool = True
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


def complaints(clean: Sequence[Outcome], run: Outcome) -> list[str]:
    """Return a line for each way in which a run with a fault ended worse than the clean runs."""
    lines = [f"the operator deleted {key}" for key in run.destroyed]
    if not run.rests and all(each.rests for each in clean):
        lines.append("the operator does not come to rest: it keeps writing, or fails to start")
    return lines + differences([each.state for each in clean], run.state)


def replay_line(test: str, fault: Fault) -> str:
    """Return the shell command that runs a test with one fault."""
    return shlex.join(["pytest", test, f"--wherry-fault={fault}"])
