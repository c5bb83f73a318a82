"""Lets Kubernetes' Go types judge Wherry's protobuf codec with random objects.

Go writes each object as JSON and as protobuf. Wherry turns each form into the other, and Go must
read the same object from both results.
"""

import json
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Iterator
from typing import Any

from schemalib.definitions import served
from schemalib.go_program import GoProgram
from wherry.apiserver.bodies.protobuf import decode
from wherry.apiserver.bodies.protobuf.encode import encode


def count_differences(program: GoProgram, objects: int, seed: int) -> Counter[str]:
    """Return how often each field of each kind came back changed."""
    kinds = [dict(zip(("group", "version", "kind"), gvk, strict=True)) for gvk in sorted(served())]
    samples = program.run("random", str(seed), str(objects), stdin=kinds)
    results = {
        "decoder": [json.dumps(decode(b64decode(each["protobuf"]))).encode() for each in samples],
        "encoder": [encode(each["json"]) for each in samples],
    }
    found: Counter[str] = Counter()
    for part, bodies in results.items():
        read = program.run("decode", stdin=[b64encode(body).decode() for body in bodies])
        for sample, actual in zip(samples, read, strict=True):
            found.update(_differences(sample["json"], actual, f"{part}: {sample['json']['kind']}"))
    return found


def _differences(expected: Any, actual: Any, path: str) -> Iterator[str]:
    if expected == actual:
        return
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key in expected | actual:
            yield from _differences(expected.get(key, ...), actual.get(key, ...), f"{path}.{key}")
    elif isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        for wanted, got in zip(expected, actual, strict=True):
            yield from _differences(wanted, got, f"{path}[]")
    else:
        yield f"{path} became {'absent' if actual is ... else json.dumps(actual)[:120]}"
