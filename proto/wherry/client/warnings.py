"""Hands the API server's warnings about a write to a caller who acts for a user.

Components ignore warnings, so `Api` returns only the object. A caller collects them around its
request instead: `with collected() as warnings: await api.apply(...)`.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_COLLECTED: Final = ContextVar[list[str] | None]("warnings", default=None)


@contextmanager
def collected() -> Iterator[list[str]]:
    """Collect the warnings of this task's writes."""
    warnings: list[str] = []
    token = _COLLECTED.set(warnings)
    try:
        yield warnings
    finally:
        _COLLECTED.reset(token)


def are_collected() -> bool:
    """Tell whether the caller wants warnings."""
    return _COLLECTED.get() is not None


def report(warnings: Iterable[str]) -> None:
    """Pass on the warnings of an answer."""
    if (found := _COLLECTED.get()) is not None:
        found.extend(warnings)
