"""Keeps the faults that a test has injected, and decides which API request gets which. Pure."""

from collections.abc import Callable
from dataclasses import dataclass, field

from wherry.testing.faults.fault import BACKGROUND, Call, Fault


@dataclass(slots=True, eq=False)
class Rule:
    """An injected fault with its counters: it hits `times` requests of `user` ("": any operator).

    Attributes:
        succeeded: Matching requests that have succeeded.
        taken: Requests that have the fault, including those still under way.
        given: Requests that have had it.
        marked: For a stale read, how the operator's API server will lag.
    """

    user: str
    fault: Fault
    times: int = 1
    succeeded: int = 0
    taken: int = 0
    given: int = 0
    marked: "Hold | None" = None


@dataclass(frozen=True, slots=True)
class Hold:
    """A fault that withholds the events of `user`'s watches on `resource` ("": all) for a while.

    Attributes:
        expires: At the end the watches get 410, and not their events.
        revision: Unless 0, reads that allow old data see this revision meanwhile.
        cuts: At the end the watches close without an error, and without their events.
    """

    user: str
    resource: str = ""
    expires: bool = False
    revision: int = 0
    cuts: bool = False


@dataclass(slots=True)
class Record:
    """The requests that the operators have made, from which a `plan.Outcome` is built.

    Attributes:
        sweeping: Unless set, `calls` has only the operators' writes.
        distinct: Requests with the process's id. An operator that only repeats itself is idle.
        refused: A request that a fault has failed, until the operator sends it again.
    """

    sweeping: bool = False
    calls: list[Call] = field(default_factory=list)
    reads_cache: bool = False
    harms: list[str] = field(default_factory=list)
    distinct: set[tuple[int, Call]] = field(default_factory=set)
    refused: Call | None = None


class Schedule:
    """The injected faults (`Rule`) and withheld watches (`Hold`) of one test cluster.

    Args:
        pid_of: Returns the id of the process that the test has started as a user, or 0.
    """

    def __init__(self, pid_of: Callable[[str], int]) -> None:
        self._pid_of = pid_of
        self.rules: list[Rule] = []
        self.holds: dict[int, Hold] = {}
        self.record = Record()
        self._last_hold = 0

    def is_victim(self, chosen: str, user: str) -> bool:
        """Tell whether a fault aimed at the user `chosen` ("": any operator) applies to `user`."""
        return user == chosen if chosen else bool(self._pid_of(user))

    def is_test(self, user: str) -> bool:
        """Tell whether a sweep counts `user` as the test, which is any user but an operator."""
        return self.record.sweeping and not self._pid_of(user)

    def _concerns(self, rule: Rule, user: str) -> bool:
        return rule.fault.by_test or self.is_victim(rule.user, user)

    def take(self, user: str, call: Call) -> Rule | None:
        """Return the first fault rule that hits `call`, and use up one of its `times`; or None."""
        if self._pid_of(user) and call.whole not in BACKGROUND:
            self.record.distinct.add((self._pid_of(user), call))
        if call == self.record.refused:
            self.record.refused = None
        for rule in self.rules:
            due = rule.taken < rule.times and rule.fault.hits(call, rule.succeeded)
            if due and self._concerns(rule, user):
                rule.taken += 1
                return rule
        return None

    def succeed(self, user: str, call: Call) -> None:
        """Count a successful request towards matching rules' `nth`; record it if relevant."""
        for rule in self.rules:
            if self._concerns(rule, user) and rule.fault.matches(call):
                rule.succeeded += 1
        if call.by_test:
            is_kept = call.is_work
        else:
            is_swept = self.record.sweeping and call.whole not in BACKGROUND
            is_kept = bool(self._pid_of(user)) and (call.is_work or is_swept)
        if is_kept:
            self.record.calls.append(call)

    def hold(self, hold: Hold) -> int:
        """Register a `Hold` on watch events, and return the number under which it is kept."""
        self._last_hold += 1
        self.holds[self._last_hold] = hold
        return self._last_hold

    def covers(self, hold: Hold, user: str, resource: str) -> bool:
        """Tell whether `hold` applies to the reads and watches of `user` on `resource`."""
        return self.is_victim(hold.user, user) and hold.resource in ("", resource)

    def is_held(self, user: str, resource: str) -> bool:
        """Tell whether a hold is withholding the events of `user`'s watches on `resource`."""
        return any(self.covers(hold, user, resource) for hold in self.holds.values())

    def stale_revision(self, user: str, resource: str, not_older_than: str) -> int:
        """Return the past revision at which to serve a read, or 0 to serve current data.

        `not_older_than` is the read's resourceVersion. Without one the read is consistent; with
        one it must not see an older revision (Kubernetes' "API concepts", "Resource versions").
        """
        if (least := number_of(not_older_than)) < 0:
            return 0
        if self._pid_of(user) and not_older_than == "0":
            self.record.reads_cache = True
        past = (hold.revision for hold in self.holds.values() if self.covers(hold, user, resource))
        return min((each for each in past if each >= max(1, least)), default=0)


def number_of(revision: str) -> int:
    """Parse a request's resourceVersion as a number; return -1 if it is empty or malformed."""
    return int(revision) if revision.isascii() and revision.isdigit() and len(revision) < 19 else -1
