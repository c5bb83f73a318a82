"""Sets of nodes as bitmaps, so that one operation handles all nodes at once. Pure.

Bit n of an integer stands for `ClusterView.nodes[n]`. A thousand nodes have few different scores,
so a *partition* keeps the nodes of each score, not the score of each node:

    nodes    n3  n2  n1  n0
    scores   70  90  70  70      {70: 0b1011, 90: 0b0100}
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import compress
from typing import Final, TypeAlias, TypeVar

from wherry.scheduler.cache.node_info import NodeInfo

T = TypeVar("T")
Number = TypeVar("Number", int, float)

NodeSet: TypeAlias = int
Partition: TypeAlias = Mapping[T, NodeSet]
"""The nodes that have each value. No set is empty, and no node is in two."""

_DIGITS_TO_FLAGS: Final = bytes.maketrans(b"01", b"\0\1")


def position_range(begin: int, end: int) -> NodeSet:
    """Return the node bitmap of the positions from `begin` up to, but excluding, `end`."""
    return (1 << end) - (1 << begin)


def from_positions(members: Iterable[int]) -> NodeSet:
    """Return the node bitmap in which the distinct positions `members` are set."""
    return sum(1 << position for position in members)


def select_by_nodes(column: Sequence[T], nodes: NodeSet) -> Iterator[T]:
    """Return the entries of `column`, one per node, whose bits are set in `nodes`."""
    digits = f"{nodes:b}".encode()
    flags = digits[digits.rfind(b"1") :: -1].translate(_DIGITS_TO_FLAGS)
    return compress(column[len(digits) - len(flags) : len(digits)], flags)


def positions(nodes: NodeSet) -> Iterable[int]:
    """Return the positions of the bits that are set in `nodes`, in ascending order."""
    if nodes.bit_count() == 1:  # the node that took the last pod
        return (nodes.bit_length() - 1,)
    return select_by_nodes(range(nodes.bit_length()), nodes)


def partition(values: Iterable[tuple[int, T]]) -> dict[T, NodeSet]:
    """Group nodes, given as (position, value), by their values."""
    found: dict[T, NodeSet] = {}
    for position, value in values:
        found[value] = found.get(value, 0) | 1 << position
    return found


def merge_partitions(parts: Iterable[tuple[T, NodeSet]]) -> dict[T, NodeSet]:
    """Map each value in `parts` to the union of its node bitmaps, omitting empty ones."""
    found: dict[T, NodeSet] = {}
    for value, nodes in parts:
        if nodes:
            found[value] = found.get(value, 0) | nodes
    return found


def move_node(parts: dict[T, NodeSet], position: int, old: T, new: T) -> None:
    """Move the node at `position` from the bitmap `parts[old]` to `parts[new]`, in place."""
    node = 1 << position
    if others := parts.pop(old) ^ node:
        parts[old] = others
    parts[new] = parts.get(new, 0) | node


def weighted_sum(
    left: Partition[Number], right: Partition[Number], weight: int = 1
) -> dict[Number, NodeSet]:
    """Group nodes by their value in `left` plus `weight` times their value in `right`.

    Nodes that are missing from either partition are left out.
    """
    sums: dict[Number, NodeSet] = {}
    for first, these in left.items():
        for second, those in right.items():
            if both := these & those:
                total = first + weight * second
                sums[total] = sums.get(total, 0) | both
    return sums


def highest_scoring_nodes(left: Partition[int], right: Partition[int]) -> NodeSet:
    """Return the nodes with the highest `left` + `right` score, without computing all sums."""
    best = winners = 0
    falling = sorted(right, reverse=True)
    for first in sorted(left, reverse=True):
        for second in falling:
            if first + second < best:
                break
            if both := left[first] & right[second]:
                winners = winners | both if first + second == best else both
                best = first + second
    return winners


class LazyNodeList:
    """A lazy iterable over the NodeInfos in a node bitmap, as most plugins never read them."""

    def __init__(self, infos: Sequence[NodeInfo], nodes: NodeSet) -> None:
        self._infos = infos
        self._nodes = nodes

    def __iter__(self) -> Iterator[NodeInfo]:
        """Return the nodes in the order of their positions."""
        return select_by_nodes(self._infos, self._nodes)
