"""Writes the rules of Service ports (portals) by `iptables-restore`.

The time of `iptables-save` grows with the square of the number of chains, and changes wait for it.
With many portals a resync therefore reads only the shared chains, which are empty after an
`iptables -F`, and the chains of a few portals, other ones each time. The rules are then also
compact, because the kernel validates every chain of the table at each change.
"""

import logging
from collections.abc import Iterable, Sequence
from typing import Final

from wherry.host.iptables import BUILTIN_CHAINS, Iptables
from wherry.host.netns_thread import HostError
from wherry.host.ruleset import Chain, Jump, Rule, RuleSet, diff
from wherry.proxy.config import RuleSettings
from wherry.proxy.iptables.base_rules import SHARED, UNORDERED, shared_chain_rules
from wherry.proxy.iptables.render import OWNED_CHAINS, ServicePortRules, combine, render
from wherry.proxy.service_port import ServicePortal

log = logging.getLogger(__name__)
MANY_PORTS: Final = 500
"""With more Service ports than this, rules are compact, and a resync reads only a sample."""
SAMPLED_PORTS: Final = 100
_CHAIN_PREFIXES: Final = ("KUBE-",)
_SCTP_PROBE: Final = (
    "*nat\n:KUBE-SEP-PROBE - [0:0]\n-A KUBE-SEP-PROBE -p sctp -m sctp --dport 1 -j RETURN\nCOMMIT\n"
    "*nat\n:KUBE-SEP-PROBE - [0:0]\n-X KUBE-SEP-PROBE\nCOMMIT\n"
)


class IptablesProxier:
    """The `Proxier` for iptables mode.

    A change of endpoints rewrites no shared chain such as KUBE-SERVICES, however long that is.
    """

    def __init__(self, iptables: Iptables) -> None:
        self._iptables = iptables
        self._port_rules: dict[tuple[str, str], ServicePortRules] = {}
        self._has_sctp = False
        # The settings with which all of `_port_rules` were written. None before the first sync, and
        # during or after a write that may have left the kernel in another state.
        self._synced_settings: RuleSettings | None = None
        self._sample_cursor = 0

    async def sync(self, portals: Sequence[ServicePortal], settings: RuleSettings) -> None:
        """Read the iptables rules back, and repair them to match all Service ports.

        With over 500 ports, the full `iptables-save` runs only if a sample shows drift.
        """
        if (
            settings == self._synced_settings
            and len(self._port_rules) > MANY_PORTS
            and await self._sample_is_intact(settings)
        ):
            applied = {part.portal for part in self._port_rules.values()}
            wanted = set(portals)
            await self.update(list(applied - wanted), list(wanted - applied), settings)
            return
        self._synced_settings = None
        self._port_rules.clear()  # `_render` counts them to choose compact rules
        self._port_rules = await self._render(portals, settings)
        desired = combine(self._sorted_port_rules(), settings)
        actual = await self._iptables.save(prefixes=_CHAIN_PREFIXES, jumps=desired.jumps)
        await self._restore(_repair_inputs(desired, actual, settings))
        self._synced_settings = settings

    async def update(
        self, old: Sequence[ServicePortal], new: Sequence[ServicePortal], settings: RuleSettings
    ) -> None:
        """Replace the iptables rules of the Service ports `old` by those of `new`.

        Only chains that differ are written; KUBE-SERVICES is not rewritten if it only grows.
        """
        self._synced_settings = None
        before = [
            self._port_rules.pop(portal.key) for portal in old if portal.key in self._port_rules
        ]
        after = await self._render(new, settings)
        self._port_rules.update(after)
        desired = _merged_chains(after.values())
        inserted = list[Jump]()
        for chain in SHARED:
            had = _shared_chain_entries(before, chain)
            has = _shared_chain_entries(after.values(), chain)
            if chain in UNORDERED and set(had) <= set(has):
                inserted += [Jump(chain, rule, first=True) for rule in sorted({*has} - {*had})]
            elif had != has:
                desired[chain] = shared_chain_rules(
                    chain, _shared_chain_entries(self._sorted_port_rules(), chain), settings
                )
        rules = RuleSet(desired, tuple(inserted))
        await self._restore(diff(rules, _merged_chains(before), owned=OWNED_CHAINS))
        self._synced_settings = settings

    async def cleanup(self) -> bool:
        """Remove the proxy's iptables chains and their jumps; return whether there were any."""
        ours = (*OWNED_CHAINS, *(chain.name for chain in render((), RuleSettings()).chains))
        inputs = diff(RuleSet({}), await self._iptables.save(prefixes=ours), owned=ours)
        await self._restore(inputs)
        return bool(inputs)

    async def _sample_is_intact(self, settings: RuleSettings) -> bool:
        parts = self._sorted_port_rules()
        first = self._sample_cursor if self._sample_cursor < len(parts) else 0
        self._sample_cursor = first + SAMPLED_PORTS
        sample = combine(parts[first : self._sample_cursor], settings)
        shared = {
            chain: shared_chain_rules(chain, _shared_chain_entries(parts, chain), settings)
            for chain in SHARED
        }
        desired = RuleSet({**sample.chains, **shared}, sample.jumps)
        try:
            actual = await self._iptables.read(
                [*BUILTIN_CHAINS, *desired.chains], jumps=desired.jumps
            )
        except HostError:
            return False
        return not _repair_inputs(desired, actual, settings)

    async def _render(
        self, portals: Sequence[ServicePortal], settings: RuleSettings
    ) -> dict[tuple[str, str], ServicePortRules]:
        """Render the rules of each Service port, skipping SCTP if the kernel lacks `xt_sctp`.

        One rule that the kernel refuses would stop the update of every Service.
        """
        if not self._has_sctp and (names := [p.name for p in portals if p.protocol == "sctp"]):
            try:
                await self._iptables.restore(_SCTP_PROBE)
                self._has_sctp = True
            except HostError as error:
                log.warning("no rules for %s: SCTP needs xt_sctp: %s", ", ".join(names), error)
                portals = [portal for portal in portals if portal.protocol != "sctp"]
        compact = len(self._port_rules) + len(portals) > MANY_PORTS
        return {
            portal.key: ServicePortRules(portal, settings, compact=compact) for portal in portals
        }

    def _sorted_port_rules(self) -> list[ServicePortRules]:
        return [self._port_rules[key] for key in sorted(self._port_rules)]

    async def _restore(self, inputs: Iterable[str]) -> None:
        for text in inputs:
            await self._iptables.restore(text)


def _repair_inputs(
    desired: RuleSet, actual: dict[Chain, list[Rule]], settings: RuleSettings
) -> list[str]:
    """Return the `iptables-restore` inputs that turn `actual` into `desired`.

    Entries of KUBE-SERVICES and KUBE-NODEPORTS that are merely out of order are left alone.
    """
    for chain in UNORDERED:
        wanted = list(desired.chains[chain])
        found = actual.get(chain)
        # The Services' entries come first, in any order; the fixed rules at the end must match.
        tail_start = len(wanted) - len(shared_chain_rules(chain, (), settings))
        if found and found[tail_start:] == wanted[tail_start:] and sorted(found) == sorted(wanted):
            actual = {**actual, chain: wanted}
    return diff(desired, actual, owned=OWNED_CHAINS)


def _merged_chains(parts: Iterable[ServicePortRules]) -> dict[Chain, tuple[Rule, ...]]:
    return {chain: rules for part in parts for chain, rules in part.chains.items()}


def _shared_chain_entries(parts: Iterable[ServicePortRules], chain: Chain) -> list[Rule]:
    return [rule for part in parts for rule in part.entries.get(chain, ())]
