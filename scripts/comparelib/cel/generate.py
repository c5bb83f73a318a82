"""Generates well-typed CEL expressions by the productions in `grammar.txt`."""

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from random import Random

from comparelib.cel import samples

_CHOICE = re.compile("«([^«»]*)»")
_HOLE = re.compile(r"<([@#]?)([\w?\[\]{}]+)>")
_MAY_BE_REFUSED = re.compile(r"""[\[{]\?|unwrap|\w\((["\d-]|b')|"\("|\.items""")
"""Mixed literals and bad constants. A refused variable would take its whole batch with it."""
_ELEMENTS = ("int", "string") * 4 + ("bool", "uint", "double", "bytes", "duration", "timestamp")
_PRINTED = {
    **dict.fromkeys(("int", "string", "[int]", "[string]", "{int}", "{string}", "[bool]"), "{}"),
    **dict.fromkeys(("double", "duration", "timestamp"), "string({})"),
    **dict.fromkeys(("?int", "?string"), "{}.optMap(z, [z]).orValue([])"),
    "uint": "{} + 0u",
    "bytes": "'%x'.format([{}])",
}
"""For each type whose values are compared, CEL that makes a value fit for `format`."""


@dataclass(frozen=True)
class Expression:
    text: str
    type: str
    parts: tuple["Expression", ...] = ()
    free: frozenset[str] = frozenset()
    """The variables of enclosing loops that it reads."""

    @property
    def condition(self) -> str:
        """Return CEL of the type bool.

        Any other value is put into an error, which servers quote.
        """
        if self.type == "bool":
            return self.text
        printed = _PRINTED.get(self.type, "{}").format(self.text)
        return f"{{'': true}}['<<%s>>'.format([[dyn({printed})]])]"

    def subexpressions(self) -> Iterator["Expression"]:
        """Yield the parts, at any depth, that can be evaluated alone."""
        for part in self.parts:
            if not part.free and part.type in ("bool", *_PRINTED):
                yield part
            yield from part.subexpressions()


@cache
def _productions(typ: str, features: frozenset[str]) -> dict[str, float]:
    """Return the weight of each production for `typ`."""
    if typ in samples.TEXTS and typ != "string":
        # Kubernetes converts a literal when it compiles, and a sum when it evaluates.
        return {f"<#{typ}>": 1, f"(<#{typ}> + '')": 2, f"$.{typ}": 2}
    element = typ.strip("?[]{}")
    generic = typ.replace(element, "T") if element in (*_ELEMENTS, "Item") else typ
    found: dict[str, float] = {}
    weight = 0
    for line in Path(__file__).with_name("grammar.txt").read_text("utf-8").splitlines():
        if line.startswith(" "):
            alternatives = re.sub(r"\bT\b", element, line.strip()).split(" ; ")
            for each in alternatives if weight else ():
                found[each] = found.get(each, 0) + weight / len(alternatives)
        elif line and not line.startswith("#"):
            heading, number, *needs = line.split()
            applies = {typ, generic} & set(heading.split(",")) and features >= set(needs)
            weight = int(number) if applies else 0
    return found


@cache
def _leaves(typ: str, features: frozenset[str]) -> dict[str, float]:
    """Return the productions that end the recursion: their holes have simpler types, if any."""
    simpler = {typ.strip("?[]{}"), *samples.TEXTS.keys() - {"string"}} - {typ}
    return {
        text: weight
        for text, weight in _productions(typ, features).items()
        if not re.search(r"<\[?«", text)
        and all(mark == "#" or hole in simpler for mark, hole in _HOLE.findall(text))
    }


class Generator:
    """Expressions for a place with `features`, in which `roots` are the objects to read."""

    def __init__(self, random: Random, features: frozenset[str], roots: tuple[str, ...]) -> None:
        self._random = random
        self._features = features
        self._roots = roots
        self._elements = (*_ELEMENTS, "Item", "Item") if "objects" in features else _ELEMENTS
        self.variables: dict[str, Expression] = {}
        """A policy's variables, each of which may read those before it."""
        if "variables" in features:
            self.variables["first"] = Expression(f"{roots[0]}.ints[0] == 1", "bool")
            for index, typ in enumerate(("int", "string", "bool", "[int]", "{string}", "bool")):
                while _MAY_BE_REFUSED.search((made := self._expand(typ, 2, {})).text):
                    pass
                self.variables[f"v{index}"] = made

    def expression(self) -> Expression:
        random = self._random
        if random.random() < 0.005:
            return self._expand("listed", 1, {})
        typ = "bool" if random.random() < 0.5 else random.choice((*_PRINTED, *_ELEMENTS))
        while True:
            made = self._expand(typ, random.choice((1, 2, 2, 3, 3, 4)), {})
            if made.parts:  # more than a literal or a field
                return made

    def early_exit(self) -> Expression:
        return self._expand("early_exit", 1, {})

    def _expand(self, typ: str, depth: int, scope: Mapping[str, str]) -> Expression:
        random = self._random
        names = [name for name, each in scope.items() if each == typ]
        if names and random.random() < (0.7 if depth <= 0 else 0.3):
            name = random.choice(names)
            return Expression(name, typ, free=frozenset({name}))
        names = [name for name, each in self.variables.items() if each.type == typ]
        if names and random.random() < 0.1:
            name = random.choice(names)
            return Expression(f"variables.{name}", typ, (self.variables[name],))
        weights = (_productions if depth > 0 else _leaves)(typ, self._features)
        [text] = random.choices(list(weights), list(weights.values()))
        while "«" in text:
            text = _CHOICE.sub(lambda found: random.choice(found[1].split("¦")), text)
        text = re.sub(r"\bU\b", random.choice((*self._elements, *[*scope.values()] * 8)), text)
        text = re.sub(r"\$", lambda _: random.choice(self._roots), text)
        return self._fill(
            text, "bool" if typ in ("loop", "listed", "early_exit") else typ, depth, scope
        )

    def _fill(self, production: str, typ: str, depth: int, scope: Mapping[str, str]) -> Expression:
        declared: dict[str, str] = {}
        parts: list[Expression] = []
        free: set[str] = set()

        def fill(found: re.Match[str]) -> str:
            mark, hole = found.groups()
            if mark == "#":
                return self._literal(hole)
            if mark == "@":  # few names, so that inner loops hide variables of outer ones
                name = self._random.choice([each for each in "kvxy" if each not in declared])
                declared[name] = hole
                return name
            part = self._expand(hole, depth if hole == "loop" else depth - 1, {**scope, **declared})
            parts.append(part)
            free.update(part.free - declared.keys())
            is_element = production.startswith(("[<", "{'", "[?", "{?")) and hole in _ELEMENTS
            if is_element and "schema" not in self._features and not re.match(r'[\d"]', part.text):
                return f"{hole}({part.text})"  # a literal may not mix dyn with other types
            return part.text

        text = _HOLE.sub(fill, production)
        return Expression(text, typ, tuple(parts), frozenset(free))

    def _literal(self, kind: str) -> str:
        if kind in samples.TEXTS:
            return json.dumps(samples.random_text(self._random, kind), ensure_ascii=False)
        return str(self._random.choice(samples.INTEGERS if kind == "int" else samples.DOUBLES))
