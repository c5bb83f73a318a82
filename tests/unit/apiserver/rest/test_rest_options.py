"""What a query and the body of a DELETE ask for, and how it is refused. Tables."""

from collections.abc import Callable

import pytest

from wherry.api.errors import BadRequestError, InvalidError
from wherry.api.kinds import POD
from wherry.apiserver.registry.read import parse_revision
from wherry.apiserver.rest.accept import OBJECT, ResponseFormat
from wherry.apiserver.rest.query import (
    add_write_options,
    parse_delete_options,
    parse_include_object,
    parse_list_options,
    parse_watch_options,
)
from wherry.apiserver.verbs import ApiRequest, DeleteOptions
from wherry.client.api import PatchType
from wherry.http.message import QueryParameters
from wherry.kinds.catalogue import BUILT_IN


def test_list_options_are_parsed_from_the_query() -> None:
    options = parse_list_options(
        QueryParameters("labelSelector=a%3Db&fieldSelector=x&limit=5&continue=c&resourceVersion=7")
    )
    assert (options.labels, options.fields, options.limit) == ("a=b", "x", 5)
    assert (options.continue_token, options.revision) == ("c", "7")
    with pytest.raises(BadRequestError, match="strconv"):
        parse_list_options(QueryParameters("limit=many"))
    with pytest.raises(BadRequestError, match="out of range"):
        parse_list_options(QueryParameters(f"limit={2**64}"))


def refused(ask: Callable[[], object]) -> list[str]:
    """Return what is wrong with options: `field: message` each."""
    with pytest.raises(InvalidError) as caught:
        ask()
    each = [f"{cause.field}: {cause.message}" for cause in caught.value.causes]
    text = each[0] if len(each) == 1 else f"[{', '.join(each)}]"
    assert str(caught.value).endswith(f'Options.meta.k8s.io "" is invalid: {text}')
    return each


NO_REVISION = (
    "resourceVersionMatch: Forbidden: resourceVersionMatch is forbidden unless resourceVersion is "
    "provided"
)
WITH_CONTINUE = (
    "resourceVersionMatch: Forbidden: resourceVersionMatch is forbidden when continue is provided"
)
NO_MATCH = (
    'resourceVersionMatch: Unsupported value: "Nearly": supported values: '
    '"Exact", "NotOlderThan", ""'
)
NOT_ZERO = (
    'resourceVersionMatch: Forbidden: resourceVersionMatch "exact" is forbidden for '
    'resourceVersion "0"'
)
NO_LIST = "sendInitialEvents: Forbidden: sendInitialEvents is forbidden for list"


@pytest.mark.parametrize(
    ("query", "wrong"),
    [
        ("resourceVersionMatch=Exact", [NO_REVISION]),
        ("resourceVersionMatch=Exact&resourceVersion=0", [NOT_ZERO]),
        ("resourceVersionMatch=Nearly&resourceVersion=7", [NO_MATCH]),
        ("resourceVersionMatch=NotOlderThan&resourceVersion=7&continue=x", [WITH_CONTINUE]),
        ("resourceVersionMatch=Nearly&continue=x", [NO_REVISION, WITH_CONTINUE, NO_MATCH]),
        ("sendInitialEvents=false", [NO_LIST]),
        ("resourceVersionMatch=Exact&sendInitialEvents=1", [NO_REVISION, NO_LIST]),
    ],
)
def test_contradictory_list_options_are_rejected(query: str, wrong: list[str]) -> None:
    assert refused(lambda: parse_list_options(QueryParameters(query))) == wrong


def test_include_object_is_validated_only_for_tables() -> None:
    assert (
        parse_include_object(QueryParameters("includeObject=Object"), ResponseFormat("Table"))
        == "Object"
    )
    assert parse_include_object(QueryParameters(""), ResponseFormat("Table")) == ""
    parse_include_object(QueryParameters("includeObject=Foo"), OBJECT)
    with pytest.raises(BadRequestError) as caught:
        parse_include_object(QueryParameters("includeObject=Foo"), ResponseFormat("Table"))
    assert str(caught.value) == (
        'Unable to convert to Table as requested: includeObject: Invalid value: "Foo": '
        "must be 'Metadata', 'Object', 'None', or empty"
    )


@pytest.mark.parametrize("number", ["many", "1_0", " 1", "1.0", "0x1"])
def test_integer_parameters_are_parsed_as_in_go(number: str) -> None:
    with pytest.raises(BadRequestError) as caught:
        parse_list_options(QueryParameters(f"limit={number}"))
    assert str(caught.value) == f'strconv.ParseInt: parsing "{number}": invalid syntax'
    assert parse_list_options(QueryParameters("limit=%2B5")).limit == 5


@pytest.mark.parametrize("digits", [str(2**63), "9" * 5000])
def test_resource_version_beyond_int64_is_a_bad_request(digits: str) -> None:
    with pytest.raises(BadRequestError, match=r'parsing "[0-9]{19,21}": value out of range'):
        parse_revision(digits)
    assert parse_revision(str(2**63 - 1)) == 2**63 - 1


def test_watch_with_a_non_numeric_resource_version_is_a_bad_request() -> None:
    with pytest.raises(BadRequestError, match='parsing "abc": invalid syntax'):
        parse_watch_options(QueryParameters("resourceVersion=abc"))


def test_a_watch_without_a_timeout_has_none() -> None:
    assert parse_watch_options(QueryParameters("")).timeout_s is None
    assert parse_watch_options(QueryParameters("timeoutSeconds=0")).timeout_s is None
    assert parse_watch_options(QueryParameters("timeoutSeconds=9")).timeout_s == 9.0


NEEDS_MATCH = (
    "resourceVersionMatch: Forbidden: sendInitialEvents requires setting resourceVersionMatch to "
    "NotOlderThan"
)
NEEDS_INITIAL = (
    "resourceVersionMatch: Forbidden: resourceVersionMatch is forbidden for watch unless "
    "sendInitialEvents is provided"
)
ONLY = 'resourceVersionMatch: Unsupported value: "Exact": supported values: "NotOlderThan"'


@pytest.mark.parametrize(
    ("query", "wrong"),
    [
        ("sendInitialEvents=true", [NEEDS_MATCH]),
        ("sendInitialEvents=true&resourceVersionMatch=Exact", [NEEDS_MATCH, ONLY]),
        ("resourceVersionMatch=NotOlderThan", [NEEDS_INITIAL]),
        ("resourceVersionMatch=Exact", [NEEDS_INITIAL, ONLY]),
        ("sendInitialEvents=1&resourceVersionMatch=NotOlderThan&continue=x", [WITH_CONTINUE]),
    ],
)
def test_invalid_send_initial_events_combinations_are_rejected(
    query: str, wrong: list[str]
) -> None:
    assert refused(lambda: parse_watch_options(QueryParameters(query))) == wrong


def test_send_initial_events_is_parsed_from_the_query() -> None:
    options = parse_watch_options(
        QueryParameters("sendInitialEvents=true&resourceVersionMatch=NotOlderThan")
    )
    assert options.send_initial_events


KIND = "CreateOptions"


def with_options(query: str, kind: str = KIND, patch: PatchType | None = None) -> ApiRequest:
    request = ApiRequest(kind.removesuffix("Options").lower(), BUILT_IN[POD])
    add_write_options(request, QueryParameters(query), "kubectl/v1.33", patch=patch)
    return request


def test_write_options_are_parsed_from_the_query() -> None:
    given = with_options("dryRun=All&fieldManager=m&fieldValidation=Strict&force=true")
    assert (given.dry_run, given.field_manager, given.field_validation) == (True, "m", "Strict")
    assert with_options("").field_manager == "kubectl"


NO_DRY_RUN = 'dryRun: Unsupported value: ["All","all"]: supported values: "All"'
NO_VALIDATION = (
    'fieldValidation: Unsupported value: "strict": supported values: "", "Ignore", "Strict", "Warn"'
)
WRONG = "dryRun=All&dryRun=all&fieldValidation=strict"
LONG = "fieldManager: Too long: may not be more than 128 bytes"
UNPRINTABLE = 'fieldManager: Invalid value: "ä\\tb": invalid character U+0009 (at position 2)'


@pytest.mark.parametrize(
    ("query", "patch", "wrong"),
    [
        (WRONG, None, [NO_DRY_RUN, NO_VALIDATION]),
        ("fieldManager=" + "x" * 129, None, [LONG]),
        ("fieldManager=%C3%A4%09b", None, [UNPRINTABLE]),
        (
            "force=true",
            PatchType.MERGE,
            ["force: Forbidden: may not be specified for non-apply patch"],
        ),
        (
            f"{WRONG}&force=1",
            PatchType.APPLY,
            [
                "fieldManager: Required value: is required for apply patch",
                NO_DRY_RUN,
                NO_VALIDATION,
            ],
        ),
    ],
)
def test_all_invalid_write_options_are_reported_together(
    query: str, patch: PatchType | None, wrong: list[str]
) -> None:
    kind = KIND if patch is None else "PatchOptions"
    assert refused(lambda: with_options(query, kind, patch)) == wrong


DELETES = [
    ("", {}, DeleteOptions(), False),
    ("gracePeriodSeconds=0", {}, DeleteOptions(grace_s=0), False),
    ("gracePeriodSeconds=9", {"gracePeriodSeconds": 3}, DeleteOptions(grace_s=3), False),
    ("", {"propagationPolicy": "Orphan"}, DeleteOptions(propagation="Orphan"), False),
    ("propagationPolicy=Foreground", {}, DeleteOptions(propagation="Foreground"), False),
    ("", {"orphanDependents": True}, DeleteOptions(propagation="Orphan"), False),
    ("orphanDependents=false", {}, DeleteOptions(propagation="Background", cascading=True), False),
    (
        "",
        {"preconditions": {"uid": "u", "resourceVersion": "4"}},
        DeleteOptions(uid="u", revision="4"),
        False,
    ),
    ("", {"dryRun": ["All"]}, DeleteOptions(), True),
    ("dryRun=All", {}, DeleteOptions(), True),
]


@pytest.mark.parametrize(("query", "body", "options", "dry_run"), DELETES)
def test_delete_options_are_parsed_from_query_and_body(
    query: str, body: dict[str, object], options: DeleteOptions, dry_run: bool
) -> None:
    assert parse_delete_options(QueryParameters(query), body) == (options, dry_run)


@pytest.mark.parametrize(
    "body",
    [
        {"gracePeriodSeconds": "3"},
        {"gracePeriodSeconds": True},
        {"propagationPolicy": 3},
        {"propagationPolicy": "Sideways"},
        {"preconditions": []} | {"preconditions": "x"},
        {"dryRun": ["Some"]},
        {"dryRun": "true"},
    ],
)
def test_malformed_delete_options_are_rejected(body: dict[str, object]) -> None:
    with pytest.raises((BadRequestError, InvalidError)):
        parse_delete_options(QueryParameters(""), body)


def test_all_invalid_delete_options_are_reported_together() -> None:
    both = {"propagationPolicy": "Orphan", "orphanDependents": True, "dryRun": ["Some"]}
    assert refused(lambda: parse_delete_options(QueryParameters(""), both)) == [
        (
            'propagationPolicy: Invalid value: "Orphan": '
            "orphanDependents and deletionPropagation cannot be both set"
        ),
        'dryRun: Unsupported value: ["Some"]: supported values: "All"',
    ]
    assert refused(lambda: parse_delete_options(QueryParameters("propagationPolicy=Up"), {})) == [
        'propagationPolicy: Unsupported value: "Up": supported values: '
        '"Foreground", "Background", "Orphan", "nil"'
    ]
