"""Renders the rules that compare only host and path as maps, in which HAProxy finds one at once.

Pure.

HAProxy tries `use_backend` lines one after the other, so the 500th would cost far more than the
first. A map is a tree in which the longest key wins that is a prefix of the request's key:

    request for shop.example/cart/7     shop.example . /cart/7/ .
    rule with the prefix /cart          shop.example . /cart/
    rule with the exact path /cart      shop.example . /cart/   .

Host and path are written in hex digits, so neither can contain the dot between them. Rules for any
host have a map of their own, whose keys begin at the first dot.

A map must choose the rule that the table's order chooses. Two things ensure that. A rule below the
prefix of an earlier rule is left out, because no request gets to it. And from the first rule of a
host that needs a line, all further rules of that host get lines too, which follow the map.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final, Literal
from urllib.parse import unquote_to_bytes

from wherry.addons.ingress.haproxy.blocks import join_lines
from wherry.addons.ingress.routing_table import ALL, RequestMatch, Rule, pattern_covers_host

SET_PATH_KEY: Final = "  http-request set-var(txn.path_key) var(txn.directory),hex"
_MAX_PATH_LENGTH: Final = 1024
"""A line of a map must fit into HAProxy's buffer."""
HostKind = Literal["exact", "wildcard", "any"]


@dataclass(frozen=True, slots=True)
class RuleGroup:
    """Consecutive rules of one port whose hosts are of one kind, by their index in the table."""

    host_kind: HostKind
    in_map: Sequence[int]
    in_lines: Sequence[int]


def group_rules(rules: Sequence[Rule]) -> dict[int, list[RuleGroup]]:
    """Return each port's rules as groups, in the order in which HAProxy must try them."""
    by_port: dict[int, list[int]] = {}
    for index, rule in enumerate(rules):
        by_port.setdefault(rule.port, []).append(index)
    return {
        port: [
            _split_group(kind, group, rules)
            for kind, group in groupby(indices, key=lambda index: _host_kind(rules[index].match))
        ]
        for port, indices in by_port.items()
    }


def _host_kind(match: RequestMatch) -> HostKind:
    if not match.host:
        return "any"
    return "wildcard" if match.host.startswith("*") else "exact"


def _split_group(kind: HostKind, indices: Iterable[int], rules: Sequence[Rule]) -> RuleGroup:
    in_map = []
    in_lines = []
    hosts_with_lines = set()
    for index in indices:
        rule = rules[index]
        if kind != "wildcard" and rule.match.host not in hosts_with_lines and _fits_a_map(rule):
            in_map.append(index)
        else:
            in_lines.append(index)
            hosts_with_lines.add(rule.match.host)
    return RuleGroup(kind, in_map, in_lines)


def _fits_a_map(rule: Rule) -> bool:
    match = rule.match
    if rule.action.stream or match.path_type not in ("exact", "prefix"):
        return False
    if match.method or match.headers or match.query or match.session or match.spelling:
        return False
    if match.below < ALL or match.needs_endpoint or len(match.path) > _MAX_PATH_LENGTH:
        return False
    if not match.host:
        return not match.except_hosts
    return not any(pattern_covers_host(each, match.host) for each in match.except_hosts)


def render_map(entries: Iterable[tuple[RequestMatch, str]]) -> str:
    """Return the map's file for matches in the table's order, each with its backend's name."""
    backends: dict[str, str] = {}
    for match, backend in entries:
        path = unquote_to_bytes(match.path)
        is_exact = match.path_type == "exact"
        directory = (path if is_exact else path.rstrip(b"/")) + b"/"
        host_key = f"{hex_digits(match.host.encode())}."
        if not any(host_key + hex_digits(each) in backends for each in _parents(directory)):
            backends.setdefault(
                host_key + hex_digits(directory) + ("." if is_exact else ""), backend
            )
    return join_lines(f"{key} {backend}" for key, backend in backends.items())


def _parents(directory: bytes) -> Iterator[bytes]:
    """Yield `/`, `/a/` and `/a/b/` for `/a/b/`."""
    end = 0
    while end := directory.find(b"/", end) + 1:
        yield directory[:end]


def map_routing_line(host_kind: HostKind, file_name: str) -> str:
    """Return the `use_backend` line that asks the map in `file_name`."""
    host = "var(txn.host),hex" if host_kind == "exact" else "str()"
    backend = f"{host},concat(.,txn.path_key,.),map_beg(files/{file_name})"
    return f"  use_backend %[{backend}] if {{ {backend} -m found }}"


def hex_digits(data: bytes) -> str:
    """Return `data` as HAProxy's converter `hex` writes it."""
    return data.hex().upper()
