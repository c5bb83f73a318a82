"""Which runs are complete, and which of them retention keeps."""

from msgspec.structs import replace

from wherry.addons.backup.backup_runs import (
    ResticSnapshot,
    Retention,
    expired_archives,
    expired_snapshot_ids,
    snapshot_status_entries,
    sort_by_time,
)
from wherry.api.times import format_time, parse_time
from wherry.cli.volume.backup import newest_run_snapshots

NOW = parse_time("2026-12-27T12:00:00Z")  # a Sunday
COMPLETE = ("live", "record")


def run(days_ago: float, *parts: str, uid: str = "u") -> list[ResticSnapshot]:
    """Return one run; the ids are `DAYS-PART`."""
    kinds = {"live": ["kind=files", "copy=live"], "stopped": ["kind=files", "copy=stopped"]}
    kinds["moment"] = ["kind=files", "copy=crash-consistent"]
    kinds["of-dump"] = ["kind=record", "copy=dump"]
    return [
        ResticSnapshot(
            f"{days_ago:g}-{part}",
            format_time(NOW - days_ago * 86400 + number),
            ["/db.sql"],
            [f"uid={uid}", f"run={days_ago}", *kinds.get(part, [f"kind={part}"])],
        )
        for number, part in enumerate(parts)
    ]


def kept(*runs: list[ResticSnapshot], retention: Retention | None = None) -> list[str]:
    snapshots = [each for one in runs for each in one]
    gone = expired_snapshot_ids(snapshots, retention or Retention(), NOW)
    return [each.id for each in snapshots if each.id not in gone]


def test_retention_keeps_daily_weekly_and_monthly_backups_of_a_year() -> None:
    ids = kept(*(run(day, *COMPLETE) for day in range(365)))
    days = [0, 1, 2, 3, 4, 5, 6, 7, 14, 21, 27, 57, 88, 118, 149]
    assert ids == [f"{day}-{part}" for day in days for part in COMPLETE]


def test_incomplete_runs_dumps_and_other_pvcs_do_not_evict_file_backups() -> None:
    good = [run(day, *COMPLETE) for day in range(400, 407)]
    for newer in (("live",), ("dump", "record")):
        assert set(kept(*good)) <= set(kept(*good, *(run(day, *newer) for day in range(300))))
    others = (run(day, *COMPLETE, uid="anew") for day in range(300))
    assert len(kept(*good)) == 14
    assert set(kept(*good)) <= set(kept(*good, *others))


def test_incomplete_runs_stay_until_a_newer_one_is_complete_and_are_bounded() -> None:
    assert kept(run(1, "live"), run(0, *COMPLETE)) == ["0-live", "0-record"]
    assert kept(run(1, *COMPLETE), run(0, "live")) == ["1-live", "1-record", "0-live"]
    assert len(kept(*(run(day, "live") for day in range(365)))) == 15


def test_copy_without_its_record_is_live_and_never_chosen_or_kept_for_a_consistent_one() -> None:
    good = run(400, "moment", "record")
    failed = [run(day, "moment") for day in range(300, 0, -1)]
    with_dump = run(0, "dump", "live", "of-dump")
    assert {"400-moment", "400-record", "0-live", "0-dump"} <= set(kept(good, *failed, with_dump))
    listed = snapshot_status_entries([*good, *failed[-1], *with_dump], NOW)
    assert [(each.content, each.complete) for each in listed] == [
        ("crash-consistent", True),
        ("live", False),
        ("live", False),
        ("db.sql", True),
    ]
    assert [each.id for each in newest_run_snapshots(listed, NOW + 9, dump=False)] == ["400-mome"]


def test_retention_drops_the_pre_stop_copy_and_keeps_user_snapshots() -> None:
    own = ResticSnapshot("own", "2020-01-01T00:00:00.123456789+01:00")
    parts = run(9, "dump", "live", "stopped", "record")
    assert kept([own], parts, retention=Retention(0, 0, 0)) == [
        "own",
        "9-dump",
        "9-stopped",
        "9-record",
    ]


def test_a_restore_takes_the_last_complete_run_before_its_time() -> None:
    found = snapshot_status_entries(
        [*run(3, *COMPLETE), *run(2, "dump", "live", "stopped", "record"), *run(1, "live")], NOW
    )
    assert [(each.content, each.complete) for each in found] == [
        *(("live", True), ("db.sql", True), ("stopped", True), ("live", False))
    ]
    assert newest_run_snapshots(found, NOW, dump=False) == [found[2]]
    assert newest_run_snapshots(found, NOW, dump=True) == [found[1]]
    assert newest_run_snapshots(found, NOW - 2.5 * 86400, dump=False) == [found[0]]
    assert newest_run_snapshots(found, NOW - 2.5 * 86400, dump=True) == []


def test_future_dated_backup_is_not_newest_and_evicts_nothing() -> None:
    ahead = [each for day in range(-400, -300) for each in run(day, *COMPLETE)]
    found = snapshot_status_entries([*run(1, *COMPLETE), *ahead], NOW)
    assert [each.id for each in newest_run_snapshots(found, float("inf"), dump=False)] == ["1-live"]
    assert newest_run_snapshots(snapshot_status_entries(ahead, NOW), float("inf"), dump=False)[
        0
    ].future, "it is all there is"
    good = [run(day, *COMPLETE) for day in range(3, 10)]
    assert set(kept(*good)) <= set(kept(*good, ahead))


def test_future_dated_completion_record_takes_the_date_of_its_files() -> None:
    files, record = run(2, *COMPLETE)
    wrong = replace(record, time=format_time(NOW + 365 * 86400))
    found = snapshot_status_entries([*run(3, *COMPLETE), files, wrong, *run(1, *COMPLETE)], NOW)
    assert [each.id for each in found] == ["3-live", "2-live", "1-live"]


def test_an_archive_from_the_future_is_not_the_newest_and_pushes_none_out() -> None:
    def archives(*days_ago: int) -> list[ResticSnapshot]:
        return [
            ResticSnapshot(str(d), format_time(NOW - d * 86400), hostname="wherry")
            for d in days_ago
        ]

    assert sort_by_time(archives(-365, 1, 2), NOW)[-1].id == "1"
    gone = expired_archives(archives(*range(-20, 0), 3, 4, 5), Retention(2, 0, 0), NOW)
    assert gone == ["5"]


def test_multi_pvc_backup_spanning_midnight_is_kept_as_a_whole() -> None:
    def member(name: str, other: str, at: float, run_id: str) -> list[ResticSnapshot]:
        tags = [f"uid={name}", f"run={run_id}", f"with={other}"]
        return [
            ResticSnapshot(f"{run_id}-{name}-{kind}", format_time(at), [], [*tags, f"kind={kind}"])
            for kind in ("files", "record")
        ]

    midnight = NOW - 5.5 * 86400
    ids = kept(
        *(member("a", "b", midnight - 1, "1"), member("b", "a", midnight + 1, "1")),
        *(member("a", "b", midnight + 60, "2"), member("b", "a", midnight + 62, "2")),
    )
    assert {"1-a-files", "1-b-files", "1-b-record"} <= set(ids)


def test_later_of_two_snapshots_of_one_kind_in_a_run_is_used() -> None:
    first, second, record = run(1, "live", "live", "record")
    assert [
        each.id
        for each in snapshot_status_entries([first, replace(second, id="later"), record], NOW)
    ] == ["later"]
