"""What `wherry status` makes of facts."""

from dataclasses import replace

import pytest

from wherry.machine.status.masters import Master
from wherry.machine.status.report import (
    Certificate,
    Facts,
    Process,
    Saved,
    format_report,
    judge,
    worst,
)
from wherry.machine.status.rows import Level

NOW, HOUR, DAY, MIB = 1_800_000_000, 3600, 86_400, 1 << 20
WELL = Facts(
    directory="/d",
    now_s=NOW,
    holder="'wherry up' (pid 7)",
    processes=[Process("store"), Process("apiserver")],
    started_at_s=NOW - 9 * DAY,
    free_bytes=10_240 * MIB,
    stored_bytes=100 * MIB,
    quota_bytes=1024 * MIB,
    certificates=[
        Certificate("ca.crt", (NOW - 65 * DAY, NOW + 3585 * DAY)),
        Certificate("admin.crt", (NOW - 65 * DAY, NOW + 300 * DAY)),
    ],
    masters=[Master("m1", answers=True), Master("m2", answers=True), Master("m3", answers=True)],
    backup=Saved("/mnt/b.tar", NOW - 3 * DAY),
    snapshot=Saved("/d/snapshots/m1.snap", NOW - 5 * HOUR),
    snapshot_interval_s=12 * HOUR,
)


def test_the_screen() -> None:
    assert format_report("/d", judge(WELL)).splitlines() == [
        "OK: /d",
        "ok        processes      'wherry up' (pid 7) runs store, apiserver",
        "ok        disk           10.0 GiB free",
        "ok        quota          100.0 MiB of 1.0 GiB (9 %)",
        "ok        clock          2027-01-15T08:00:00Z",
        "ok        certificates   the first expires in 300 days (admin.crt)",
        "ok        members        m1, m2, m3",
        "ok        last backup    3 days ago, /mnt/b.tar",
        "ok        last snapshot  5 hours ago, /d/snapshots/m1.snap",
    ]


def valid(begin_s: int, end_s: int, name: str = "a.crt") -> dict[str, object]:
    return {"certificates": [Certificate(name, (NOW + begin_s, NOW + end_s))]}


def answering(*answers: bool) -> dict[str, object]:
    return {"masters": [Master(f"m{n}", each) for n, each in enumerate(answers, 1)]}


@pytest.mark.parametrize(
    ("change", "code", "said"),
    [
        ({"holder": "", "processes": []}, 2, "stopped: start 'wherry up --data-dir /d'"),
        ({"holder": "", "processes": [], "unfinished": "wherry restore"}, 2, "run it again"),
        ({"processes": []}, 1, "lists no processes"),
        ({"processes": [Process("dns", "port taken")]}, 2, "port taken; see /d/logs/dns.log"),
        ({"processes": [Process("agent", "", {"share": "it is dead"})]}, 1, "it is dead"),
        ({"problems": {"clock": "it jumped"}}, 1, "it jumped"),
        ({"free_bytes": 500 * MIB}, 1, "only 500.0 MiB free"),
        ({"free_bytes": 200 * MIB}, 2, "free space on the disk of /d"),
        ({"read_only": True}, 2, "read-only"),
        ({"stored_bytes": 820 * MIB}, 1, "(80 %): delete objects"),
        ({"stored_bytes": 1025 * MIB}, 2, "writes are refused"),
        ({"quota_bytes": -1}, 0, "without a quota"),
        (valid(2 * HOUR, 365 * DAY), 2, "a.crt begins at 2027-01-15T10:00:00Z: set the clock"),
        (valid(-365 * DAY, -1), 2, "a.crt expired"),
        (valid(-355 * DAY, 10 * DAY), 1, "a.crt expires in 10 days"),
        (valid(-12 * HOUR, 12 * HOUR), 0, "expires in 12 hours"),
        (valid(-3600 * DAY, 50 * DAY, "ca.crt"), 1, "a new authority"),
        ({"certificates": [Certificate("a.crt", None)]}, 2, "cannot read a.crt"),
        (answering(True, True, False), 1, "2 of 3 voters answer, not m3"),
        (answering(True, False), 2, "no majority"),
        ({"backup": None}, 0, "none: run 'wherry backup FILE'"),
        ({"snapshot": None}, 1, "nothing was saved for 3 days"),
        ({"snapshot": Saved("s", NOW + 400 * DAY)}, 1, "nothing was saved for 3 days"),
        ({"snapshot": None, "started_at_s": NOW - HOUR}, 0, "none yet"),
        ({"snapshot": None, "snapshot_interval_s": 0}, 0, "none are scheduled"),
    ],
)
def test_what_is_wrong_and_what_helps(change, code, said):
    rows = judge(replace(WELL, **change))
    assert worst(rows) == code
    assert any(said in row.text and row.level == code for row in rows), rows
    assert format_report("/d", rows).startswith(Level(code).name)


def test_a_node_has_neither_members_nor_backups() -> None:
    rows = judge(replace(WELL, masters=[], stored_bytes=None, backup=None, snapshot=None))
    assert [row.topic for row in rows] == ["processes", "disk", "clock", "certificates"]
