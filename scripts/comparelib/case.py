"""Requests and cases, as values that can be printed, shrunk and sent again."""

from typing import Any

import msgspec

Object = dict[str, Any]
JSON = "application/json"
MERGE = "application/merge-patch+json"
STRATEGIC = "application/strategic-merge-patch+json"
JSON_PATCH = "application/json-patch+json"
APPLY = "application/apply-patch+yaml"
CUSTOM_GROUP = "compare.test"
FRESH = "fresh-name"
"""Stands for a name that is new each time a case is sent."""


class Request(msgspec.Struct, frozen=True, omit_defaults=True):
    """One request. `topic` begins the line of a difference: the kind and what is done to it."""

    topic: str
    method: str
    path: str
    body: Any = None
    media: str = JSON
    user: str = ""
    """The user that the administrator's client impersonates."""
    writes_back: bool = False
    """The body is a merge patch. Each server gets its own last object, changed by that patch."""
    later: bool = False
    """It is sent in the next second, so that a field manager's time would change."""
    as_table: bool = False
    whole: bool = False
    """Shrinking leaves the body as it is."""
    probe: "Request | None" = None
    """Succeeds once a server has put this request into effect; the case waits for that."""


class Case(msgspec.Struct, frozen=True, omit_defaults=True):
    """Requests in order; `leaves` is the path of an object to delete afterwards."""

    requests: list[Request]
    leaves: str = ""
    prepares: bool = False
    """It stores what other cases need, so it is sent only once."""


def merged(target: Any, patch: Any) -> Any:
    """Return `target` with a merge patch in it."""
    if not isinstance(patch, dict):
        return patch
    out = dict(target) if isinstance(target, dict) else {}
    for name, value in patch.items():
        out[name] = merged(out.get(name), value)
        if value is None:
            del out[name]
    return out
