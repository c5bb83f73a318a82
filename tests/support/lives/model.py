"""What a cluster must answer, and what a step back may change of that. Pure.

The model is a value for each fact: a Secret's content, whether a credential is accepted, whether
a namespace is fenced, which key encrypts. An ordinary step sets some values, and all others must
stay. A backup is a copy of the values. A restore brings a value back only as the manual allows:

    fact               goes back                               if its plan says
    Secret             unless etcd's objects are kept          lost, reverted or undeleted
    fence              the same                                protection ends, if it ends
    CA                 unless the credentials are kept         access returns, or lost
    encryption key     unless credentials or objects are kept  access returns, or protection ends
    join token         may end; an ended one returns only if the present is unknown
    a user's token     a removed user's only if the present is unknown, and then with `has access`

A plan that calls the present unknown covers every other change, but may say so only where a disk
was lost. The model reads the plan's printed lines, as an owner does, and none of Wherry's code.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

ABSENT: Final = "absent"
ACCEPTED: Final = "accepted"
REFUSED: Final = "refused"
FENCED: Final = "fenced"
IDENTITY: Final = "identity"
UNKNOWN: Final = "unknown: the present state"


class Kind(StrEnum):
    """The kind of a fact, and the function of `hosts.sh` that observes it."""

    SECRET = "secret"
    FENCE = "fence"
    USER_TOKEN = "user_token"
    JOIN_TOKEN = "join_token"
    CERTIFICATE = "certificate"
    ENCRYPTION_KEY = "encryption_key"


class Fact(NamedTuple):
    """A user's token is named USER-N."""

    kind: Kind
    name: str = ""

    @property
    def user(self) -> str:
        return self.name.rpartition("-")[0]


Values = Mapping[Fact, str]
KEY: Final = Fact(Kind.ENCRYPTION_KEY)
CREDENTIALS: Final = (Kind.USER_TOKEN, Kind.JOIN_TOKEN, Kind.CERTIFICATE)


@dataclass(frozen=True, kw_only=True)
class StepBack:
    """A restore of the values `saved`; `removed` has the tokens of the users who were removed."""

    plan: frozenset[str]
    saved: Values
    removed: frozenset[Fact] = frozenset()
    keeps_objects: bool = False
    keeps_credentials: bool = False

    def says(self, *lines: str) -> bool:
        """Tell whether the plan has one of the lines, or calls the present unknown."""
        return not self.plan.isdisjoint((*lines, UNKNOWN))


def parse_plan(output: str) -> frozenset[str]:
    """Return the lines of the plan in a command's output, without their explanations."""
    lines = output.partition("Plan")[2].splitlines()[1:]
    return frozenset(line.strip().partition("; ")[0] for line in lines if line.startswith("  "))


def allowed_values(fact: Fact, now: str, step: StepBack) -> set[str]:
    """Return what may be observed of a fact after a step back; it was `now` before."""
    then = step.saved.get(fact, REFUSED if fact.kind in CREDENTIALS else ABSENT)
    if fact.kind is Kind.USER_TOKEN:
        return _allowed_for_user(fact, now, then, step)
    if fact.kind is Kind.JOIN_TOKEN:
        return {REFUSED, now, *([then] if UNKNOWN in step.plan else [])}
    return {then if _may_go_back(fact, then, step) else now}


def _may_go_back(fact: Fact, then: str, step: StepBack) -> bool:
    match fact.kind:
        case Kind.SECRET:
            lines = (f"{w}: secrets/default/{fact.name}" for w in ("lost", "reverted", "undeleted"))
            return not step.keeps_objects and step.says(*lines)
        case Kind.FENCE:
            lines = (f"protection ends: fence {fact.name}", f"lost: namespaces/{fact.name}")
            return not step.keeps_objects and (then == FENCED or step.says(*lines))
        case Kind.ENCRYPTION_KEY:
            line = f"access returns: encryption key {then}"
            if then == IDENTITY:
                line = "protection ends: encryption secrets"
            return not (step.keeps_credentials or step.keeps_objects) and step.says(line)
        case _:
            return not step.keeps_credentials and _replaces("ca", step)


def _replaces(credential: str, step: StepBack) -> bool:
    return step.says(f"access returns: credential {credential}", f"lost: credential {credential}")


def _allowed_for_user(token: Fact, now: str, then: str, step: StepBack) -> set[str]:
    replaces_key = not step.keeps_credentials and _replaces("service-account", step)
    if now == ACCEPTED:
        secret = f"secrets/wherry-users/{token.user}"
        ends = step.says(f"lost: user {token.user}", f"lost: {secret}", f"reverted: {secret}")
        may_end = then == REFUSED and (ends or replaces_key)
        return {ACCEPTED, REFUSED} if may_end else {ACCEPTED}
    if token in step.removed:
        may_return = {UNKNOWN, f"has access: user {token.user}"} <= step.plan
    else:
        may_return = replaces_key
    return {ACCEPTED, REFUSED} if may_return and then == ACCEPTED else {REFUSED}
