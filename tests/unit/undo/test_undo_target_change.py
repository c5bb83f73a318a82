"""Which change of an object's history `wherry undo` takes back, and which deletions belong to
it.
"""

import pytest

from support.objects.undo import (
    CONFIG,
    CONTROLLER,
    DATABASE,
    DB,
    PVC,
    SECRET,
    THEN,
    change,
    obj,
    ref,
)
from wherry.api import kinds as k
from wherry.api.errors import ConfigError
from wherry.api.history import Gap, Span
from wherry.undo import target_change
from wherry.undo.target_change import MANAGER, MANAGER_WITH_TIME

OPERATOR = {"user": "db-operator", "manager": "operator"}
UNDO = {"manager": MANAGER}
CREATED = change("ADDED")
LABELS = ("metadata.labels.a",)
FINALIZERS = ("metadata.finalizers",)
MARKED = ("metadata.deletionTimestamp",)


def edit(second, of=CONFIG, **more):
    after = obj(of, data={"written": str(second)})
    return change("MODIFIED", second, of, after=after, **{"fields": ("data",)} | more)


def relabel(second, of=CONFIG, **more):
    after = obj(of, labels={"a": str(second)})
    return change("MODIFIED", second, of, after=after, **{"fields": LABELS} | more)


def set_finalizers(second, names, **more):
    after = obj(CONFIG, finalizers=names)
    return change("MODIFIED", second, after=after, **{"fields": FINALIZERS} | more)


def mark(second, **more):
    return change("MODIFIED", second, after=obj(CONFIG, deleting=True), fields=MARKED, **more)


def write_status(second, **more):
    return change("MODIFIED", second, subresource="status", **more)


def seconds(changes):
    return [each.time - THEN for each in changes]


@pytest.mark.parametrize(
    ("author", "expected"),
    [
        ({}, True),
        (OPERATOR, True),
        ({"subresource": "scale"}, True),
        ({"subresource": "status"}, False),
        (UNDO, False),
        ({"user": CONTROLLER}, False),
        ({"impersonated": CONTROLLER}, False),
        ({"user": "system:addon:helm", "manager": "Helm"}, True),
    ],
)
def test_writes_of_controllers_and_of_undo_are_not_by_a_user(author, expected):
    assert target_change.is_by_user(edit(1, **author)) == expected


HISTORIES = {
    "only created": ([CREATED], None),
    "last edit": ([CREATED, edit(1), edit(2)], 2),
    "edit whose earlier state is unknown": ([edit(1), edit(2, user=CONTROLLER)], None),
    "controller wrote later": ([CREATED, edit(1), edit(2, user=CONTROLLER)], 1),
    "undone already": ([CREATED, edit(1), edit(2, **UNDO)], 1),
    "write without effect": ([CREATED, change("MODIFIED", 1)], None),
    "deleted": ([CREATED, edit(1), change("DELETED", 2)], 2),
    "deleted by a controller": ([CREATED, change("DELETED", 2, user=CONTROLLER)], 2),
    "finalizers delayed the deletion": ([CREATED, mark(1), change("DELETED", 2)], 1),
    "created again": (
        [
            CREATED,
            change("DELETED", 1),
            change("ADDED", 2, after=obj(CONFIG, "u2", data={"a": ""})),
        ],
        1,
    ),
    "undo began the deletion": ([CREATED, edit(1), mark(2, **UNDO), change("DELETED", 3)], 1),
    "undo wrote a terminating object": (
        [CREATED, edit(1), change("MODIFIED", 2, after=obj(CONFIG, deleting=True), **UNDO)],
        1,
    ),
    "finalizer that the history does not name": (
        [
            CREATED,
            set_finalizers(1, ["a/b"], fields=(), **OPERATOR),
            relabel(2, fields=LABELS, **OPERATOR),
        ],
        2,
    ),
    "undo ended the deletion": ([CREATED, edit(1), mark(2), change("DELETED", 3, **UNDO)], 2),
    "undo wrote a deleted object of a user": (
        [change("ADDED", 0, **UNDO), edit(1, **UNDO), change("DELETED", 2)],
        2,
    ),
    "finalizer removed": (
        [CREATED, set_finalizers(1, ["a/b"]), set_finalizers(2, [])],
        2,
    ),
    "label by a user": ([CREATED, edit(1), relabel(2)], 2),
    "label by an unknown program": ([CREATED, edit(1), relabel(2, **OPERATOR)], 2),
    "label by kopf": ([CREATED, edit(1), relabel(2, manager="kopf")], 1),
    "unknown fields by kopf": ([CREATED, edit(1), relabel(2, manager="kopf", fields=())], 2),
    "data by kopf": ([CREATED, edit(1), edit(2, manager="kopf")], 2),
    "label by the writer of the status": (
        [CREATED, write_status(1, **OPERATOR), edit(2), relabel(3, **OPERATOR)],
        2,
    ),
    "label by a user who wrote the status": (
        [CREATED, write_status(1, user="bob"), edit(2), relabel(3, user="bob")],
        3,
    ),
    "label by the owner's controller": (
        [change("ADDED", owner="db", **OPERATOR), edit(1), relabel(2, **OPERATOR)],
        1,
    ),
    "label by a program that did not create the owned object": (
        [change("ADDED", owner="db"), edit(1), relabel(2, owner="db", **OPERATOR)],
        2,
    ),
    "label by the adder of a finalizer": (
        [CREATED, set_finalizers(1, ["a/b"], **OPERATOR), edit(2), relabel(3, **OPERATOR)],
        2,
    ),
    "finalizer removed by an unknown program": (
        [CREATED, set_finalizers(1, ["a/b"]), set_finalizers(2, [], **OPERATOR)],
        2,
    ),
    "label by the deployer, which writes the status too": (
        [change("ADDED", **OPERATOR), write_status(1, **OPERATOR), relabel(2, **OPERATOR)],
        2,
    ),
}


@pytest.mark.parametrize(("history", "second"), HISTORIES.values(), ids=HISTORIES)
def test_undo_takes_back_the_last_deletion_or_the_last_change_by_a_user(history, second):
    found = target_change.change_to_undo(CONFIG, history)
    assert (found and found.time - THEN) == second


def test_every_new_revision_of_a_secret_counts_since_the_history_hides_its_values():
    created = change("ADDED", 0, SECRET)
    hidden = change("MODIFIED", 1, SECRET, manager="kopf", fields=LABELS)
    found_again = change("MODIFIED", 1, SECRET, revision=created.revision)

    assert target_change.change_to_undo(SECRET, [created, hidden]) == hidden
    assert target_change.change_to_undo(SECRET, [created, found_again]) is None


def database(type, second, instances, *, fields=("spec.instances",), user="alice", **meta):
    after = obj(DB, spec={"instances": instances}, **meta)
    return change(type, second, DB, after=after, fields=fields, user=user)


def scale(second, instances, **more):
    return database("MODIFIED", second, instances, **more)


SINCE_THREE_INSTANCES = {
    "reverted": ([scale(1, 1), scale(2, 3)], 1),
    "reverted after an hour": ([scale(1, 1), scale(3601, 3)], 1),
    "reverted later": ([scale(1, 1), scale(3602, 3)], None),
    "only edit": ([scale(1, 1)], None),
    "another edit": ([scale(1, 1), scale(2, 2)], None),
    "labels": ([scale(each, 3, fields=LABELS, labels={"a": str(each)}) for each in (1, 2)], None),
    "reverted by a controller, and deleted": (
        [scale(1, 1), scale(2, 3, user=CONTROLLER), database("DELETED", 3, 3, fields=())],
        None,
    ),
    "edited and deleted in a gap, and created again": (
        [
            scale(1, 1, fields=(*MARKED, "spec.instances"), deleting=True),
            database("DELETED", 2, 1, fields=()),
            database("ADDED", 3, 1, fields=(), uid="u2"),
            scale(4, 3, uid="u2"),
        ],
        None,
    ),
}


@pytest.mark.parametrize(
    ("later", "second"), SINCE_THREE_INSTANCES.values(), ids=SINCE_THREE_INSTANCES
)
def test_edit_of_the_spec_is_found_if_a_user_has_reverted_it_within_an_hour(later, second):
    history = [database("ADDED", 0, 3, fields=()), *later]
    found = target_change.reverted_edit(DB, history, history[-1])
    assert (found and found.time - THEN) == second


def test_removed_finalizers_are_those_that_the_change_took_away():
    before = set_finalizers(1, ["a/kept", "a/gone", "orphan"])
    assert target_change.removed_finalizers(before, set_finalizers(2, ["a/kept"])) == ["a/gone"]


def test_later_changes_by_controllers_are_reported_as_passed_over():
    cause = edit(2)
    history = [
        CREATED,
        edit(1, user=CONTROLLER),
        cause,
        edit(3, **UNDO),
        relabel(4, user=CONTROLLER),
        change("MODIFIED", 5, after=obj(CONFIG, labels={"a": "4"}), subresource="status"),
        mark(6),
        change("ADDED", 7, after=obj(CONFIG, "u2", data={"new": ""})),
    ]
    assert seconds(target_change.passed_over(CONFIG, history, cause)) == [4]


RESTORED = change("ADDED", 1, **UNDO)
SINCE_THE_DELETION = {
    "still gone": ([change("DELETED")], None),
    "created by git": ([change("DELETED"), CREATED], "created"),
    "created by a controller": ([change("ADDED", user=CONTROLLER)], None),
    "created by a controller and edited": ([change("ADDED", user=CONTROLLER), edit(1)], "changed"),
    "created and edited": ([CREATED, edit(1)], "created"),
    "created and deleted": ([CREATED, change("DELETED", 1)], "deleted"),
    "created, deleted and created": (
        [CREATED, change("DELETED", 1), change("ADDED", 2)],
        "changed",
    ),
    "empty PVC created and deleted": ([change("ADDED", 0, PVC), change("DELETED", 1, PVC)], None),
    "restored PVC deleted": (
        [change("ADDED", 0, PVC, **UNDO), change("DELETED", 1, PVC)],
        "deleted",
    ),
    "restored": ([RESTORED], None),
    "restored and edited": ([RESTORED, edit(2)], "changed"),
    "restored and edited by a controller": ([RESTORED, edit(2, user=CONTROLLER)], None),
    "restored and terminating": ([RESTORED, mark(2)], None),
    "restored and deleted": ([RESTORED, change("DELETED", 2)], "deleted"),
    "created, then updated by undo": ([CREATED, edit(1, **UNDO)], None),
    "created, then unknown fields by undo": ([CREATED, edit(1, fields=(), **UNDO)], None),
    "created, then held by undo": ([CREATED, set_finalizers(1, ["a/b"], **UNDO)], "created"),
    "deleted by undo, created by git": (
        [RESTORED, change("DELETED", 2, **UNDO), change("ADDED", 3)],
        "created",
    ),
}


@pytest.mark.parametrize(("history", "verb"), SINCE_THE_DELETION.values(), ids=SINCE_THE_DELETION)
def test_history_shows_what_others_made_of_a_deleted_object(history, verb):
    assert target_change.rewritten_how(history) == verb


@pytest.mark.parametrize(
    ("author", "expected"),
    [(OPERATOR, True), ({"manager": "k9s"}, False), ({"user": CONTROLLER, "manager": "x"}, False)],
)
def test_only_a_foreign_program_may_have_pruned_an_object(author, expected):
    assert target_change.may_be_prune(change("DELETED", **author)) == expected


def write(type, second, name, kind=k.CONFIG_MAP, namespace="shop", **more):
    return change(type, second, ref(kind, name, namespace), uid=name, **more)


def test_deletions_around_leave_out_replaced_objects_and_garbage_collection():
    deletion = write("DELETED", 10, "target")
    history = [
        write("DELETED", 1, "replaced"),
        write("ADDED", 2, "replaced"),
        write("MODIFIED", 3, "edited"),
        write("MODIFIED", 4, "slow", fields=MARKED),
        write("DELETED", 5, "slow", user=CONTROLLER),
        write("DELETED", 6, "dependent", user=CONTROLLER),
        write("DELETED", 7, "synced"),
        deletion,
        write("ADDED", 11, "synced"),
    ]
    assert seconds(target_change.deletions_around(deletion, history)) == [4, 7]


@pytest.mark.parametrize(
    ("others", "burst"),
    [
        ([], [0]),
        ([-120, -60, 60], [-120, -60, 0, 60]),
        ([-61, 61], [0]),
        ([-100, -30, 1], [-30, 0, 1]),
    ],
)
def test_a_pause_of_over_a_minute_ends_a_burst_of_deletions(others, burst):
    deletions = [change("DELETED", second) for second in others]
    assert seconds(target_change.burst_around(change("DELETED"), deletions)) == burst


@pytest.mark.parametrize(
    ("earlier", "belongs"),
    [
        (write("DELETED", 40, "b"), True),
        (write("DELETED", 39, "b"), False),
        (write("DELETED", 99, "b", user="bob"), False),
        (write("DELETED", 99, "b", namespace="other"), False),
        (write("DELETED", 99, "b", owner="web"), False),
        (write("DELETED", 99, "b", k.EVENT), False),
        (write("DELETED", 99, "b", **UNDO), False),
        (write("MODIFIED", 99, "b"), False),
    ],
)
def test_last_burst_has_one_users_deletions_in_one_namespace(earlier, belongs):
    last = write("DELETED", 100, "a")
    burst = target_change.last_deletion_burst([earlier, last], "shop")
    assert burst == ([earlier, last] if belongs else [last])


@pytest.mark.parametrize(("claim", "belongs"), [("data-pg-1", True), ("data-mq-1", False)])
def test_last_burst_begins_with_the_edit_for_which_an_operator_has_deleted_a_pvc(claim, belongs):
    kind = k.Kind("example.org", "v1", "Database", "databases")
    edits = [write("MODIFIED", second, "pg", kind, fields=("spec.size",)) for second in (90, 98)]
    deletion = write("DELETED", 100, claim, k.PERSISTENT_VOLUME_CLAIM, **OPERATOR)
    reverted = write("MODIFIED", 110, "pg", kind, fields=("spec.size",))
    burst = target_change.last_deletion_burst([*edits, deletion, reverted], "shop")
    assert burst == ([edits[1], deletion] if belongs else [deletion])


def test_last_burst_begins_where_helm_marks_the_release_as_uninstalling():
    record = "sh.helm.release.v1.web.v1"
    deployed, marked = (write("MODIFIED", second, record, k.SECRET) for second in (90, 99))
    deletions = [write("DELETED", 100, "web"), write("DELETED", 101, record, k.SECRET)]
    burst = target_change.last_deletion_burst([deployed, marked, *deletions], "shop")
    assert burst == [marked, *deletions]


@pytest.mark.parametrize(
    ("type", "kind", "author", "expected"),
    [
        ("DELETED", PVC.kind, OPERATOR, True),
        ("DELETED", k.SECRET, OPERATOR, False),
        ("MODIFIED", PVC.kind, OPERATOR, False),
        ("DELETED", PVC.kind, {"user": CONTROLLER}, False),
    ],
)
def test_object_loses_a_pvc_when_a_user_or_an_operator_deletes_it(type, kind, author, expected):
    found = write(type, 0, "data-pg-1", kind, **author)
    assert target_change.deletes_claim_of(found, "pg") == expected


@pytest.mark.parametrize(
    ("kind", "cleaner", "belongs"),
    [
        (DATABASE, OPERATOR, True),
        (k.CONFIG_MAP, OPERATOR, False),
        (DATABASE, {"user": "bob"}, False),
    ],
)
def test_last_burst_has_the_custom_object_after_which_a_program_cleaned_up(kind, cleaner, belongs):
    history = [write("DELETED", 99, "pg", kind), write("DELETED", 100, "a", **cleaner)]
    assert target_change.last_deletion_burst(history, "shop") == (
        history if belongs else history[1:]
    )


SPEC = ("spec.instances",)
RECORD = "sh.helm.release.v1.web.v1"
BEFORE_THE_BURST = {
    "edit a minute before": (write("MODIFIED", 40, "pg", DATABASE, fields=SPEC), True),
    "earlier edit": (write("MODIFIED", 39, "pg", DATABASE, fields=SPEC), False),
    "edit by an undo": (write("MODIFIED", 99, "pg", DATABASE, fields=SPEC, **UNDO), False),
    "edit of labels": (write("MODIFIED", 99, "pg", DATABASE, fields=LABELS), False),
    "edit of a built-in kind": (write("MODIFIED", 99, "pg", k.STATEFUL_SET, fields=SPEC), False),
    "edit of the Helm record": (write("MODIFIED", 99, RECORD, k.SECRET), True),
    "creation of the Helm record": (write("ADDED", 99, RECORD, k.SECRET), False),
    "another user's deletion of the Helm record": (
        write("MODIFIED", 99, RECORD, k.SECRET, fields=MARKED, user="bob"),
        False,
    ),
    "edit of a Helm record that stays": (write("MODIFIED", 99, f"{RECORD}0", k.SECRET), False),
    "edit of another Secret": (write("MODIFIED", 99, "login", k.SECRET), False),
    "edit of a Role that is named like a Helm record": (
        write("MODIFIED", 99, f"{RECORD}.reader", k.ROLE),
        False,
    ),
}


@pytest.mark.parametrize(("earlier", "belongs"), BEFORE_THE_BURST.values(), ids=BEFORE_THE_BURST)
def test_last_burst_takes_in_only_an_edit_from_which_its_deletions_follow(earlier, belongs):
    deletions = [
        write("DELETED", 100, "data-pg-1", PVC.kind),
        write("DELETED", 101, "login", k.SECRET),
        write("DELETED", 102, f"{RECORD}.reader", k.ROLE),
        write("DELETED", 103, RECORD, k.SECRET),
    ]
    burst = target_change.last_deletion_burst([earlier, *deletions], "shop")
    assert burst == ([earlier, *deletions] if belongs else deletions)


@pytest.mark.parametrize(
    ("history", "reported"),
    [
        ([RESTORED], []),
        ([RESTORED, change("DELETED", 2), write("ADDED", 3, "b")], [2]),
        ([RESTORED, change("DELETED", 2), change("ADDED", 3, manager=MANAGER_WITH_TIME)], []),
        ([RESTORED, change("DELETED", 2, manager=MANAGER_WITH_TIME)], []),
    ],
    ids=["none", "deleted again", "undone again", "deleted by an undo"],
)
def test_later_deletions_are_reported_until_an_undo_has_written_again(history, reported):
    assert seconds(target_change.deletions_after_undo(history, "shop")) == reported


def test_a_history_that_lags_is_refused():
    target_change.check_history_current(Span(0, THEN))
    with pytest.raises(ConfigError, match="the disk is full"):
        target_change.check_history_current(Span(0, THEN, problem="the disk is full"))


SPAN = Span(0, THEN + 100, gaps=(Gap(THEN, THEN + 10, "the master was down"),))


@pytest.mark.parametrize(("type", "verb"), [("DELETED", "deleted"), ("MODIFIED", "changed")])
def test_a_change_in_a_gap_of_the_history_is_refused(type, verb):
    with pytest.raises(ConfigError, match=f"was {verb} in a gap.*--to 2027-01-15T08:00:00"):
        target_change.check_not_in_gap(CONFIG, change(type, 10, found=True), SPAN)


@pytest.mark.parametrize(("second", "found"), [(0, True), (11, True), (10, False)])
def test_a_change_that_was_seen_or_is_outside_the_gaps_is_accepted(second, found):
    target_change.check_not_in_gap(CONFIG, change("DELETED", second, found=found), SPAN)


def test_deletion_that_a_restore_of_the_store_has_taken_back_is_not_the_mistake():
    restored = change("ADDED", 20, found=True)
    history = [CREATED, mark(10), change("DELETED", 11), restored, mark(30), change("DELETED", 31)]
    assert seconds([target_change.change_to_undo(CONFIG, history)]) == [30]
