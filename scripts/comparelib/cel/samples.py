"""The values that generated expressions read, with the borders of each type."""

from random import Random
from typing import Any

from comparelib.case import Object

DRIVER = "d.test"
TEXTS = {
    "string": '|a|a|b|ab|abc|a,b,|Ab c| a\t|üaü|aaa|日本|😀b|1|a\nb|\xa0a\u200b|a"\\|%s',
    "key": "a|b|c|ab",
    "number": "0|1|-7|+3|007|42|1.5|1e3|.5|5.| 1|1 "
    "|0x10|0x1p4|1_0||-0|+-1|1e999|1e-999|inf|-Infinity"
    "|NaN|+nan|nan(1)|9223372036854775807|9223372036854775808|18446744073709551616|٣",
    "truth": "true|false|True|FALSE|t|F|T|1|0|yes|tRUE|",
    "span": "1s|1h30m|-1.5s|0|100ms|1µs|1ns|1.000000001s|+2m|.5h|1.s|2562047h|3000000h|1d|1|inf| 1s"
    "|1.9ns|0.6ns0.6ns|-0|1h-1s|",
    "time": "2024-02-29T23:59:59Z|2024-01-01T00:00:00.000000001Z|1969-12-31T23:59:59.5Z"
    "|2024-03-31T01:30:00Z|0001-01-01T00:00:00Z|9999-12-31T23:59:59Z|2024-1-1T0:0:0Z"
    "|2023-02-29T00:00:00Z|2024-01-01t00:00:00z|2024-01-01T23:59:60Z| 2024-01-01T00:00:00Z"
    "|2024-01-01|infinite-future|2024-01-01T1:00:00,5Z|2024-01-01T00:00:00.1234567899Z",
    "offset": "2024-01-01T00:30:00+02:00|2024-01-01T23:30:00-05:30|2024-01-01T00:00:00+0200"
    "|2024-01-01T00:00:00+02|0001-01-01T00:00:00+01:00",
    "zone": "UTC|Europe/Berlin|America/St_Johns|+02:00|-05:30|02:00|Nowhere",
    "amount": "0|1|1.0|1000m|500m|1.5Gi|1Gi|1024Mi|1k|1.5k|-2|1e3|1E-2|0.1n|100Ti|1Pi|8Ei|9E|10E|0m"
    "|0.3|1234567890123456789|123456789012345678|+1|1.|1K|1 |Mi|.||1e|0.0Ki",
    "address": "10.0.0.1|127.0.0.1|0.0.0.0|255.255.255.255|224.0.0.1|169.254.1.1|::|::1|fe80::1|"
    "ff02::1"
    "|2001:DB8::1|2001:db8:0:0:1:0:0:1|::1.2.3.4|::ffff:1.2.3.4|fe80::1%a|010.0.0.1|1.2.3|1:2:3:4:5:6:7::",
    "network": "10.0.0.0/8|10.0.0.1/8|10.0.0.1/32|0.0.0.0/0|::/0|2001:db8::/32|fe80::1/64|10.0.0.0/"
    "33"
    "|10.0.0.0/08|10.0.0.0|::ffff:1.2.3.4/120",
    "link": "https://a.test|https://u:p@a.test:80/p%20q?a=1&a=2&b#f|/a/b|HTTP://A.test/ü|http://[::1]:8/"
    "|a.test|mailto:a@b|//a/b|http://a b/|/a?a=1;b=2&c=%zz&ab=+|http://a.test#f|/a%2Fb c|*|http://a:/"
    "|http://a:b/|/%zz|file:///a|http://%41/|/a(b)!|/a (b)!|///a|http://[a]/|",
    "version": (
        "1.2.3|1.2.3+b|1.2.3-rc.1|1.2.3-rc.11|1.2.3-1|2.0.0|0.0.0|v1.2|01.2.3|1|1.2.3-01|1.2-a|"
        "1.2.-a|"
    ),
    "pattern": r"a|^a|b$|[a-c]+|a*||.|\pL+|(?i)A|\d+|(a)(b)?|\s|^$|\b|a*?|(",
    "name": "a|a-|A|a.b|a/b|1a||a_b|-|2024-02-29|2024-02-29T00:00:00Z|YQ==|YQ|/a|http://a"
    "|123e4567-e89b-12d3-a456-426614174000",
}
"""Kinds of strings, each with its samples between bars. The first six of a kind are valid."""
INTEGERS = (0, 0, 1, 1, 1, 2, 2, 3, 3, 5, -1, -2, 100, 2**53 + 1, 2**63 - 1, -(2**63))
DOUBLES = (0.5, 1.5, -2.5, 0.1, 1e-7, 1234567.25, 1e308)

_STRING = {"type": "string", "maxLength": 48}
_INTEGER = {"type": "integer"}


def _list(items: Object, list_type: str = "atomic") -> Object:
    return {"type": "array", "maxItems": 4, "items": items, "x-kubernetes-list-type": list_type}


def _map(values: Object) -> Object:
    return {"type": "object", "maxProperties": 4, "additionalProperties": values}


_ITEM = {
    "type": "object",
    "required": ["name"],
    "properties": {
        "name": _STRING,
        "port": _INTEGER,
        "note": _STRING | {"nullable": True},
        "tags": _list(_STRING, "set"),
    },
}
SCHEMA: Object = {
    "type": "object",
    "properties": {
        **dict.fromkeys((*TEXTS, "s", "absent"), _STRING),
        **dict.fromkeys(("i", "j", "serial"), _INTEGER),
        "b": {"type": "boolean"},
        "d": {"type": "number"},
        "nothing": _ITEM | {"nullable": True},
        "either": {"x-kubernetes-int-or-string": True},
        "at": _STRING | {"format": "date-time"},
        "day": _STRING | {"format": "date"},
        "wait": _STRING | {"format": "duration"},
        "data": _STRING | {"format": "byte"},
        "ints": _list(_INTEGER),
        "strings": _list(_STRING),
        "rows": _list(_list(_INTEGER)),
        "set": _list(_STRING, "set"),
        "item": _ITEM,
        "items": _list(_ITEM),
        "keyed": _list(_ITEM, "map") | {"x-kubernetes-list-map-keys": ["name"]},
        "labels": _map(_STRING),
        "counts": _map(_INTEGER),
    },
}


def random_text(random: Random, kind: str) -> str:
    samples = TEXTS[kind].split("|")
    return random.choice(samples[:6] if random.random() < 0.4 else samples)


def random_spec(random: Random) -> Object:
    """Return an object of `SCHEMA`. Its values are few, so that comparisons are often true."""

    def keys() -> list[str]:
        return random.sample("abc", random.choice((0, 1, 2, 2, 3, 3, 3)))

    def integers() -> list[int]:
        return [random.choice(INTEGERS) for _ in keys()]

    def item(name: str) -> Object:
        others = random.choice(({}, {"port": 1}, {"port": 1}, {"port": 1, "note": None}))
        return {"name": name, "tags": random.sample("ab", 2), **others}

    return {kind: random_text(random, kind) for kind in TEXTS} | {
        "serial": random.getrandbits(48),  # an update that changes nothing skips the rules
        "s": random_text(random, "string"),
        "i": random.choice(INTEGERS),
        "j": random.randrange(4),
        "b": random.random() < 0.5,
        "d": random.choice(DOUBLES),
        "nothing": None,
        "either": random.choice((1, "a", "50%")),
        "at": f"2024-01-01T00:00:00{random.choice(('', '.000000001', '.000000002', '.5'))}Z",
        "day": random.choice(("2024-01-01", "1969-07-20")),
        "wait": random.choice(("1s", "1ns", "1.000000001s", "-90m", "2d", "2000000h1ns")),
        "data": random.choice(("YQ==", "YWJj", "w7w=", "AGE=")),
        "ints": integers(),
        "strings": [random_text(random, "string") for _ in keys()],
        "rows": [integers() for _ in keys()],
        "set": keys(),
        "item": item("a"),
        "items": [item(name) for name in keys()],
        "keyed": [item(name) for name in keys()],
        "labels": {key: random_text(random, "string") for key in keys()},
        "counts": {key: random.choice(INTEGERS) for key in keys()},
    }


def device_of(spec: Object) -> Object:
    """Return a device whose attributes are the scalars of `spec`."""
    attributes: dict[str, Any] = {name: {"string": spec[name]} for name in (*TEXTS, "s")}
    attributes |= {name: {"int": spec[name]} for name in "ij"}
    attributes |= {"b": {"bool": spec["b"]}, "firmware": {"version": f"1.2.{spec['j']}"}}
    memory = ("1Gi", "1536Mi", "500m", "2")[spec["j"]]
    return {"name": "one", "attributes": attributes, "capacity": {"memory": {"value": memory}}}
