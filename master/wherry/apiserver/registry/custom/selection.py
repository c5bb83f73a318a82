"""Field selectors on the `selectableFields` of custom resources.

Such fields belong to the version of the request, and the watch cache has objects as they are
stored. So the cache selects by namespace and labels, and these fields are compared after
conversion.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

import orjson

from wherry.api.errors import BadRequestError, InvalidSelectorError
from wherry.api.objects import Decoder, Meta
from wherry.api.selectors import FieldTerm, parse_fields
from wherry.apiserver.cache.entry_codec import replace_revision
from wherry.client.api import EventType, WatchEvent
from wherry.kinds.custom.version import value_at
from wherry.kinds.resource import Resource

_decode = Decoder(Meta)


def parse_custom_field_selector(resource: Resource, selector: str) -> Sequence[FieldTerm]:
    """Parse a custom resource's field selector; return () if the watch cache can evaluate it.

    The cache can if the selector names only `metadata.name` and `metadata.namespace`.

    Raises:
        BadRequestError: the selector cannot be parsed, or names a field that is not selectable.
    """
    try:
        terms = parse_fields(selector).terms
    except InvalidSelectorError as error:
        raise BadRequestError(str(error)) from error
    paths = [
        term.path for term in terms if term.path not in ("metadata.name", "metadata.namespace")
    ]
    for path in paths:
        if path not in resource.field_selectors:
            raise BadRequestError(resource.unknown_field_message(path))
    return terms if paths else ()


def matches(terms: Sequence[FieldTerm], raw: bytes) -> bool:
    """Tell whether a custom resource matches all field selector `terms`; an absent field is ""."""
    obj = orjson.loads(raw)
    return all(
        (_field_value_text(value_at(obj, term.path)) == term.value) != term.negate for term in terms
    )


def _field_value_text(value: object) -> str:
    if value is None:
        return ""
    return value if isinstance(value, str) else orjson.dumps(value).decode()


class FieldFilteredWatch:
    """Filters the watch events of a custom resource by a field selector.

    An object that starts or stops matching gives an ADDED or DELETED event. `selected` has the
    objects that match at the start.
    """

    def __init__(self, terms: Sequence[FieldTerm], selected: Iterable[bytes]) -> None:
        self._terms = terms
        self._selected = {_decode(raw).metadata.uid: raw for raw in selected}

    def filter(self, events: Iterable[WatchEvent]) -> Iterator[WatchEvent]:
        """Yield the events as a client with this selector sees them."""
        for event in events:
            if event.type is EventType.BOOKMARK:
                yield event
                continue
            uid = _decode(event.object).metadata.uid
            last = self._selected.pop(uid, None)
            if event.type is not EventType.DELETED and matches(self._terms, event.object):
                self._selected[uid] = event.object
                yield replace(event, type=EventType.ADDED if last is None else EventType.MODIFIED)
            elif last is not None:
                yield WatchEvent(
                    EventType.DELETED, replace_revision(last, event.revision), event.revision
                )
