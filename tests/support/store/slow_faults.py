"""The faults of a run that looks for stalls: most grow in steps, and hit one member.

    2.000 disk leader 0.25,1,3 5 for 40.000      0.25 s at once, 1 s after 5 s, 3 s from 10 s on

They are written as those of `faults.py`. LEVELS follow each other every STEP seconds, and the last
one stays until the fault ends. A member is a name, `leader`, or `follower`: one that is healthy
when the fault begins. `*` is all other members.

    disk M LEVELS STEP          each fsync of M takes so many seconds
    disks LEVELS STEP           each fsync of every member does
    cpu M LEVELS STEP           M waits so many seconds for the CPU, whenever it has work
    lag A B LEVELS STEP         what A sends to B takes so many seconds longer
    rate A B LEVELS STEP        what A sends to B passes at so many kbit/s
    crash M                     M loses power
    isolate M                   nothing passes between M and the others
"""

from collections.abc import Sequence
from random import Random

from support.store.faults import LEADER, Fault

FOLLOWER = "follower"
OTHERS = "*"
KINDS = {"disk": 5, "disks": 2, "cpu": 3, "lag": 3, "rate": 5, "crash": 1, "isolate": 1}
_OF_A_LONE_MEMBER = {"disks": 6, "cpu": 1, "crash": 1}
_SUDDEN = ("crash", "isolate")
_WORST = {  # the range of the last level
    "disk": (0.3, 6.0),
    "disks": (3.2, 3.8),  # more than a client's attempt of 3 s; two fit into its limit of 10 s
    "cpu": (0.1, 4.0),
    "lag": (0.1, 4.0),
    "rate": (40.0, 300.0),
}
# Long enough for the bounds of `liveness.py` to apply. Slow disks have the widest, and cost least.
_LAST_LEVEL_S = (16.0, 24.0)
_LAST_LEVEL_OF_ALL_DISKS_S = (35.0, 45.0)


def generate(rng: Random, members: Sequence[str]) -> list[Fault]:
    """Return the faults of one run. They leave a majority healthy, unless it is a lone member."""
    weights = KINDS if len(members) > 1 else _OF_A_LONE_MEMBER
    first = _draw(rng, weights, rng.uniform(2.0, 3.0))
    if first.kind == "disks" or rng.random() < 0.7:
        return [first]
    of_one_member = {kind: weight for kind, weight in weights.items() if kind != "disks"}
    if len(members) == 5:
        at_s = first.at_s + rng.uniform(0.0, first.for_s)
    else:  # it meets the timeouts that the first has left behind
        at_s = first.at_s + first.for_s + rng.uniform(0.1, 5.0)
    return [first, _draw(rng, of_one_member, at_s)]


def _draw(rng: Random, weights: dict[str, int], at_s: float) -> Fault:
    (kind,) = rng.choices(list(weights), list(weights.values()))
    for_s = rng.uniform(*(_LAST_LEVEL_OF_ALL_DISKS_S if kind == "disks" else _LAST_LEVEL_S))
    arguments = _draw_victims(rng, kind)
    if kind not in _SUDDEN:
        levels = _draw_levels(rng, kind)
        step_s = rng.choice([2, 3, 6])
        for_s += step_s * (len(levels) - 1)
        arguments += (",".join(f"{round(level, 3):g}" for level in levels), str(step_s))
    return Fault(round(at_s, 3), kind, arguments, round(for_s, 3))


def _draw_victims(rng: Random, kind: str) -> tuple[str, ...]:
    if kind == "disks":
        return ()
    if kind not in ("lag", "rate"):
        return (rng.choice([LEADER, LEADER, FOLLOWER]),)
    ends = rng.choice([(LEADER, OTHERS), (OTHERS, FOLLOWER), (LEADER, FOLLOWER)])
    return ends if rng.random() < 0.75 else ends[::-1]  # entries flow away from the leader


def _draw_levels(rng: Random, kind: str) -> list[float]:
    """Return levels that get worse by one factor, of 2 to 4."""
    worst = rng.uniform(*_WORST[kind])
    factor = rng.uniform(2.0, 4.0)
    if kind == "rate":
        factor = 1 / factor
    return [worst / factor**before for before in reversed(range(rng.randint(3, 4)))]
