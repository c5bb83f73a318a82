"""Compares two answers. Each difference is a line, with Kubernetes on the left of `<>`:

    Pod create: object .spec.hostNetwork: nothing <> false
    Role create: null: .rules                     in a built-in kind, Kubernetes has null and
                                                  Wherry nothing or []
    Pod create: status 422 <> 201: spec.hostname: Invalid value: "A": ...
    Pod create: cause spec.hostname: Required value <> nothing
    Deployment apply: owner a/Apply .spec.replicas: yes <> no
    Thing apply: written: no <> yes               the resourceVersion has changed
    Pod patch: warning spec.nodeSelector[a]: deprecated <> nothing
    Ingress table: object .Hosts.cell: "a" <> "b"
    ConfigMap list: message: ... <> ...
    ConfigMap list: final newline: yes <> no
    Pod create: type in "cannot unmarshal": v1.Protocol <> string
                                                  all else in the two messages is the same

What two runs of one server would not have in common is masked first: uids, resourceVersions, the
present time, allocated addresses, generated names, and the order of causes and of managers. Of a
message, the first line is compared, without the structs that it quotes: Kubernetes prints its
internal Go types there.
"""

import re
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any, NamedTuple

import orjson

from comparelib.case import APPLY, CUSTOM_GROUP, Request
from wherry.apiserver.apply.fieldset import format_path, iter_paths
from wherry.kinds.custom.validation import json_equal

_NOTHING = object()
_YEAR = datetime.now(UTC).year
_CHOSEN = re.compile(
    r"(?P<uid>[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})"
    r"|(?P<address>\b10\.9[67]\.\d+\.\d+)"
    r"|(?P<token>kube-api-access-\w{5})"
    r"|(?P<pointer>0xc[0-9a-f]{8,})"
    r'|(?P<port>(?<=odePort":)3[0-2]\d{3}\b)'
    r'|(?P<version>(?<="resourceVersion":")\d+|(?<="continue":")[^"]+|(?<=in object meta '
    r"\()\d+|(?<=in record \()\d+"
    r"|(?<=ResourceVersion in object meta: )\d+)"
    r"|(?P<time>\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ)"
)
_QUOTED = re.compile(r'( value: )(?:null|\{.*\}|\[.*\]|"\{.*\}")(?=: |$)')
_GO_TYPE = re.compile(r"(.*json: cannot unmarshal .* of type )(\S+)")
_AGE = re.compile(r"(\d+[smhdy])+")
GIVEN_TIME = "2026-01-02T03:0"
"""How the times in requests begin; they are not masked."""


class Answer(NamedTuple):
    status: int
    body: Any
    newline: bool = True
    """The body ends with a newline."""
    warnings: frozenset[str] = frozenset()
    written: bool | None = None
    """An update has changed the resourceVersion; None for other requests."""


class Difference(NamedTuple):
    """`place` names the difference without its values, so that a report shows each once."""

    topic: str
    place: str
    values: str
    lasts: bool = False
    """The servers may now have different objects."""

    def ends(self, request: Request) -> bool:
        """Tell whether the rest of the case would only repeat it.

        A write-back is worth trying anyway.
        """
        return self.place.startswith("status") or (
            self.lasts and request.method not in ("POST", "GET") and not request.probe
        )

    def __str__(self) -> str:
        return f"{self.topic}: {self.place}: {self.values}".replace("\n", " ")

    @property
    def signature(self) -> str:
        return self.topic + ": " + re.sub(r"\[[^]]*]", "[]", self.place)


def differences(request: Request, theirs: Answer, ours: Answer) -> list[Difference]:
    found = _contents(request, theirs, ours)
    if request.media == APPLY and _keeps_owned_fields(found, ours.body):
        found = [each._replace(values=f"{each.values} (owned across versions)") for each in found]
    if theirs.status == ours.status and theirs.newline != ours.newline:
        values = "yes <> no" if theirs.newline else "no <> yes"
        found.append(Difference(request.topic, "final newline", values))
    if theirs.status == ours.status and theirs.written != ours.written:
        values = "yes <> no" if theirs.written else "no <> yes"
        found.append(Difference(request.topic, "written", values))
    if theirs.status == ours.status:
        found += _warnings(request.topic, theirs.warnings, ours.warnings)
    return [_with_origin_of_null(request, each) for each in found]


def _warnings(topic: str, theirs: frozenset[str], ours: frozenset[str]) -> Iterator[Difference]:
    for warning in sorted(theirs ^ ours):
        field, _, text = warning.partition(": ") if ": " in warning else ("", "", warning)
        values = f"{text} <> nothing" if warning in theirs else f"nothing <> {text}"
        yield Difference(topic, f"warning {field}".strip(), values)


def _keeps_owned_fields(found: list[Difference], obj: Any) -> bool:
    """Tell whether Kubernetes has only lost fields that had an owner, among several versions."""
    owners = [
        each for each in found if each.place.startswith("owner") and each.values == "no <> yes"
    ]
    lost = [each for each in found if each.values.startswith("nothing <> ")]
    if not (owners and lost) or len(owners) + len(lost) < len(found):
        return False
    return len({each["apiVersion"] for each in obj["metadata"]["managedFields"]}) > 1


def _with_origin_of_null(request: Request, found: Difference) -> Difference:
    """Mark a null that Kubernetes' apply has made itself, so that no pattern takes a client's for
    it.
    """
    if request.media != APPLY or not found.values.startswith(('Invalid value: "null"', "null <> ")):
        return found
    field = re.sub(r"\[\d+]", "", found.place.rpartition(" ")[2]).removeprefix(".")
    if _has_null_at(request.body, field.split(".")):
        return found
    return found._replace(values=f"{found.values} (no null was sent)")


def _has_null_at(value: Any, names: list[str]) -> bool:
    if not names:
        return value is None
    if isinstance(value, list):
        return any(_has_null_at(item, names) for item in value)
    return isinstance(value, dict) and _has_null_at(value.get(names[0], _NOTHING), names[1:])


def _columns(table: Any) -> dict[str, Any]:
    """Return the columns of a table with one row by their names, without descriptions and ages."""
    columns: dict[str, Any] = {"(order)": [each["name"] for each in table["columnDefinitions"]]}
    for column, cell in zip(table["columnDefinitions"], table["rows"][0]["cells"], strict=False):
        shown = "(age)" if _AGE.fullmatch(str(cell)) else cell
        columns[column["name"]] = column | {"description": "", "cell": shown}
    return columns


def _contents(request: Request, theirs: Answer, ours: Answer) -> list[Difference]:
    one = _masked(theirs.body)
    other = _masked(ours.body)
    topic = request.topic
    if theirs.status != ours.status:
        place = f"status {theirs.status} <> {ours.status}"
        left = _causes(one)
        right = _causes(other)
        if left and right:
            left = {"": f"{one.get('message')} <> {other.get('message')}"}
            right = {}
        return [
            Difference(topic, f"{place}: {field}" if field else place, text, lasts=True)
            for field, text in (left or right or {"": ""}).items()
        ]
    if json_equal(one, other):
        return []
    if theirs.status >= 400:
        return list(_refusals(topic, one, other))
    if request.as_table:
        return list(_values(topic, "", _columns(one), _columns(other)))
    found = list(_values(topic, "", one, other))
    if CUSTOM_GROUP in request.path:
        return [*_managers(topic, one, other), *found]
    nulls = [each for each in found if each.values in ("null <> nothing", "null <> []")]
    unowned = tuple(each.place[each.place.rindex(".") :] for each in nulls)
    owners = [each for each in _managers(topic, one, other) if not each.place.endswith(unowned)]
    marked = [Difference(topic, "null", each.place.removeprefix("object ")) for each in nulls]
    return [*owners, *marked, *(each for each in found if each not in nulls)]


def _masked(body: Any) -> Any:
    def mask(found: re.Match[str]) -> str:
        if found.lastgroup == "port":
            return "30000"
        given = found.lastgroup == "time" and (
            found[0].startswith(GIVEN_TIME) or abs(int(found[0][:4]) - _YEAR) > 1
        )
        return found[0] if given else f"({found.lastgroup})"

    text = orjson.dumps(body).decode()
    meta = body.get("metadata") if isinstance(body, dict) else None
    if isinstance(meta, dict) and meta.get("generateName") and "name" in meta:
        text = text.replace(meta["name"], "(generated)")
    return orjson.loads(_CHOSEN.sub(mask, text))


def _causes(body: Any) -> dict[str, str]:
    """Return what a Status says of each field, or its message under ""."""
    if not isinstance(body, dict) or body.get("status") == "Success" or "message" not in body:
        return {}
    found: dict[str, set[str]] = {}
    for cause in (body.get("details") or {}).get("causes") or ():
        found.setdefault(cause.get("field", ""), set()).add(_plain(cause.get("message", "")))
    texts = {field: "; ".join(sorted(messages)) for field, messages in found.items()}
    return texts or {"": _plain(body["message"])}


def _plain(message: str) -> str:
    """Leave out of a message the structs that it quotes, absent ones too, and the text below it."""
    line = message.partition("\n")[0].rstrip()
    return _QUOTED.sub(r"\1(struct)", line)


def _refusals(topic: str, one: Any, other: Any) -> Iterator[Difference]:
    if one.get("reason") != other.get("reason"):
        yield Difference(topic, "reason", f"{one.get('reason')} <> {other.get('reason')}")
    left = _causes(one)
    right = _causes(other)
    for field in sorted(left.keys() | right.keys()):
        theirs = left.get(field, "nothing")
        ours = right.get(field, "nothing")
        if theirs == ours:
            continue
        place = f"cause {field}" if field else "message"
        typed = _GO_TYPE.fullmatch(theirs)
        our_typed = _GO_TYPE.fullmatch(ours)
        if typed and our_typed and typed[1] == our_typed[1]:
            place = 'type in "cannot unmarshal"'
            theirs = typed[2]
            ours = our_typed[2]
        yield Difference(topic, place, f"{theirs} <> {ours}")


def _managers(topic: str, one: Any, other: Any) -> Iterator[Difference]:
    left = _owned(one)
    right = _owned(other)
    for place in sorted(left ^ right):
        yield Difference(topic, place, "yes <> no" if place in left else "no <> yes", lasts=True)


def _owned(obj: Any) -> set[str]:
    meta = obj.get("metadata") if isinstance(obj, dict) else None
    return {
        f"owner {'/'.join(filter(None, map(entry.get, ('manager', 'operation', 'subresource'))))} "
        + format_path(path)
        for entry in (meta or {}).get("managedFields") or ()
        for path in iter_paths(entry.get("fieldsV1") or {})
    }


def _values(topic: str, path: str, one: Any, other: Any) -> Iterator[Difference]:
    if isinstance(one, dict) and isinstance(other, dict):
        for name in sorted((one.keys() | other.keys()) - {"managedFields"}):
            left = one.get(name, _NOTHING)
            right = other.get(name, _NOTHING)
            yield from _values(topic, f"{path}.{name}", left, right)
    elif path == ".resources" and isinstance(one, list) and isinstance(other, list):
        by_name = [{each["name"]: each for each in side} for side in (one, other)]
        yield from _values(topic, path, *by_name)
    elif isinstance(one, list) and isinstance(other, list) and len(one) == len(other):
        for index, pair in enumerate(zip(one, other, strict=True)):
            yield from _values(topic, f"{path}[{index}]", *pair)
    elif one != other or isinstance(one, bool) != isinstance(other, bool):
        yield Difference(topic, f"object {path}", f"{_shown(one)} <> {_shown(other)}", lasts=True)


def _shown(value: Any) -> str:
    return (
        "nothing"
        if value is _NOTHING
        else orjson.dumps(value, option=orjson.OPT_SORT_KEYS).decode()
    )
