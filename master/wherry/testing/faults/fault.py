"""Faults, the requests that they hit, and the text that names both. Pure.

    crash at create secrets default/web
    conflict at update apps.example.com/status default/web #2

A request is named by verb, resource, object and count. Its position among all requests would change
from run to run, because operators have parallel workers. `#2` is the request that follows one
successful request of that name: refused attempts are not counted, since their number varies too.
"""

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from wherry.api.errors import ConfigError

WRITES: Final = ("create", "update", "patch", "delete", "deletecollection")
READS: Final = ("get", "list", "watch")
_LEASES: Final = "leases.coordination.k8s.io"
BACKGROUND: Final = frozenset({"events", "events.events.k8s.io", _LEASES})
"""Resources that are written all the time, by timers or for people."""
_TEXT: Final = re.compile(
    r"(\S+) at (\S+) (\S+)(?: (?:([^/]*)/)?(.+?))??(?: #([1-9][0-9]{0,8}))?", re.DOTALL
)


class Effect(StrEnum):
    """What happens at a request; docs/faults.md says when Kubernetes does the same."""

    CRASH = "crash"
    CONFLICT = "conflict"
    THROTTLE = "throttle"
    TIMEOUT = "timeout"
    LOST_REPLY = "lost-reply"
    LATE_WATCH = "late-watch"
    EXPIRED_WATCH = "expired-watch"
    STALE_READ = "stale-read"


REFUSALS: Final = (Effect.THROTTLE, Effect.TIMEOUT)
"""The effects that can also hit a read."""


@dataclass(frozen=True, slots=True)
class Call:
    """One request.

    Attributes:
        verb: As RBAC names it.
        resource: With group and subresource: `deployments.apps/scale`.
        namespace: "" for a cluster-scoped object, or for all namespaces.
        name: "" for a collection. `*` for a create whose name is to be generated.
        conditional: A write that states a resourceVersion; only such a write can conflict.
    """

    verb: str
    resource: str
    namespace: str = ""
    name: str = ""
    conditional: bool = False

    @property
    def whole(self) -> str:
        """The resource without the subresource."""
        return self.resource.partition("/")[0]

    @property
    def is_work(self) -> bool:
        """Whether it is a write that the sweep tries faults at: no Event, no renewal of a Lease."""
        if self.whole == _LEASES:
            return self.verb in ("create", "delete")
        return self.verb in WRITES and self.whole not in BACKGROUND


@dataclass(frozen=True, slots=True)
class Fault:
    """An effect at the `nth` request that matches.

    An empty field and the name `*` match everything, with two exceptions: no verb means every
    write, and no resource means all but the `BACKGROUND`.
    """

    effect: Effect
    verb: str = ""
    resource: str = ""
    namespace: str = ""
    name: str = ""
    nth: int = 1

    def __post_init__(self) -> None:
        """Refuse a fault that no request could get."""
        verbs: tuple[str, ...] = (*WRITES, *READS) if self.effect in REFUSALS else WRITES
        if self.effect is Effect.CONFLICT:
            verbs = ("update", "patch", "delete")
        if self.verb and self.verb not in verbs:
            raise ConfigError(
                f"the fault {self.effect} cannot hit the verb {self.verb!r}: "
                f"use one of {', '.join(verbs)}"
            )
        if self.nth < 1:
            raise ConfigError(f"requests are counted from 1, so nth cannot be {self.nth}")

    def matches(self, call: Call) -> bool:
        """Tell whether a request counts towards `nth`."""
        return (
            (call.verb == self.verb if self.verb else call.verb in WRITES)
            and (call.resource == self.resource if self.resource else call.whole not in BACKGROUND)
            and self.namespace in ("", call.namespace)
            and self.name in ("", "*", call.name)
        )

    def hits(self, call: Call, succeeded: int) -> bool:
        """Tell whether a request gets the fault, after so many matching requests have succeeded."""
        possible = call.conditional or self.effect is not Effect.CONFLICT
        return possible and succeeded + 1 >= self.nth and self.matches(call)

    def __str__(self) -> str:
        """Return the text that `parse_fault` reads."""
        place = f"{self.namespace}/{self.name or '*'}" if self.namespace else self.name
        count = f"#{self.nth}" if self.nth > 1 else ""
        words = (self.effect, "at", self.verb or "*", self.resource or "*", place, count)
        return " ".join(filter(None, words))


def parse_effect(text: str) -> Effect:
    """Read the name of an effect.

    Raises:
        ConfigError: there is no such effect.
    """
    try:
        return Effect(text)
    except ValueError:
        raise ConfigError(f"there is no fault {text!r}: use one of {', '.join(Effect)}") from None


def parse_fault(text: str) -> Fault:
    """Read `EFFECT at VERB RESOURCE [[NAMESPACE/]NAME] [#N]`.

    Raises:
        ConfigError: the text has another form.
    """
    found = _TEXT.fullmatch(text.strip())
    if found is None:
        raise ConfigError(
            f"cannot read the fault {text!r}: expected a text like "
            "'crash at create secrets default/web #2'"
        )
    effect, verb, resource, namespace, name, nth = found.groups("")
    verb, resource = ("" if word == "*" else word for word in (verb, resource))
    return Fault(parse_effect(effect), verb, resource, namespace, name, int(nth or 1))
