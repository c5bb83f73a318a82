"""What a test may cost in its size of run, so that the runs do not grow back."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from testlib import default_run
from testlib.default_run import Part, Row
from testlib.layout import tier_of

_ONE_PROCESS_S: Final = 5.0
_MAIN_PATH_S: Final = 20.0
_REST_S: Final = 60.0
_LAB_S: Final = 150.0
"""CPU seconds. Each is about 2.5 times what the dearest test of its kind takes at 2.6 GHz."""


@dataclass(frozen=True, slots=True)
class Cost:
    """A test's time, with that of the processes that it starts."""

    test: str
    cpu_s: float
    wall_s: float


def parse_costs(text: str) -> list[Cost]:
    """Read what `costs.py` has written."""
    rows = (line.split("\t", 2) for line in text.splitlines())
    return [Cost(test, float(cpu_s), float(wall_s)) for cpu_s, wall_s, test in rows]


def over_budget(costs: Iterable[Cost], rows: Sequence[Row]) -> list[str]:
    """Return a line for each test that is too dear, with the remedy."""
    lines = []
    for cost in costs:
        if cost.cpu_s <= _ONE_PROCESS_S or not cost.test.startswith("tests/"):
            continue
        is_default = default_run.part_of(cost.test, rows) is Part.DEFAULT
        budget_s = _budget_s(tier_of(cost.test), is_default=is_default)
        if cost.cpu_s > budget_s:
            remedy = f"leave it out in {default_run.TABLE}" if is_default else "mark it `release`"
            lines.append(
                f"EXPENSIVE {cost.test} took {cost.cpu_s:.0f} CPU seconds, and may take "
                f"{budget_s:.0f}. Make it cheaper, or {remedy}."
            )
    return lines


def _budget_s(tier: str, *, is_default: bool) -> float:
    if tier == "cluster":  # the first test pays for the lab's start
        return _LAB_S
    if not is_default:
        return _REST_S
    return _ONE_PROCESS_S if tier in ("unit", "arch") else _MAIN_PATH_S
