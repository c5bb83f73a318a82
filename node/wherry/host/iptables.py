"""iptables, through its save and restore programs."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Protocol

from wherry.host.netns_thread import HostError, HostThread
from wherry.host.ruleset import Chain, Rule, RuleSet, diff, jump_target, parse_save

BUILTIN = {
    "filter": ("INPUT", "FORWARD", "OUTPUT"),
    "nat": ("PREROUTING", "INPUT", "OUTPUT", "POSTROUTING"),
    "mangle": ("PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"),
}
TABLES = ("filter", "nat")
"""The tables that are read by default; only the overlay has a chain in mangle."""
BUILTIN_CHAINS = tuple(Chain(table, name) for table in TABLES for name in BUILTIN[table])


class Iptables(Protocol):
    """The interface to a host's iptables rules, for one IP family."""

    async def save(self, tables: Sequence[str] = TABLES) -> dict[Chain, list[Rule]]:
        """Return every chain of these tables with its rules.

        Raises:
            HostError: iptables failed.
        """
        ...

    async def read(self, chains: Collection[Chain]) -> dict[Chain, list[Rule]]:
        """Return the rules of `chains` only, since `save` is slow with thousands of Services.

        Raises:
            HostError: one of the chains is missing, or iptables failed.
        """
        ...

    async def restore(self, text: str) -> None:
        """Apply an `iptables-restore --noflush` input; each table changes as a whole or not at all.

        Raises:
            HostError: iptables refused it.
        """
        ...


async def ensure_chains(iptables: Iptables, desired: RuleSet, *, owned: tuple[str, ...]) -> None:
    """Bring a few iptables chains to the `desired` state, writing only the difference.

    Whole tables are read only if a chain must be created or removed. `owned` lists the name
    prefixes of the caller's chains.
    """
    tables = sorted({*TABLES, *(chain.table for chain in desired.chains)})
    builtin = [Chain(table, name) for table in tables for name in BUILTIN[table]]
    actual = None
    with suppress(HostError):
        found = await iptables.read([*builtin, *desired.chains])
        used = (Chain(c.table, jump_target(rule)) for c, rules in found.items() for rule in rules)
        if all(chain in found for chain in used if chain.name.startswith(owned)):
            actual = found
    for text in diff(desired, actual or await iptables.save(tables), owned=owned):
        await iptables.restore(text)


class IptablesCommand:
    """The host's own iptables programs; `variant` is "", "nft" or "legacy"."""

    def __init__(self, host: HostThread, variant: str = "", *, ipv6: bool = False) -> None:
        self._host = host
        self._program = ("ip6tables" if ipv6 else "iptables") + (f"-{variant}" if variant else "")

    async def save(self, tables: Sequence[str] = TABLES) -> dict[Chain, list[Rule]]:
        """Return all chains of `tables` by `iptables-save`; an unused table has empty chains."""
        saved: dict[Chain, list[Rule]] = {
            Chain(table, name): [] for table in tables for name in BUILTIN[table]
        }
        for table in tables:
            text = await self._host.run([f"{self._program}-save", "-t", table])
            saved.update(parse_save(text))
        return saved

    async def read(self, chains: Collection[Chain]) -> dict[Chain, list[Rule]]:
        """Return the rules of `chains`, using `-S` lines in one `iptables-restore` per table."""
        found: dict[Chain, list[Rule]] = {chain: [] for chain in chains}
        for table in sorted({chain.table for chain in chains}):
            lines = "".join(f"-S {chain.name}\n" for chain in found if chain.table == table)
            listing = await self._restore(f"*{table}\n{lines}COMMIT\n")
            if sum(x.startswith(("-N", "-P")) for x in listing.splitlines()) != lines.count("\n"):
                raise HostError(f"{self._program}-restore did not list every chain of {table}")
            found.update(parse_save(f"*{table}\n{listing}"))
        return found

    async def restore(self, text: str) -> None:
        """Run `iptables-restore --noflush` on `text`, waiting up to 10 s for the xtables lock."""
        await self._restore(text)

    async def _restore(self, text: str) -> str:
        command = [f"{self._program}-restore", "--noflush", "-w", "10"]
        return await self._host.run(command, stdin=text, timeout_s=120)
