"""The part of a node that takes volumes at one moment, without an agent around it."""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Any

from wherry.agent.moment.capture import MomentNode
from wherry.agent.moment.freezer import Freezer
from wherry.agent.probe.pause_gate import PauseGate
from wherry.agent.probe.runner import HollowProbeRunner
from wherry.client.clock import SystemClock


def moment_node(staging: Path, **changes: Any) -> MomentNode:
    """Return a node with room and without pods, except for the fields in `changes`."""
    clock = SystemClock()
    node = MomentNode(
        staging=staging,
        has_room=lambda _size_bytes, _inodes: True,
        pods=list,
        freezer=Freezer("/nowhere"),
        probes=PauseGate(HollowProbeRunner(clock), clock),
        record_pause=lambda _pod, _length_s: None,
        clock=clock,
        one_pause=asyncio.Lock(),
    )
    return replace(node, **changes)
