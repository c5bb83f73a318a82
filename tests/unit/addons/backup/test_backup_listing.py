"""What `wherry volume backups` lists of restic's snapshots, and the edges of retention."""

import pytest

from wherry.addons.backup.backup_runs import (
    KEEP_ALL_S,
    ResticSnapshot,
    Retention,
    expired_archives,
    expired_snapshot_ids,
    group_into_runs,
    snapshot_status_entries,
)
from wherry.api.times import format_time

NOW = 1_800_000_000.0
ONLY_RECENT = Retention(0, 0, 0)


def snapshot(id, kind, *tags, age_s=0, run="r", host="wherry"):
    tags = [f"run={run}", "uid=u", f"kind={kind}", *tags]
    return ResticSnapshot(id, format_time(NOW - age_s), [f"/{id}"], tags, host)


FILES = snapshot("files", "files", "copy=live", "claim=db")
DUMP = snapshot("db.sql", "dump")
RECORD = snapshot("record", "record", "files=7", "bytes=700", "dump-bytes=50")


@pytest.mark.parametrize(
    ("snapshots", "rows"),
    [
        ([FILES, DUMP, RECORD], [(True, "db.sql", True, 1, 50), (False, "live", True, 7, 700)]),
        ([FILES], [(False, "live", False, None, None)]),
        ([DUMP, DUMP, RECORD], [(True, "db.sql", True, 1, None)] * 2),
    ],
    ids=["complete", "no record", "size of two dumps is unknown"],
)
def test_listing_has_a_row_for_the_files_and_for_each_dump(snapshots, rows):
    entries = snapshot_status_entries(snapshots, NOW)
    assert [(e.dump, e.content, e.complete, e.files, e.bytes) for e in entries] == rows


def test_dump_is_restored_into_a_folder_and_files_bring_their_own():
    assert (DUMP.restore_subdirectory, FILES.restore_subdirectory) == ("data", "")


@pytest.mark.parametrize(("ahead_s", "is_future"), [(600, False), (601, True)])
def test_clock_may_be_ten_minutes_ahead(ahead_s, is_future):
    assert snapshot("a", "files", age_s=-ahead_s).is_future(NOW) == is_future


def test_run_has_the_time_of_its_record_and_ignores_snapshots_of_users():
    record = snapshot("record", "record", age_s=5)
    [run] = group_into_runs([ResticSnapshot("mine", format_time(NOW)), FILES, record], NOW)
    assert run.at == NOW - 5


@pytest.mark.parametrize(("age_s", "expired"), [(KEEP_ALL_S - 1, []), (KEEP_ALL_S, ["old"])])
def test_every_archive_of_the_last_two_days_is_kept_and_those_of_other_hosts(age_s, expired):
    archives = [
        snapshot("new", ""),
        snapshot("old", "", age_s=age_s),
        snapshot("foreign", "", age_s=9 * KEEP_ALL_S, host="laptop"),
    ]
    assert expired_archives(archives, ONLY_RECENT, NOW) == expired


def test_last_backup_of_a_pvc_is_kept_however_old():
    old = [snapshot(kind, kind, age_s=99 * KEEP_ALL_S) for kind in ("files", "record")]
    assert expired_snapshot_ids(old, ONLY_RECENT, NOW) == []


def test_copy_of_the_stopped_pod_is_restored_even_if_the_live_one_has_a_later_time():
    stopped = snapshot("stopped", "files", "copy=stopped", "with=wal", age_s=9)
    [run] = group_into_runs([FILES, stopped], NOW)
    assert run.files == stopped
    assert run.companion_claims == ["wal"]


PAUSED = snapshot("paused", "files", "copy=crash-consistent", age_s=9)


@pytest.mark.parametrize(
    ("snapshots", "kind", "is_of_one_moment"),
    [
        pytest.param([PAUSED, RECORD], "crash-consistent", True, id="proven by the record"),
        pytest.param([PAUSED], "live", False, id="not proven"),
        pytest.param([snapshot("a", "files", "copy=stopped")], "stopped", True, id="stopped"),
        pytest.param([DUMP, snapshot("r", "record", "copy=dump")], "", False, id="only a dump"),
    ],
)
def test_files_are_of_one_moment_only_if_that_is_proven(snapshots, kind, is_of_one_moment):
    [run] = group_into_runs(snapshots, NOW)
    assert (run.copy_kind, run.is_of_one_moment) == (kind, is_of_one_moment)


@pytest.mark.parametrize(("records", "files"), [([RECORD], PAUSED), ([], FILES)])
def test_crash_consistent_copy_wins_over_a_later_live_one_only_with_a_record(records, files):
    [run] = group_into_runs([PAUSED, FILES, *records], NOW)
    assert run.files == files


def of_pvc(uid, run, *kinds, age_s=9 * KEEP_ALL_S):
    """Return the snapshots of one PVC in a run that saves a set."""
    time = format_time(NOW - age_s)
    tags = [f"run={run}", f"uid={uid}", "with=other"]
    return [
        ResticSnapshot(f"{uid} {run} {kind}", time, [], [*tags, f"kind={kind}"]) for kind in kinds
    ]


@pytest.mark.parametrize(
    ("of_a", "of_b"),
    [(("dump",), ("files", "record")), (("files",), ("dump",))],
    ids=["a failed before its files", "b failed before its files"],
)
def test_only_runs_with_files_keep_each_other_as_a_set(of_a, of_b):
    old = of_pvc("a", "1", *of_a)
    snapshots = [*old, *of_pvc("b", "1", *of_b), *of_pvc("a", "2", "files", "record", age_s=0)]
    assert expired_snapshot_ids(snapshots, ONLY_RECENT, NOW) == [each.id for each in old]
