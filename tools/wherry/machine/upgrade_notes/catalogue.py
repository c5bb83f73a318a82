"""The functions that name what an upgrade from `NEIGHBOUR` changes in this cluster. Pure."""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from wherry.api.errors import UnavailableError
from wherry.machine.upgrade_notes import routes
from wherry.machine.upgrade_notes.cluster_objects import ClusterObjects
from wherry.machine.upgrade_notes.fences import fence_notes

NoteSource = Callable[[ClusterObjects], Iterable[str]]
"""Yields whole lines, each of which begins with "this upgrade"."""
SOURCES: Final[Sequence[NoteSource]] = (routes.ingress_notes, routes.pool_notes, fence_notes)


def cluster_notes(objects: ClusterObjects, sources: Sequence[NoteSource] = SOURCES) -> list[str]:
    """Return the lines of all `sources`.

    An upgrade may be the remedy for a cluster that does not answer, so that is only one more line.
    """
    notes: list[str] = []
    for source in sources:
        try:
            notes += source(objects)
        except UnavailableError as error:
            return [*notes, _unchecked_note(error)]
        except msgspec.ValidationError as error:
            notes.append(_unchecked_note(error))
    return notes


def _unchecked_note(error: Exception) -> str:
    return (
        f"not checked which of the cluster's objects this upgrade closes or moves: {error}; see "
        '"Before you upgrade" in the changelog'
    )
