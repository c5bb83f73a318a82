r"""Extends a protected path to every spelling that backends take for it (ADR 229). Pure.

With a login for `/admin` and an open `/`, the rules must not disagree with the backend about what
`/admin` is. The rules do not know the backend, so they assume all the common ones at once:

    /admin;x  /;x/admin     servlet containers such as Tomcat drop what follows a `;`
    /ADMIN  /admin/         many routers ignore case, and a slash at the end
    /admin%5Cx              some servers decode first, and take a backslash for a slash
    /admin.php              ingress-nginx reads `ImplementationSpecific` as the start of a text

A path with all these differences removed is *folded*. Three kinds of *guards* are added to the
table, but only where a rule with a weaker protection could get the request:

1. A protected rule gets a copy that compares folded paths. The copy follows the rules of its own
   length, so `/Admin` may have a rule of its own, and it precedes all shorter ones. If `/` has
   another login, `/ADMIN` needs that one on some backends and the rule's on others, and is refused.
2. Its host refuses a path whose segments depend on the reader, such as `/share/..;/admin`.
3. A weaker regular expression refuses `;` and backslashes. `/.*\.css` would match `/admin;.css`.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import unquote

from msgspec.structs import replace

from wherry.addons.ingress import path_regex
from wherry.addons.ingress.protection.restriction import OPEN, Restriction, restriction_of
from wherry.addons.ingress.routing_table import (
    RequestMatch,
    RoutingAction,
    Rule,
    pattern_covers_host,
    sort_by_precedence,
)
from wherry.api.objects.fence import patterns_of

_REFUSED: Final = RoutingAction(status=400)
_MAX_COMPARED: Final = 16
"""Among more restrictions than this, one is taken to be weaker without a comparison."""


@dataclass(slots=True)
class _Restrictions:
    """The restrictions of some rules, and of those among them that reach a backend."""

    demanded: set[Restriction] = field(default_factory=set)
    serving: set[Restriction] = field(default_factory=set)

    def add(self, action: RoutingAction, restriction: Restriction) -> None:
        if restriction != OPEN:
            self.demanded.add(restriction)
        if _reaches_backend(action):
            self.serving.add(restriction)

    def has_weaker_than(self, own: Restriction) -> bool:
        if len(self.serving) > _MAX_COMPARED:
            return True
        return not all(each.includes(own) for each in self.serving)

    def has_stronger_than(self, own: Restriction) -> bool:
        if len(self.demanded) > _MAX_COMPARED:
            return not own.status
        return not all(map(own.includes, self.demanded))


class _Neighbours:
    """The restrictions of all rules, by port and host."""

    def __init__(self, rules: Sequence[tuple[Rule, Restriction]]) -> None:
        self._at = defaultdict[tuple[int, str], _Restrictions](_Restrictions)
        self._below = defaultdict[tuple[int, str], _Restrictions](_Restrictions)
        self._by_path = defaultdict[tuple[int, str], dict[str, _Restrictions]](dict)
        self._complete = {(r.port, r.match.host) for r, _ in rules if _takes_whole_host(r.match)}
        for rule, restriction in rules:
            place = rule.port, rule.match.host
            self._at[place].add(rule.action, restriction)
            for host in _covering_hosts(rule.match.host):
                self._below[rule.port, host].add(rule.action, restriction)
            if restriction != OPEN:
                start = _folded_start(rule.match)
                at_path = self._by_path[place].setdefault(start, _Restrictions())
                at_path.add(rule.action, restriction)

    def at_or_after(self, rule: Rule) -> list[_Restrictions]:
        """Return those of the rule's host, and of the wildcards that get what it leaves over."""
        return [self._at[rule.port, host] for host in self._later_hosts(rule)]

    def _later_hosts(self, rule: Rule) -> list[str]:
        host = rule.match.host
        return [host] if (rule.port, host) in self._complete else _covering_hosts(host)

    def at_or_before(self, rule: Rule) -> _Restrictions:
        """Return those of the rule's host, and of the hosts that it covers."""
        return self._below[rule.port, rule.match.host]

    def around(self, rule: Rule) -> Iterator[_Restrictions]:
        """Yield those of the rules from which a folded copy of `rule` could take requests."""
        if rule.match.path_type.startswith("regex"):
            yield from self.at_or_after(rule)
            return
        own = _folded_start(rule.match)
        for host in self._later_hosts(rule):
            by_path = self._by_path[rule.port, host]
            if len(by_path) < len(own):
                yield from (each for start, each in by_path.items() if own.startswith(start))
            else:
                yield from filter(None, (by_path.get(own[:end]) for end in range(len(own) + 1)))


def sort_with_guards(rules: Sequence[Rule]) -> list[Rule]:
    """Return `rules` and their guards, in the order in which HAProxy must try them."""
    judged = [(rule, restriction_of(rule.action)) for rule in rules if not rule.action.stream]
    if all(own == OPEN for _, own in judged):
        return sort_by_precedence(rules)
    neighbours = _Neighbours(judged)
    first: dict[tuple[int, RequestMatch], Rule] = {}
    before = []
    after = []
    for rule, own in judged:
        match = rule.match
        later = neighbours.at_or_after(rule)
        is_open_regex = match.path_type.startswith("regex") and _reaches_backend(rule.action)
        if is_open_regex and any(each.has_stronger_than(own) for each in later):
            before.append(_refusal(rule, replace(match, spelling="lenient")))
        if own == OPEN or match.closes_host:
            continue
        is_evadable = any(each.has_weaker_than(own) for each in later)
        if is_evadable or neighbours.at_or_before(rule).has_weaker_than(own):
            host = RequestMatch(host=match.host, one_label=match.one_label, spelling="ambiguous")
            first.setdefault((rule.port, host), _refusal(rule, host))
        if is_evadable and (folded := _folded_match(rule)):
            is_disputed = any(each.has_stronger_than(own) for each in neighbours.around(rule))
            after.append(_refusal(rule, folded) if is_disputed else replace(rule, match=folded))
    return [*sort_by_precedence(first.values()), *sort_by_precedence([*before, *rules, *after])]


def _takes_whole_host(match: RequestMatch) -> bool:
    """Tell whether `match` leaves no request for its exact host to the rules of wildcards."""
    if match.host[:1] in ("", "*") or match.path != "/":
        return False
    if any(pattern_covers_host(each, match.host) for each in match.except_hosts):
        return False
    return (
        replace(match, host="", one_label=False, except_hosts=(), fallback=False) == RequestMatch()
    )


def _reaches_backend(action: RoutingAction) -> bool:
    return not (action.status or action.redirect)


def _refusal(rule: Rule, match: RequestMatch) -> Rule:
    return Rule(rule.owner, rule.port, replace(match, needs_endpoint=False), _REFUSED)


def _covering_hosts(host: str) -> list[str]:
    return list(dict.fromkeys([*patterns_of(host), ""]))


def _folded_match(rule: Rule) -> RequestMatch | None:
    """Return the rule's match for folded paths; None if it matches every path already."""
    match = rule.match
    if match.path_type == "prefix" and match.path == "/":
        return None
    return replace(match, spelling="folded-text" if rule.is_text_prefix else "folded")


def _folded_start(match: RequestMatch) -> str:
    """Return the text with which the folded form of each path of `match` begins."""
    is_regex = match.path_type.startswith("regex")
    path = path_regex.literal_prefix(match.path) if is_regex else match.path
    return fold_path(path).rstrip("/")


def fold_path(path: str) -> str:
    """Fold a rule's path as `haproxy/folded_paths.py` folds that of a request."""
    text = unquote(path, errors="surrogateescape").replace("\\", "/")
    lower = "".join(each.lower() if len(each.lower()) == 1 else each for each in text)
    return re.sub("/+", "/", re.sub(";[^/]*", "", lower))
