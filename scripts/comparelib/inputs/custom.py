"""Definitions with defaults, formats and CEL rules, and objects for them."""

from collections.abc import Iterator
from random import Random
from typing import Any

from comparelib.case import CUSTOM_GROUP, FRESH, Case, Object, Request
from comparelib.inputs.world import World, collection_of, definition

_DEFINITIONS = 4
_FORMATS = {
    "hostname": ("a.example", "1.2.3.4", "a_b", "a", "a-.b", "a.b1"),
    "uri": ("https://a.example/b", "/a", "a b", "/a b", "a", "https://a b/"),
    "ipv4": ("1.2.3.4", "01.2.3.4", "1.2.3", "::1"),
    "ipv6": ("::1", "1.2.3.4", "::ffff:1.2.3.4", "fe80::1%a"),
    "cidr": ("1.2.3.0/24", "01.2.3.0/24", "1.2.3.4", "1.2.3.0/024", "::/0"),
    "date-time": ("2020-01-02T03:04:05Z", "2020-01-02", "2020-01-02t03:04:05.5+01:00"),
    "date": ("2020-01-02", "2020-13-02", "2020-1-2"),
    "duration": ("1s", "1.5h", "3 days", "1"),
    "byte": ("YQ==", "YQ", ""),
    "email": ("a@b.example", "a", "A <a@b.example>"),
    "mac": ("02:00:00:00:00:01", "0200.0000.0001", "02:00"),
}
_SCALARS: tuple[tuple[Object, tuple[Any, ...]], ...] = (
    ({"type": "string", "maxLength": 2, "minLength": 1}, ("a", "", "äö", "abc")),
    ({"type": "string", "pattern": "^a+$"}, ("a", "b", "a\n")),
    ({"type": "string", "enum": ["a", "b"]}, ("a", "c")),
    (
        {"type": "integer", "minimum": 0, "maximum": 9, "exclusiveMaximum": True},
        (0, -1, 9, 1.0, 1.5),
    ),
    ({"type": "integer", "multipleOf": 2}, (2, 3, 0)),
    ({"type": "number", "maximum": 2.5}, (2.5, 3, 2.75)),
    ({"type": "boolean"}, (False, True)),
    ({"x-kubernetes-int-or-string": True}, (1, "a", True, 1.5)),
    (
        {"type": "string", "maxLength": 9, "x-kubernetes-validations": [{"rule": "self != 'b'"}]},
        ("a", "b"),
    ),
    (
        {
            "type": "integer",
            "x-kubernetes-validations": [{"rule": "self < 5", "message": "too large"}],
        },
        (1, 5),
    ),
    *(({"type": "string", "format": name}, values) for name, values in _FORMATS.items()),
)
"""Schemas, each with values of which the first is valid."""
_OF_OBJECTS: tuple[Object, ...] = (
    {},
    {},
    {"required": ["a"]},
    {"x-kubernetes-preserve-unknown-fields": True},
)
_INPUTS: dict[str, tuple[Object, tuple[Any, ...], tuple[str, ...]]] = {
    "duration": (
        {"type": "string", "format": "duration"},
        ("2s", "1500ms", "90m", "0s", "-2s"),
        ("self.getMilliseconds()", "self.getSeconds()", "self.getMinutes()", "self", "self + self"),
    ),
    "time": (
        {"type": "string", "format": "date-time"},
        ("2020-01-02T03:04:05.5Z", "2020-01-02T03:04:05Z", "2020-12-31T23:59:59.000123Z"),
        (
            "self",
            "self.getMilliseconds()",
            "self.getDayOfYear()",
            "self + duration('1h')",
            "int(self)",
        ),
    ),
    "text": (
        {"type": "string", "maxLength": 20},
        ("", "a,b", " Ab ", "äb", "10.1.2.3", "1500Mi", "1.2.3"),
        (
            *("self.size()", "self.split(',').size()", "self.trim()", "self.lowerAscii()"),
            *("self.indexOf('b')", "self.find('[a-z]+')", "self.replace('b', 'c')", "isIP(self)"),
            *("isQuantity(self)", "isSemver(self)", "isURL(self)", "strings.quote(self)"),
        ),
    ),
    "numbers": (
        {"type": "array", "maxItems": 5, "items": {"type": "integer"}},
        ([], [1], [3, 1, 2], [1, 1]),
        (
            "self.sum()",
            "self.isSorted()",
            "self.indexOf(1)",
            "self.exists_one(x, x == 1)",
            "sets.contains(self, [1])",
        ),
    ),
    "number": (
        {"type": "number"},
        (1, 1.5, -0.25, 1000),
        ("self", "int(self)", "self / 3.0", "self > 1"),
    ),
}
"""A schema, values, and expressions. A rule that always fails shows each result in its message."""
_COMPILED = (
    *("duration('1µs') > duration('0')", "'ab'.reverse() == 'ba'", "type(ip('::1')) == net.IP"),
    *(
        "self.nothing",
        "1",
        "1 == 1.0",
        "[1, 'a'].size() > 0",
        "self == oldSelf",
        "'a'.matches('(')",
    ),
    *("quantity('1').isInteger()", "[1].all(i, x, x > i)", "optional.of(1).hasValue()", "("),
)


class _Shape:
    """A random schema, which makes values that fit it, or nearly."""

    schema: Object

    def __init__(self, rng: Random, depth: int) -> None:
        [self._kind] = rng.choices(
            ("scalar", "object", "map", "array"), (4, depth * 2, depth, depth)
        )
        self._kind = "object" if depth == 3 else self._kind
        names = {"scalar": "", "object": "abcdef"[: depth * 2]}.get(self._kind, "x")
        self._below = {name: _Shape(rng, depth - 1) for name in names}
        schemas = {name: each.schema for name, each in self._below.items()}
        scalar, self._values = rng.choice(_SCALARS)
        if self._kind == "object":
            self.schema = {"type": "object", "properties": schemas}
            self.schema |= rng.choice(_OF_OBJECTS)
        elif self._kind == "map":
            self.schema = {
                "type": "object",
                "additionalProperties": schemas["x"],
                "maxProperties": 2,
            }
        elif self._kind == "array":
            self.schema = {"type": "array", "items": schemas["x"], "maxItems": 2}
        else:
            self.schema = scalar | ({"default": self._values[0]} if rng.random() < 0.3 else {})
        if rng.random() < 0.2:
            self.schema = self.schema | {"nullable": True}

    def value(self, rng: Random) -> Any:
        if rng.random() < 0.04:
            return rng.choice((None, None, "text", 1, {}))
        if self._kind == "object":
            out = {
                name: each.value(rng) for name, each in self._below.items() if rng.random() < 0.5
            }
            return out | ({"unknown": 1} if rng.random() < 0.1 else {})
        if self._kind == "scalar":
            return rng.choice((self._values[0], rng.choice(self._values)))
        items = [self._below["x"].value(rng) for _ in range(rng.choice((0, 1, 1, 2, 2, 3)))]
        return items if self._kind == "array" else dict(zip("xyz", items, strict=False))


def _showing(schema: Object, expressions: tuple[str, ...]) -> Object:
    rules = [
        {
            "rule": "false",
            "reason": "FieldValueForbidden",
            "messageExpression": f"'{index} is <%s>'.format([string({each})])",
        }
        for index, each in enumerate(expressions)
    ]
    return schema | {"x-kubernetes-validations": rules}


def cases(world: World, rng: Random) -> Iterator[Case]:
    shapes = {f"Shape{index}": _Shape(rng, 3) for index in range(_DEFINITIONS)}
    shown = {
        name: _showing(schema, expressions) for name, (schema, _, expressions) in _INPUTS.items()
    }
    formats = {name: {"type": "string", "format": name} for name in _FORMATS}
    schemas = {kind: shape.schema for kind, shape in shapes.items()}
    schemas["Value"] = {
        "type": "object",
        "properties": shown | {f"as-{n}": s for n, s in formats.items()},
    }
    yield from (definition(kind, schema) for kind, schema in schemas.items())
    for kind in schemas:
        world.wait_for(kind)
    values = [(name, each[1]) for name, each in _INPUTS.items()]
    values += [(f"as-{name}", (*each, [])) for name, each in _FORMATS.items()]
    while True:
        [way] = rng.choices(("object", "value", "schema", "rule"), (12, 4, 2, 1))
        if way == "schema":
            yield definition("Other", _Shape(rng, rng.randrange(3)).schema, dry=True)
        elif way == "rule":
            rules = [{"rule": rng.choice(_COMPILED)}]
            yield definition(
                "Other", {"type": "object", "x-kubernetes-validations": rules}, dry=True
            )
        elif way == "value":
            name, choices = rng.choice(values)
            yield _create("Value", {name: rng.choice(choices)})
        else:
            kind = rng.choice(list(shapes))
            yield _create(kind, shapes[kind].value(rng))


def _create(kind: str, spec: Any) -> Case:
    obj = {
        "apiVersion": f"{CUSTOM_GROUP}/v1",
        "kind": kind,
        "metadata": {"name": FRESH},
        "spec": spec,
    }
    topic = f"{kind.rstrip('0123456789')} create"
    return Case([Request(topic, "POST", f"{collection_of(kind)}?dryRun=All", obj)])
