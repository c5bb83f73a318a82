"""What a rule demands of a client, apart from where it sends the request. Pure."""

from typing import NamedTuple

from wherry.addons.ingress.routing_table import BasicAuth, ForwardAuth, RoutingAction


class Restriction(NamedTuple):
    """The fields of a `RoutingAction` that keep clients out. `status` keeps out all of them."""

    allow: tuple[str, ...] = ()
    deny: tuple[str, ...] = ()
    auth: BasicAuth | None = None
    forward: ForwardAuth | None = None
    satisfy_any: bool = False
    requests_per_s: int = 0
    requests_per_min: int = 0
    requests_at_once: int = 0
    status: int = 0

    def includes(self, other: "Restriction") -> bool:
        """Tell whether every client that passes this one would pass `other` too."""
        if self.status or other == OPEN:
            return True
        if self.satisfy_any and not other.satisfy_any:
            return False
        return all(theirs == own for own, theirs in zip(self, other, strict=True) if theirs)


OPEN = Restriction()


def restriction_of(action: RoutingAction) -> Restriction:
    """Return what `action` demands."""
    has_login = bool(action.auth or action.forward)
    return Restriction(
        allow=action.allow,
        deny=action.deny,
        auth=action.auth,
        forward=action.forward,
        satisfy_any=action.satisfy_any and has_login and bool(action.allow),
        requests_per_s=action.requests_per_s,
        requests_per_min=action.requests_per_min,
        requests_at_once=action.requests_at_once,
        status=action.status,
    )
