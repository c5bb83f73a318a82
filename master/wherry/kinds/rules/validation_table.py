"""Validation rules as a table: one row for each field, in Kubernetes' order of errors. Pure.

    RuleTable(
        ("spec.controller", REQUIRED, check_domain_path),
        ("spec.rules[].host?", check_no_ip, _host),
        ("spec.rules[]", _one_backend),
    )

A row is the path of a field and its checks, each `(path, value) -> causes`; a table is a check,
too. Without a path it is about the whole struct: what depends on several fields is a function
there. Rows with one prefix run together: for each entry of `rules`, first its host, then the whole
entry. In a table that checks a list, paths begin with `[]`.

    host             a field that is absent is not checked, nor what would be in it
    host?            nor is one that is empty
    TEXT, NUMBER     an absent field has Go's zero value, and is checked
    REQUIRED         an empty field is refused, and the rest of its row not asked
    PRESENT          the same, but only of a field that is absent
    MaxItems(most)   a longer list is refused, and the rest of its row not asked
    UNIQUE           a value that an earlier entry of the list has is refused

Nearly every object is good, and a path takes longer to write than most fields to check. So the
checks below (`FieldTest`) tell whether a value passes before anybody writes its path.
"""

from collections.abc import Callable, Sequence
from itertools import groupby
from operator import not_
from typing import Any, Final

from wherry.api.errors import Cause
from wherry.kinds.rules import fields, names
from wherry.kinds.rules.formats import NOT_NEGATIVE_TEXT

Check = Callable[[str, Any], list[Cause]]
_Seen = set[tuple[str, Any]]
"""The fields and values of earlier list entries, by which `Unique` finds duplicates."""


class FieldTest:
    """A validation check in two parts: the fast predicate `passes`, and `refuse` for the errors."""

    def __init__(self, passes: Callable[[Any], Any], refuse: Check) -> None:
        self.passes = passes
        self._refuse = refuse

    def __call__(self, path: str, value: Any) -> list[Cause]:
        return [] if self.passes(value) else self._refuse(path, value)


class Required(FieldTest):
    """Requires a field to be set and, unless `may_be_empty`, not empty."""

    def __init__(self, detail: str = "", *, may_be_empty: bool = False) -> None:
        super().__init__(
            _is_present if may_be_empty else bool, lambda path, _: [fields.required(path, detail)]
        )


class MaxItems(FieldTest):
    """Refuses a list with more than `most` entries."""

    def __init__(self, most: int) -> None:
        super().__init__(
            lambda value: len(value) <= most,
            lambda path, value: [fields.too_many(path, len(value), most)],
        )


class AbsentAsZero:
    """Marks a validation rule that checks an absent field as if it had the zero `value`."""

    def __init__(self, value: Any) -> None:
        self.value = value


class Unique:
    """Marks a validation rule that refuses a value which an earlier list entry has too."""


class _Absent:
    """A falsy placeholder for a required field that is missing."""

    def __bool__(self) -> bool:
        return False


_ABSENT: Final = _Absent()


def _is_present(value: Any) -> bool:
    return value is not _ABSENT


TEXT: Final = AbsentAsZero("")
NUMBER: Final = AbsentAsZero(0)
LIST: Final = AbsentAsZero([])
STRUCT: Final = AbsentAsZero({})
REQUIRED: Final = Required()
PRESENT: Final = Required(may_be_empty=True)
UNIQUE: Final = Unique()
Part = AbsentAsZero | Unique | Check
Row = tuple[str, *tuple[Part, ...]]
_Split = tuple[Sequence[str], Sequence[Part]]
_Step = Callable[[str, Any, list[Cause], _Seen], None]
"""A compiled check of one struct; its first argument is the prefix of the fields' paths."""


class RuleTable:
    """A table of validation rules, compiled into a check of one API struct.

    Each row is a field path followed by that field's checks.
    """

    def __init__(self, *rows: Row) -> None:
        split = [(path.split("."), parts) for path, *parts in rows]
        self._steps = _compile_rows(split)
        self._names = _checked_field_names(split)

    def __call__(self, path: str, struct: Any) -> list[Cause]:
        """Return the field errors of `struct`, located at `path` ("" for the whole object)."""
        wrong: list[Cause] = []
        if self._names and self._names.isdisjoint(struct):
            return wrong
        seen: _Seen = set()
        at = path and path + "."
        for step in self._steps:
            step(at, struct, wrong, seen)
        return wrong


def _checked_field_names(rows: Sequence[_Split]) -> frozenset[str]:
    """Return the fields that `rows` check; a struct that has none of them needs no checking.

    The result is empty if the rules must always run, as when a field is required.
    """
    names_: set[str] = set()
    for (head, *below), parts in rows:
        name = head.removesuffix("?").removesuffix("[]")
        if not name or (
            not below and any(isinstance(part, AbsentAsZero | Required) for part in parts)
        ):
            return frozenset()
        names_.add(name)
    return frozenset(names_)


def _compile_rows(rows: Sequence[_Split]) -> list[_Step]:
    steps: list[_Step] = []
    for head, alike in groupby(rows, _row_group_key):
        if head == _FIELDS:
            steps.append(_fields_step([_FieldRule(path[0], parts) for path, parts in alike]))
            continue
        rest = [(path[1:], parts) for path, parts in alike]
        if not head:
            steps += [_whole_struct_step(_sequential_step(parts)) for _, parts in rest]
        elif head.endswith("[]"):
            steps.append(_list_entries_step(head[:-2], rest))
        else:
            steps.append(_nested_struct_step(head, _compile_rows(rest)))
    return steps


_FIELDS: Final = "."


def _row_group_key(row: _Split) -> str:
    """Return the key by which consecutive rows of rules are grouped into one step."""
    head, *below = row[0]
    return head if below or not head or head.endswith("[]") else _FIELDS


class _FieldRule:
    """One compiled validation rule: a field's name, a fast test, and the checks for errors."""

    def __init__(self, name: str, parts: Sequence[Part]) -> None:
        checks = [part for part in parts if not isinstance(part, AbsentAsZero)]
        tests = [part.passes for part in checks if isinstance(part, FieldTest)]
        has_to_be = any(isinstance(part, Required) for part in checks)
        self.name = name.removesuffix("?")
        self.absent = _ABSENT if has_to_be else None
        self.absent = next(
            (part.value for part in parts if isinstance(part, AbsentAsZero)), self.absent
        )
        self.passes = _all_predicates(tests) if len(tests) == len(checks) else None
        if name.endswith("?"):
            passes = self.passes
            self.passes = (lambda value: not value or passes(value)) if passes else not_
        self.refuse = _sequential_step(checks)


def _all_predicates(tests: Sequence[Callable[[Any], Any]]) -> Callable[[Any], Any]:
    """Combine validation predicates into one that passes if all of them pass."""
    first, *others = tests
    if not others:
        return first
    rest = _all_predicates(others)
    return lambda value: first(value) and rest(value)


def _fields_step(rows: Sequence[_FieldRule]) -> _Step:
    table = [(row.name, row.absent, row.passes, row.refuse) for row in rows]

    def check(at: str, struct: Any, wrong: list[Cause], seen: _Seen) -> None:
        get = struct.get
        for name, absent, passes, refuse in table:
            value = get(name, absent)
            if value is None or (passes is not None and passes(value)):
                continue
            refuse(at + name, value, wrong, seen)

    return check


def _whole_struct_step(refuse: _Step) -> _Step:
    return lambda at, struct, wrong, seen: refuse(at[:-1], struct, wrong, seen)


def _sequential_step(parts: Sequence[Part]) -> _Step:
    checks = [part for part in parts if not isinstance(part, AbsentAsZero)]
    if len(checks) == 1 and not isinstance(checks[0], Unique):
        return _single_check_step(checks[0])

    def check(path: str, value: Any, wrong: list[Cause], seen: _Seen) -> None:
        for part in checks:
            if isinstance(part, Unique):
                key = path[path.rfind("]") :], value
                if key in seen:
                    wrong.append(fields.duplicate(path, value))
                seen.add(key)
            elif causes := part(path, value):
                wrong += causes
                if isinstance(part, Required | MaxItems):
                    return

    return check


def _single_check_step(only: Check) -> _Step:
    def check(path: str, value: Any, wrong: list[Cause], _: _Seen) -> None:
        if causes := only(path, value):
            wrong += causes

    return check


def _nested_struct_step(name: str, steps: Sequence[_Step]) -> _Step:
    def check(at: str, struct: Any, wrong: list[Cause], seen: _Seen) -> None:
        inner = struct.get(name)
        if inner is not None:
            below = f"{at}{name}."
            for step in steps:
                step(below, inner, wrong, seen)

    return check


def _list_entries_step(name: str, rows: Sequence[_Split]) -> _Step:
    steps = _compile_rows([(path or [""], parts) for path, parts in rows])

    def check(at: str, struct: Any, wrong: list[Cause], _: _Seen) -> None:
        entries = struct.get(name) if name else struct
        if not entries:
            return
        seen: _Seen = set()
        where = f"{at}{name}" if name else at[:-1]
        for index, entry in enumerate(entries):
            below = f"{where}[{index}]."
            for step in steps:
                step(below, entry, wrong, seen)

    return check


def prefix_rows(path: str, *rows: Row) -> Sequence[Row]:
    """Prefix the field paths of rows with `path`, for use in the rules of the parent struct."""
    return [(f"{path}.{field}" if field else path, *parts) for field, *parts in rows]


# -- checks with an argument ------------------------------------------------------------------


def name_rule_test(rule: names.NameRule) -> FieldTest:
    """Return a test that checks a string with a name rule such as `names.dns1123_label_errors`."""
    return FieldTest(lambda text: not rule(text), lambda path, text: names.check(path, text, rule))


def one_of(*allowed: str) -> FieldTest:
    """Return a field check that accepts only the `allowed` values."""
    return FieldTest(
        frozenset(allowed).__contains__,
        lambda path, value: [fields.unsupported(path, value, allowed)],
    )


def _predicate_test(passes: Callable[[Any], bool], detail: str) -> FieldTest:
    return FieldTest(passes, lambda path, value: [fields.invalid(path, value, detail)])


def at_least(least: int, detail: str) -> FieldTest:
    """Return a field check that refuses numbers below `least` with the message `detail`."""
    return _predicate_test(lambda value: value >= least, detail)


def at_most(most: int, detail: str) -> FieldTest:
    """Return a field check that refuses numbers above `most` with the message `detail`."""
    return _predicate_test(lambda value: value <= most, detail)


def max_length(most: int) -> FieldTest:
    """Return a field check that refuses strings of more than `most` characters."""
    return FieldTest(lambda text: len(text) <= most, lambda path, _: [fields.too_long(path, most)])


def wildcard_alone(what: str) -> FieldTest:
    """Return a test that refuses a list in which `*` stands beside other values."""
    detail = f"if '*' is present, must not specify other {what}"
    return _predicate_test(lambda values: "*" not in values or len(values) == 1, detail)


def not_blank(detail: str = "") -> FieldTest:
    """Return a validation test that reports a blank string as a missing required value."""
    return FieldTest(str.strip, lambda path, _: [fields.required(path, detail)])


LABEL: Final = name_rule_test(names.dns1123_label_errors)
LABEL_1035: Final = name_rule_test(names.dns1035_label_errors)
SUBDOMAIN: Final = name_rule_test(names.dns1123_subdomain_errors)
QUALIFIED: Final = name_rule_test(names.qualified_name_errors)
SEGMENT: Final = name_rule_test(names.path_segment_errors)
NOT_NEGATIVE: Final = at_least(0, NOT_NEGATIVE_TEXT)
