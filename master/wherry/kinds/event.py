"""Validation and columns of Event, and conversion between `v1` and `events.k8s.io/v1`.

An Event with an `eventTime` has the new form, with more required fields. `v1` also accepts the old
form, so that old clients keep working. `events.k8s.io/v1` accepts only the new form, and lets an
update change only `series`. Source: kubernetes core `ValidateEventCreate`, `ValidateEventUpdate`.
"""

from collections.abc import Sequence
from typing import Any, Final

from wherry.api import Object, kinds
from wherry.api.errors import Cause
from wherry.kinds.columns import Obj, columns_from_titles, format_age, name_of
from wherry.kinds.resource import Conversion, Resource
from wherry.kinds.rules import fields, names
from wherry.kinds.strategy import Strategy

_TYPES = ("Normal", "Warning")
_MAX_TEXT = 128
_MAX_NOTE = 1024
_LEAST_REPEATED = 2
_OLD_NAMES: Final = ("firstTimestamp", "lastTimestamp", "count", "source")
_UNCHANGED: Final[Sequence[tuple[str, Any]]] = (
    ("involvedObject", {}),
    ("reason", ""),
    ("message", ""),
    ("source", {}),
    ("firstTimestamp", None),
    ("lastTimestamp", None),
    ("count", 0),
    ("type", ""),
    ("eventTime", None),
    ("action", ""),
    ("related", None),
    ("reportingComponent", ""),
    ("reportingInstance", ""),
)
"""The fields of an Event that are immutable through events.k8s.io/v1, in Kubernetes' order, each
with its value when absent."""
_SHOWN: Final = {"reportingComponent": "reportingController"}
"""The one field that errors call by its events.k8s.io name and not by its stored name."""


class EventStrategy(Strategy):
    """Defaults and validates a core `v1` Event. Events are deleted after an hour."""

    create_on_update = True
    any_finalizer = True

    check_name = staticmethod(names.path_segment_errors)

    def default(self, obj: Object) -> None:
        """Default `reportingComponent` and `reportingInstance` from the older field `source`."""
        source = obj.get("source", {})
        if source.get("component") and not obj.get("reportingComponent"):
            obj["reportingComponent"] = source["component"]
            obj.setdefault("reportingInstance", source.get("host", ""))

    def validate(self, obj: Object) -> list[Cause]:
        """Check `involvedObject.namespace`, and the fields that `eventTime` makes required."""
        return _check_common_fields(obj, "reportingComponent")


def validate_events_v1_create(event: Object) -> list[Cause]:
    """Return the errors of an Event created through events.k8s.io/v1, given in core v1 form."""
    wrong = _check_common_fields(event, _SHOWN["reportingComponent"])
    wrong += _check_subdomain_name(event["metadata"])
    wrong += _check_series(event)
    if not event.get("eventTime"):
        wrong.append(fields.required("eventTime"))
    if event.get("type") not in _TYPES:
        wrong.append(fields.invalid("type", "", f"has invalid value: {event.get('type', '')}"))
    return wrong + [
        fields.invalid(field, "", "needs to be unset") for field in _OLD_NAMES if event.get(field)
    ]


def validate_events_v1_update(new: Object, old: Object) -> list[Cause]:
    """Return the errors of an Event update through events.k8s.io/v1, given in core v1 form."""
    wrong = _check_common_fields(new, _SHOWN["reportingComponent"])
    if new.get("series") != old.get("series"):
        wrong += _check_series(new)
    return wrong + [
        fields.invalid(_SHOWN.get(field, field), new.get(field, nothing), fields.IMMUTABLE)
        for field, nothing in _UNCHANGED
        if new.get(field, nothing) != old.get(field, nothing)
    ]


def _check_subdomain_name(meta: Object) -> list[Cause]:
    """Require `name` and `generateName` to be DNS subdomains, as only events.k8s.io/v1 does."""
    generate = meta.get("generateName", "")
    reasons = names.dns1123_subdomain_errors(names.mask_trailing_dash(generate)) if generate else ()
    wrong = [fields.invalid("metadata.generateName", generate, why) for why in reasons]
    if meta.get("name"):
        wrong += names.check("metadata.name", meta["name"], names.dns1123_subdomain_errors)
    return wrong


def _check_common_fields(event: Object, reporter_at: str) -> list[Cause]:
    namespace = event["metadata"].get("namespace", "")
    about = event.get("involvedObject", {}).get("namespace", "")
    if event.get("eventTime"):
        misplaced = not about and namespace not in ("default", "kube-system")
    else:
        misplaced = about != namespace if about else namespace not in ("", "default")
    wrong: list[Cause] = []
    if misplaced:
        detail = "does not match event.namespace"
        wrong.append(fields.invalid("involvedObject.namespace", about, detail))
    return wrong + _check_new_style_fields(event, reporter_at) if event.get("eventTime") else wrong


def _check_new_style_fields(event: Object, reporter_at: str) -> list[Cause]:
    reporter = event.get("reportingComponent", "")
    wrong = [] if reporter else [fields.required(reporter_at)]
    wrong += names.check(reporter_at, reporter, names.qualified_name_errors)
    for field in ("reportingInstance", "action", "reason"):
        if not event.get(field):
            wrong.append(fields.required(field))
        elif len(event[field].encode()) > _MAX_TEXT:
            wrong.append(fields.invalid(field, "", f"can have at most {_MAX_TEXT} characters"))
    if len(event.get("message", "").encode()) > _MAX_NOTE:
        wrong.append(fields.invalid("message", "", f"can have at most {_MAX_NOTE} characters"))
    return wrong


def _check_series(event: Object) -> list[Cause]:
    series = event.get("series")
    if series is None:
        return []
    wrong: list[Cause] = []
    if series.get("count", 0) < _LEAST_REPEATED:
        wrong.append(fields.invalid("series.count", "", f"should be at least {_LEAST_REPEATED}"))
    if not series.get("lastObservedTime"):
        wrong.append(fields.required("series.lastObservedTime"))
    return wrong


# -- the same event as events.k8s.io/v1: core/v1 `conversion.go` ------------------------------

_STORED_NAMES: Final = {
    "regarding": "involvedObject",
    "note": "message",
    "reportingController": "reportingComponent",
    "deprecatedSource": "source",
    "deprecatedFirstTimestamp": "firstTimestamp",
    "deprecatedLastTimestamp": "lastTimestamp",
    "deprecatedCount": "count",
}
_NAMES: Final = {stored: name for name, stored in _STORED_NAMES.items()}
_SELECTED: Final = {
    "regarding": "involvedObject",
    "reportingController": "reportingComponent",
}
"""Maps prefixes of events.k8s.io field selectors to the fields of the stored core Event."""


def to_stored(event: Object) -> Object:
    """Convert an events.k8s.io/v1 Event to the core v1 Event that is stored."""
    return {_STORED_NAMES.get(name, name): value for name, value in event.items()}


def from_stored(event: Object) -> Object:
    """Convert a stored core v1 Event to events.k8s.io/v1."""
    return {_NAMES.get(name, name): value for name, value in event.items()}


def events_v1_errors(event: Object, old: Object | None) -> list[Cause]:
    """Return the errors that only events.k8s.io/v1 reports; both Events are in the stored form."""
    wrong = (
        validate_events_v1_create(event) if old is None else validate_events_v1_update(event, old)
    )
    for index, finalizer in enumerate(event["metadata"].get("finalizers", ())):
        wrong += names.check_standard_finalizer(f"metadata.finalizers[{index}]", finalizer)
    return wrong


# -- what is served -------------------------------------------------------------------------


def _event_cells(obj: Obj, now: float) -> list[Any]:
    about = obj.get("involvedObject") or {}
    source = obj.get("source") or {}
    series = obj.get("series") or {}
    first = obj.get("firstTimestamp") or obj.get("eventTime")
    last = series.get("lastObservedTime") or obj.get("lastTimestamp") or first
    component = source.get("component") or obj.get("reportingComponent", "")
    host = source.get("host") or obj.get("reportingInstance", "")
    kind = str(about.get("kind", "")).lower()
    return [
        format_age(last, now),
        obj.get("type", ""),
        obj.get("reason", ""),
        f"{kind}/{about['name']}" if about.get("name") else kind,
        about.get("fieldPath", ""),
        f"{component}, {host}" if host else component,
        str(obj.get("message", "")).strip(),
        format_age(first, now),
        series.get("count") or obj.get("count") or 1,
        name_of(obj),
    ]


_COLUMNS = "Last Seen|Type|Reason|Object|Subobject+|Source+|Message|First Seen+|Count+|Name+"
_FIELDS = (
    "involvedObject.kind",
    "involvedObject.namespace",
    "involvedObject.name",
    "involvedObject.uid",
    "involvedObject.apiVersion",
    "involvedObject.resourceVersion",
    "involvedObject.fieldPath",
    "reason",
    "reportingComponent",
    "source",
    "type",
)
ROWS = (
    Resource(
        kinds.EVENT,
        EventStrategy(),
        columns_from_titles(_COLUMNS, _event_cells),
        short_names=("ev",),
        field_selectors=_FIELDS,
        effect="deleted after an hour",
    ),
    Resource(
        kinds.EVENT_V1,
        columns=columns_from_titles(_COLUMNS, lambda obj, now: _event_cells(to_stored(obj), now)),
        short_names=("ev",),
        field_selectors=tuple(
            field.replace("involvedObject.", "regarding.").replace("Component", "Controller")
            for field in _FIELDS
            if field != "source"
        ),
        stored_as=kinds.EVENT,
        conversion=Conversion(
            kinds.EVENT_V1, kinds.EVENT, to_stored, from_stored, _SELECTED, events_v1_errors
        ),
    ),
)
