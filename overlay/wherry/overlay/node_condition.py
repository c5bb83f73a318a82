"""The Node's condition NetworkUnavailable, which a network plug-in keeps. Pure.

While it is True, the node has a taint and gets no new pods. Calico sets it whenever its pod ends,
so the plug-in that follows has to clear it, as flanneld does. Its reason also tells `wherry why`
which plug-in has last set up the node.
"""

from typing import Any, Final

import msgspec

from wherry.api.objects import Condition, Node
from wherry.api.times import format_time

NETWORK_UNAVAILABLE: Final = "NetworkUnavailable"
OVERLAY_IS_UP: Final = "WherryOverlayIsUp"


def network_condition(node: Node) -> Condition | None:
    """Return the Node's condition NetworkUnavailable; None if no plug-in has written it."""
    return next((each for each in node.status.conditions if each.type == NETWORK_UNAVAILABLE), None)


def network_available_patch(node: Node, now: float) -> dict[str, Any] | None:
    """Return a merge patch that makes the Node's status say that the overlay is up.

    Return None if the status says so already.
    """
    old = network_condition(node)
    was_available = old is not None and old.status == "False"
    if old is not None and was_available and old.reason == OVERLAY_IS_UP:
        return None
    since = old.last_transition_time if old is not None and was_available else None
    ours = {
        "type": NETWORK_UNAVAILABLE,
        "status": "False",
        "reason": OVERLAY_IS_UP,
        "message": "Wherry's overlay has set up the pod network of this node",
        "lastHeartbeatTime": format_time(now),
        "lastTransitionTime": since or format_time(now),
    }
    # Decoding has filled the fields that a condition lacks with "" or None. They are left out
    # again, so that the patch adds nothing to the conditions of other writers.
    others = [
        {field: value for field, value in msgspec.to_builtins(each).items() if value}
        for each in node.status.conditions
        if each is not old
    ]
    return {
        # The patch replaces the whole list, so it must not undo a newer write of the agent.
        "metadata": {"resourceVersion": node.metadata.resource_version},
        "status": {"conditions": [ours, *others]},
    }
