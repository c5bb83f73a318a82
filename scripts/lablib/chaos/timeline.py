"""The moments of an experiment: faults, elections and recoveries. Pure."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from wherry.api.times import parse_time

_LEADING: Final = re.compile(r"^I (\S+) \S+: leading member=\S+ term=(\d+)$", re.MULTILINE)


class Kind(StrEnum):
    FAULT = "fault"
    ELECTION = "election"
    WRITE = "first write"
    RECOVERY = "recovery"
    SABOTAGE = "sabotage"


@dataclass(frozen=True, slots=True, order=True)
class Moment:
    """Something that happened, in Unix time."""

    at: float
    kind: Kind
    text: str


def parse_elections(logs: Mapping[str, str], began: float) -> list[Moment]:
    """Return the leader at `began` and every later election, from each master's store log."""
    won = sorted(
        (parse_time(at), master, term)
        for master, log in logs.items()
        for at, term in _LEADING.findall(log)
    )
    moments = []
    for at, master, term in won:
        if at <= began:
            moments = [Moment(began, Kind.ELECTION, f"{master} leads in term {term}")]
        else:
            moments.append(Moment(at, Kind.ELECTION, f"{master} wins the election for term {term}"))
    return moments


def render(moments: Iterable[Moment], began: float) -> list[str]:
    return ["Timeline:", *(f"  {m.at - began:6.2f} s  {m.text}" for m in sorted(moments))]
