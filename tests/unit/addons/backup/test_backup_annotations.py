"""What `wherry status` and `wherry volume list` read from the backup annotations of a PVC."""

import pytest

from support.controllers.one_pass import view
from support.objects.volume_states import DELETING, bound_pvc, controlled_by, pending_pvc
from wherry.api.times import format_time
from wherry.api.volumes import backup

NOW = 1_800_000_000.0
THEN = "2027-01-15T08:00:00Z"
LEFT_OUT = {backup.INCLUDE: "false"}
OLD = {backup.LAST: format_time(NOW - backup.RECENT_S)}


def pvc(notes, make=bound_pvc, **meta):
    meta = {"creationTimestamp": format_time(NOW - 9 * backup.RECENT_S)} | meta
    return view(make(notes={backup.UID: "c"} | notes, meta=meta))


@pytest.mark.parametrize(
    ("notes", "last", "verified", "sizes"),
    [
        ({}, "none", "-", ("-", "-")),
        (LEFT_OUT, "left out", "-", ("-", "-")),
        (
            {backup.LAST: THEN, backup.BYTES: "x", backup.FILES: "9" * 20},
            f"{THEN} (live)",
            "never",
            ("-", "-"),
        ),
        (
            {backup.VERIFIED: THEN, backup.BYTES: "1024", backup.FILES: "3"},
            "none",
            THEN,
            ("1 KiB", "3"),
        ),
        (
            {backup.VERIFIED: THEN, backup.VERIFY_PROBLEM: "x"},
            "none",
            f"{THEN} (failed)",
            ("-", "-"),
        ),
    ],
)
def test_table_cells_show_the_last_backup_its_verification_and_its_size(
    notes, last, verified, sizes
):
    assert backup.last_text(notes) == last
    assert backup.verified_text(notes) == verified
    assert backup.size_texts(notes) == sizes


@pytest.mark.parametrize(
    ("claim", "warning"),
    [
        (pvc({}), "has no backup"),
        (pvc({backup.LAST: THEN}), ""),
        (pvc(OLD), "has had no complete backup since 2027-01-13T20:00:00Z"),
        (
            pvc({backup.LAST: format_time(NOW + backup.RECENT_S)}),
            "has had no complete backup since 2027-01-16T20:00:00Z",
        ),
        (pvc({backup.PROBLEM: "disk full"}, creationTimestamp=THEN), "has no backup: disk full"),
        (pvc(LEFT_OUT), ""),
        (pvc(LEFT_OUT | {backup.COPY: "dump"}), "has no backup"),
        (pvc({}, pending_pvc), ""),
        (pvc({}, **DELETING), ""),
        (pvc({}, **controlled_by("Pod", "p")), ""),
    ],
)
def test_lasting_pvc_without_a_recent_backup_gets_a_warning(claim, warning):
    assert backup.backup_warning(claim, NOW) == warning


LIVE = {backup.LAST: THEN, backup.DATABASE: "MySQL"}


@pytest.mark.parametrize(
    ("claim", "warns"),
    [
        (pvc(LIVE), True),
        (pvc(LIVE | {backup.STOP: "true"}), False),
        (pvc(LIVE | {backup.STOP: "false"}), False),
        (pvc(LIVE | LEFT_OUT), False),
        (pvc(LIVE, **DELETING), False),
    ],
)
def test_live_copy_of_a_database_is_reported_until_its_owner_has_chosen(claim, warns):
    assert [each.reason for each in backup.findings(claim, NOW)] == (
        ["LiveDatabaseCopy"] if warns else []
    )


@pytest.mark.parametrize(
    ("notes", "expected"),
    [
        ({}, False),
        (LEFT_OUT, True),
        ({backup.COPY: "dump"}, True),
        (LEFT_OUT | {backup.COPY: "live"}, False),
    ],
)
def test_pvc_has_only_dumps_by_its_last_backup_or_else_by_its_opt_out(notes, expected):
    assert backup.has_only_dumps(pvc(notes).metadata) == expected


def test_task_has_only_the_fields_that_are_set():
    assert backup.task_body("List", node="")["spec"] == {"action": "List"}
