"""Renders the rules of one Ingress or HTTPRoute as blocks of HAProxy's configuration. Pure."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

from wherry.addons.ingress.haproxy import session_persistence
from wherry.addons.ingress.haproxy.backend import (
    auth_backend_name,
    render_auth_backend,
    render_backend,
    render_users,
    userlist_name,
)
from wherry.addons.ingress.haproxy.blocks import Block, join_lines
from wherry.addons.ingress.haproxy.escaping import MAX_STEPS, bounded_regex, escape_argument
from wherry.addons.ingress.haproxy.folded_paths import (
    SPELLING_TESTS,
    folded_literal,
    folded_pattern,
)
from wherry.addons.ingress.path_regex import literal_prefix
from wherry.addons.ingress.pods.served_state import report_name
from wherry.addons.ingress.routing_table import (
    ALL,
    FieldMatch,
    RequestMatch,
    Rule,
    owner_namespace,
    path_pattern,
)

ANY_PATH_ACL: Final = "  acl any_path var(txn.directory) -m beg /"
"""All objects share this one, because HAProxy's start takes the square of the number of ACLs."""
# It is not enough that a closed backend has no server: `servers.lua` adds those of new endpoints.
_CLOSED_HTTP: Final = "  http-request deny status 503"
_CLOSED_STREAM: Final = "  mode tcp\n  retry-on conn-failure\n  tcp-request content reject"
_STEPS_OF_A_HOST: Final = 50_000
"""The regular expressions of one host share this many match steps, since one request may be
compared with all of them."""


@dataclass(frozen=True, slots=True)
class ObjectConfig:
    """One object's part of the configuration.

    Attributes:
        acls: By port.
        routing: For each rule, its backend's name if the rule is in a map, or else its
            `use_backend` lines.
        userlists: By name.
    """

    acls: Mapping[int, Block]
    routing: Sequence[str]
    backends: Block
    userlists: Mapping[str, Block]


class PlacedRule(NamedTuple):
    """A rule, with what depends on the rules of other objects."""

    rule: Rule
    regex_steps: int
    is_in_map: bool


class _Acl(NamedTuple):
    """The tests of which one must hold, and those that stand for them in a closed block."""

    tests: tuple[str, ...]
    closed: tuple[str, ...] = ("always_true",)
    negated: bool = False


def regex_steps(rules: Iterable[Rule]) -> dict[tuple[int, str], int]:
    """Return the match steps that each regular expression gets, by port and host."""
    counts = Counter[tuple[int, str]]()
    for rule in rules:
        match = rule.match
        fields = sum(each.regex for each in (*match.headers, *match.query))
        # A query may repeat a parameter.
        counts[rule.port, match.host] += _needs_regex(match) + 4 * fields
    return {at: max(1, min(MAX_STEPS, _STEPS_OF_A_HOST // (n or 1))) for at, n in counts.items()}


def render_object(rules: Sequence[PlacedRule]) -> ObjectConfig:
    """Render the rules of one owner."""
    first = rules[0].rule
    owner = first.owner
    namespace = owner_namespace(first)
    reported = report_name(first.owner)
    prefix = re.sub("[^a-zA-Z0-9.-]", "_", owner)  # shows the object in logs and metrics
    actions = dict.fromkeys(each.rule.action for each in rules)
    backends = {action: f"{prefix}_{at}" for at, action in enumerate(actions)}
    names = defaultdict[int, dict[_Acl, str]](dict)
    routing = []
    for rule, steps, is_in_map in rules:
        backend = backends[rule.action]
        if is_in_map:
            routing.append(backend)
        else:
            routing.append(
                "\n".join(_routing_lines(rule.match, steps, backend, names[rule.port], reported))
            )
    acls = {
        port: Block(
            kind="acls",
            namespace=namespace,
            text=join_lines(f"  acl {name} {t}" for acl, name in own.items() for t in acl.tests),
            closed=join_lines(f"  acl {name} {t}" for acl, name in own.items() for t in acl.closed),
        )
        for port, own in names.items()
    }
    userlists = {
        userlist_name(auth): Block(
            kind="users", namespace=namespace, text=join_lines(render_users(auth))
        )
        for auth in dict.fromkeys(each.auth for each in actions if each.auth)
    }
    lines = [line for each, name in backends.items() for line in render_backend(name, owner, each)]
    servers = {auth_backend_name(owner, a.forward): a.forward.to for a in actions if a.forward}
    lines += (line for each in servers.items() for line in render_auth_backend(*each))
    refusal = _CLOSED_STREAM if first.action.stream else _CLOSED_HTTP
    block = Block(
        kind="backends",
        namespace=namespace,
        report_name=reported,
        text=join_lines(lines),
        closed=join_lines(f"backend {name}\n{refusal}" for name in backends.values()),
        needs=(*acls.values(), *userlists.values()),
    )
    return ObjectConfig(acls, routing, block, userlists)


def _routing_lines(
    match: RequestMatch, steps: int, backend: str, names: dict[_Acl, str], prefix: str
) -> Iterator[str]:
    """Yield the `use_backend` lines of a rule, and add the ACLs that they use to `names`.

    A regular expression that gives up does not match, and a later rule would get a request that
    this one is to protect. So a second line refuses the request unless the opposite expression
    matches.
    """

    def term(acl: _Acl) -> str:
        name = names.setdefault(acl, f"{prefix}_{len(names)}")
        return f"!{name}" if acl.negated else name

    terms = [term(each) for each in _match_acls(match, steps)]
    if match.path_type == "prefix" and not match.path.rstrip("/"):
        terms.append("any_path")
    if match.needs_endpoint:
        terms.append(f"{{ nbsrv({backend}) gt 0 }}")
    if not _needs_regex(match):
        yield f"  use_backend {backend} if {' '.join(terms)}"
        return
    path = "var(txn.folded)" if _is_folded(match) else "var(txn.path)"
    test = f"{path} -m reg --"
    pattern = folded_pattern(match) if _is_folded(match) else path_pattern(match)
    subtree = _literal_acl(f"{path},lower", "beg", literal_prefix(match.path).lower().encode())
    matches = _Acl((f"{test} {bounded_regex(pattern, steps)}",), subtree.closed)
    gave_up = _Acl((f"{test} {bounded_regex(f'(?!{pattern})', steps)}",), negated=True)
    yield f"  use_backend {backend} if {' '.join([*terms, term(matches)])}"
    yield f"  use_backend undecided if {' '.join([*terms, term(gave_up)])}"


def _is_folded(match: RequestMatch) -> bool:
    return match.spelling in ("folded", "folded-text")


def _needs_regex(match: RequestMatch) -> bool:
    if _is_folded(match):
        return folded_literal(match) is None
    return match.path_type.startswith("regex")


def _match_acls(match: RequestMatch, steps: int) -> Iterator[_Acl]:
    if match.host:
        yield _host_acl(match.host, one_label=match.one_label)
    path = unquote_to_bytes(match.path)
    if test := SPELLING_TESTS.get(match.spelling):
        yield _Acl((test,), (test,))
    if _is_folded(match):
        if literal := folded_literal(match):
            yield _literal_acl("var(txn.folded_directory)", *literal)
    elif match.path_type == "exact":
        yield _literal_acl("var(txn.path)", "str", path)
    elif match.path_type == "prefix" and path.rstrip(b"/"):
        yield _literal_acl("var(txn.directory)", "beg", path.rstrip(b"/") + b"/")
    yield from (_Acl((each,)) for each in _request_tests(match, steps))
    if hosts := [_host_acl(each, one_label=False) for each in match.except_hosts]:
        yield _Acl(
            tuple(h.tests[0] for h in hosts), tuple(h.closed[0] for h in hosts), negated=True
        )


def _request_tests(match: RequestMatch, steps: int) -> Iterator[str]:
    if match.method:
        yield f"method -- {escape_argument(match.method)}"
    for each in match.headers:
        yield _field_test(
            f"req.fhdr({escape_argument(each.name)}{',1' if each.regex else ''})", each, steps
        )
    for each in match.query:
        yield _field_test(f"url_param({escape_argument(each.name)}),url_dec(1)", each, steps)
    if match.session:
        yield from session_persistence.valid_token_acls(match.session)
    if match.below < ALL:
        yield f"var(txn.random) -m int lt {match.below}"


def _literal_acl(sample: str, method: str, value: bytes) -> _Acl:
    """Compare `sample` with `value`; the closed form does so in hex digits, which break nothing."""
    return _Acl(
        (f"{sample} -m {method} -- {escape_argument(value)}",),
        (f"{sample},hex -m {method} {value.hex().upper()}",),
    )


def _host_acl(host: str, *, one_label: bool) -> _Acl:
    if not host.startswith("*"):
        return _literal_acl("var(txn.host)", "str", host.encode())
    if one_label:
        return _literal_acl("var(txn.domain)", "str", host.encode())
    return _literal_acl("var(txn.host)", "end", host[1:].encode())


def _field_test(sample: str, wanted: FieldMatch, steps: int) -> str:
    if wanted.regex:
        return f"{sample} -m reg -- {bounded_regex(f'(?:{wanted.value})$', steps)}"
    return f"{sample} -m str -- {escape_argument(wanted.value)}"
