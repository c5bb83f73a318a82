"""Writes the rules of portals by `iptables-restore`."""

import logging
from collections.abc import Iterable, Sequence
from typing import Final

from wherry.host.iptables import Iptables
from wherry.host.ruleset import Chain, Rule, RuleSet, diff
from wherry.host.thread import HostError
from wherry.proxy.config import Facts
from wherry.proxy.iptables.frame import SHARED, shared_chain
from wherry.proxy.iptables.render import OWNED_CHAINS, PortalRules, combine, render
from wherry.proxy.portal import Portal

log = logging.getLogger(__name__)
_SCTP_PROBE: Final = (
    "*nat\n:KUBE-SEP-PROBE - [0:0]\n-A KUBE-SEP-PROBE -p sctp -m sctp --dport 1 -j RETURN\nCOMMIT\n"
    "*nat\n:KUBE-SEP-PROBE - [0:0]\n-X KUBE-SEP-PROBE\nCOMMIT\n"
)


class IptablesProxier:
    """A `Proxier`. A change of endpoints rewrites no shared chain, however long those are."""

    def __init__(self, iptables: Iptables) -> None:
        self._iptables = iptables
        self._parts: dict[tuple[str, str], PortalRules] = {}
        self._has_sctp = False

    async def sync(self, portals: Sequence[Portal], facts: Facts) -> None:
        """Compare with `iptables-save`."""
        self._parts = await self._render(portals, facts)
        desired = combine(self._in_order(), facts)
        await self._restore(diff(desired, await self._iptables.save(), owned=OWNED_CHAINS))

    async def update(self, old: Sequence[Portal], new: Sequence[Portal], facts: Facts) -> None:
        """Write the chains that differ."""
        before = [self._parts.pop(portal.key) for portal in old if portal.key in self._parts]
        after = await self._render(new, facts)
        self._parts.update(after)
        desired = _chains(after.values())
        for chain in SHARED:
            if _entries(before, chain) != _entries(after.values(), chain):
                desired[chain] = shared_chain(chain, _entries(self._in_order(), chain), facts)
        await self._restore(diff(RuleSet(desired), _chains(before), owned=OWNED_CHAINS))

    async def cleanup(self) -> bool:
        """Remove our chains and the jumps to them."""
        ours = (*OWNED_CHAINS, *(chain.name for chain in render((), Facts()).chains))
        inputs = diff(RuleSet({}), await self._iptables.save(), owned=ours)
        await self._restore(inputs)
        return bool(inputs)

    async def _render(
        self, portals: Sequence[Portal], facts: Facts
    ) -> dict[tuple[str, str], PortalRules]:
        """Render what the kernel can take: one rule that it refuses would stop every Service."""
        if not self._has_sctp and (names := [p.name for p in portals if p.protocol == "sctp"]):
            try:
                await self._iptables.restore(_SCTP_PROBE)
                self._has_sctp = True
            except HostError as error:
                log.warning("no rules for %s: SCTP needs xt_sctp: %s", ", ".join(names), error)
                portals = [portal for portal in portals if portal.protocol != "sctp"]
        return {portal.key: PortalRules(portal, facts) for portal in portals}

    def _in_order(self) -> list[PortalRules]:
        return [self._parts[key] for key in sorted(self._parts)]

    async def _restore(self, inputs: Iterable[str]) -> None:
        for text in inputs:
            await self._iptables.restore(text)


def _chains(parts: Iterable[PortalRules]) -> dict[Chain, tuple[Rule, ...]]:
    return {chain: rules for part in parts for chain, rules in part.chains.items()}


def _entries(parts: Iterable[PortalRules], chain: Chain) -> list[Rule]:
    return [rule for part in parts for rule in part.entries.get(chain, ())]
