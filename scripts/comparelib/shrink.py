"""Makes a case smaller while it still shows a difference."""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any

from msgspec.structs import replace

from comparelib.case import Case

_IDENTITY = ("apiVersion", "kind", "name")
_TRIES = 400


def shrink(case: Case, shows: Callable[[Case], bool]) -> Case:
    """Leave out requests, then parts of bodies, until nothing more can go or the tries are used
    up.
    """
    failed = 0  # candidates before this one have failed; they get another turn in the next round
    before = case
    for _ in range(_TRIES):
        smaller = next(islice(_smaller(case), failed, None), None)
        if smaller is None and case == before:
            break
        if smaller is None:
            failed = 0
            before = case
        elif shows(smaller):
            case = smaller
        else:
            failed += 1
    return case


def _smaller(case: Case) -> Iterator[Case]:
    requests = case.requests
    for index in reversed(range(len(requests) if len(requests) > 1 else 0)):
        if index == 0 and requests[0].probe:  # or the case would run on what another has left
            continue
        yield replace(case, requests=requests[:index] + requests[index + 1 :])
    for index, request in enumerate(requests):
        if request.whole or request.probe:
            continue
        for body in _without_a_part(request.body):
            changed = replace(request, body=body)
            yield replace(case, requests=[*requests[:index], changed, *requests[index + 1 :]])


def _without_a_part(value: Any) -> Iterator[Any]:
    if isinstance(value, dict):
        for name in value:
            if name not in _IDENTITY:
                yield {key: item for key, item in value.items() if key != name}
        for name, item in value.items():
            yield from ({**value, name: less} for less in _without_a_part(item))
    elif isinstance(value, list):
        for index in range(len(value)):
            yield value[:index] + value[index + 1 :]
        for index, item in enumerate(value):
            yield from (
                [*value[:index], less, *value[index + 1 :]] for less in _without_a_part(item)
            )
