"""Writes statuses, Events and the definitions of Gateway API; only the leader runs this."""

import logging
from importlib.resources import files
from typing import Final

from wherry.addons.ingress.cluster import NAME
from wherry.addons.ingress.status import Outcome
from wherry.addons.ingress.views import GROUP
from wherry.api.kinds import CUSTOM_RESOURCE_DEFINITION
from wherry.api.yaml_text import decode
from wherry.control.framework import Apply, Emit, Environment, Patch, Result

log = logging.getLogger(__name__)
DEFINITIONS: Final = "definitions"
_WARNINGS: Final = "warnings"
_UPSTREAMS: Final = f"{GROUP}/bundle-version"
"""The annotation by which upstream's definitions are known."""


class Publisher:
    """Each object has its own key, so that a status that is refused delays no other."""

    name = NAME
    sources = ()
    indices = ()

    def __init__(self) -> None:
        self._patches: dict[str, Patch] = {}
        self._warnings: dict[tuple[str, str, str], Emit] = {}
        self._warned: set[tuple[str, str, str]] = set()

    def take(self, outcome: Outcome) -> list[str]:
        """Replace the writes of any earlier outcome; return the keys to reconcile."""
        self._patches = {f"{p.kind.kind} {p.namespace}/{p.name}": p for p in outcome.patches()}
        self._warnings = {
            (e.ref.get("uid", ""), e.reason, e.message): e for e in outcome.warnings()
        }
        return [_WARNINGS, *self._patches]

    async def reconcile(self, key: str, env: Environment) -> Result:
        """Return the writes for one object, the new warnings, or the definitions."""
        if key == DEFINITIONS:
            return Result(await _definitions(env))
        if key == _WARNINGS:
            new = [event for each, event in self._warnings.items() if each not in self._warned]
            self._warned = set(self._warnings)
            for event in new:
                log.warning(
                    "%(kind)s %(namespace)s/%(name)s: %(text)s", event.ref | {"text": event.message}
                )
            return Result(new)
        return Result([self._patches[key]] if key in self._patches and env.current else ())


async def _definitions(env: Environment) -> list[Apply]:
    """Return Wherry's CustomResourceDefinitions, except where the cluster has upstream's."""
    document, _ = decode((files(__package__) / "gateway-api.yaml").read_bytes())
    found = []
    for definition in document["items"]:
        name = definition["metadata"]["name"]
        actual = await env.fetch(CUSTOM_RESOURCE_DEFINITION, name)
        if actual is None or _UPSTREAMS not in actual.metadata.annotations:
            found.append(Apply(CUSTOM_RESOURCE_DEFINITION, "", name, definition))
    return found
