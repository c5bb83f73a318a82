"""Writes the ingress controller's statuses, Events and Gateway API CRDs, on the leader only."""

import logging
from collections import Counter
from importlib.resources import files
from typing import Final

from wherry.addons.ingress.cluster_view import NAME
from wherry.addons.ingress.status import ServedPlan
from wherry.api.gateway import GROUP
from wherry.api.kinds import CUSTOM_RESOURCE_DEFINITION
from wherry.api.yaml_text import decode
from wherry.control.framework import Apply, Emit, Environment, Patch, Result

log = logging.getLogger(__name__)
DEFINITIONS: Final = "definitions"
_WARNINGS: Final = "warnings"
_REPEAT_S: Final = 1800.0
"""Events expire after an hour, and nothing else tells why an Ingress answers 503."""
_NAMESPACE_BURST: Final = 50
"""Further Events of a namespace wait a second, or they would fill the recorder's queue."""
_UPSTREAMS: Final = f"{GROUP}/bundle-version"
"""The annotation by which upstream's definitions are known."""


class StatusPublisher:
    """The controller that writes Ingress and Gateway API statuses, Events and CRDs.

    Each object has its own queue key, so that a refused status update delays no other.
    """

    name = NAME
    sources = ()
    indices = ()

    def __init__(self) -> None:
        self._patches: dict[str, Patch] = {}
        self._warnings: dict[tuple[str, str, str], Emit] = {}
        self._warned_at: dict[tuple[str, str, str], float] = {}

    def replace_pending_writes(self, outcome: ServedPlan) -> list[str]:
        """Replace the pending status patches and Events by `outcome`'s; return the queue keys."""
        self._patches = {
            f"{p.kind.kind} {p.namespace}/{p.name}": p for p in outcome.status_patches()
        }
        self._warnings = {
            (e.ref.get("uid", ""), e.reason, e.message): e for e in outcome.warning_events()
        }
        return [_WARNINGS, *self._patches]

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Return the writes for `key`: one object's status, the warning Events, or the CRDs."""
        if key == DEFINITIONS:
            return Result(await _apply_crd_actions(env))
        if key == _WARNINGS:
            return self._due_warnings(env.now)
        return Result([self._patches[key]] if key in self._patches and env.current else ())

    def _due_warnings(self, now: float) -> Result:
        self._warned_at = {
            key: at
            for key, at in self._warned_at.items()
            if key in self._warnings and now - at < _REPEAT_S
        }
        due, counts = [], Counter[str]()
        for key, event in self._warnings.items():
            if key not in self._warned_at and counts[event.ref["namespace"]] < _NAMESPACE_BURST:
                counts[event.ref["namespace"]] += 1
                self._warned_at[key] = now
                due.append(event)
                log.warning(
                    "%(kind)s %(namespace)s/%(name)s: %(text)s", event.ref | {"text": event.message}
                )
        if len(self._warned_at) < len(self._warnings):
            return Result(due, again_s=1.0, pause_s=1.0)
        return Result(due, again_s=_REPEAT_S / 6 if self._warnings else None)


async def _apply_crd_actions(env: Environment) -> list[Apply]:
    """Return actions that apply Wherry's Gateway API CRDs, except where upstream's exist."""
    document, _ = decode((files("wherry.api") / "gateway-api.yaml").read_bytes())
    found = []
    for definition in document["items"]:
        name = definition["metadata"]["name"]
        actual = await env.fetch(CUSTOM_RESOURCE_DEFINITION, name)
        if actual is None or _UPSTREAMS not in actual.metadata.annotations:
            found.append(Apply(CUSTOM_RESOURCE_DEFINITION, "", name, definition))
    return found
