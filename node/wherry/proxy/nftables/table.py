"""An nftables table as a value, and the script that turns one into another. Pure.

Rules and elements are text in the form in which `nft list` prints them with numeric protocols and
priorities, so that desired and actual compare as text. A version of `nft` that prints a rule
otherwise costs a needless rewrite of its chain at each resync.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

_BLOCK: Final = re.compile(r"^\t(chain|set|map) (\S+) \{\n((?:\t\t.*\n)*)\t\}", re.MULTILINE)


@dataclass(slots=True)
class NftTable:
    """The chains, sets and maps of an nftables table, by name.

    Attributes:
        chains: Their rules; those of a base chain follow its line `type ... hook ...`.
        sets: Declarations of sets and maps. Only their names are compared.
        elements: `key` or `key : value`. A set that packets fill has no entry in a desired table.
    """

    chains: dict[str, tuple[str, ...]] = field(default_factory=dict)
    sets: dict[str, str] = field(default_factory=dict)
    elements: dict[str, set[str]] = field(default_factory=dict)

    def declare(self, name: str, declaration: str) -> None:
        """Add an empty set or map."""
        self.sets[name] = declaration
        self.elements[name] = set()


def parse(listing: str) -> NftTable:
    """Read the output of `nft list table`."""
    table = NftTable()
    for kind, name, body in _BLOCK.findall(listing):
        if kind == "chain":
            table.chains[name] = tuple(line.strip() for line in body.splitlines())
        else:
            table.sets[name], _, listed = body.partition("elements = {")
            table.elements[name] = set(map(str.strip, listed.rpartition("}")[0].split(","))) - {""}
    return table


def diff(name: str, desired: NftTable, actual: NftTable) -> str:
    """Return the transaction that turns `actual` into `desired`, "" if they are the same."""
    lines = [f"{command} {name} {rest}\n" for command, rest in _commands(desired, actual)]
    return f"add table {name}\n{''.join(lines)}" if lines else ""


def _commands(desired: NftTable, actual: NftTable) -> Iterator[tuple[str, str]]:
    """Yield (`nft` command, arguments) for the changes from `actual` to `desired`.

    Chains and sets are created before anything refers to them, and deleted once nothing does.
    """
    changed = {c: rules for c, rules in desired.chains.items() if actual.chains.get(c) != rules}
    stale = [chain for chain in actual.chains if chain not in desired.chains]
    for name, declaration in desired.sets.items():
        if name not in actual.sets:
            yield f"add {_set_or_map(declaration)}", f"{name} {{ {declaration}; }}"
    for chain, rules in changed.items():
        yield "add chain", f"{chain} {{ {rules[0]} }}" if rules and _is_hook(rules[0]) else chain
    yield from (("flush chain", c) for c in (*changed, *stale) if c in actual.chains)
    for chain, rules in changed.items():
        yield from (("add rule", f"{chain} {rule}") for rule in rules if not _is_hook(rule))
    yield from _element_commands(desired, actual)
    for name, declaration in actual.sets.items():
        if name not in desired.sets:
            yield f"delete {_set_or_map(declaration)}", name
    yield from (("delete chain", chain) for chain in stale)


def _element_commands(desired: NftTable, actual: NftTable) -> Iterator[tuple[str, str]]:
    for name, wanted in desired.elements.items():
        found = actual.elements.get(name, set())
        if keys := [element.partition(" : ")[0] for element in found - wanted]:
            yield "delete element", f"{name} {{ {', '.join(keys)} }}"
        if missing := wanted - found:
            yield "add element", f"{name} {{ {', '.join(missing)} }}"


def _set_or_map(declaration: str) -> str:
    return "map" if " : " in declaration else "set"


def _is_hook(line: str) -> bool:
    return line.startswith("type ")
