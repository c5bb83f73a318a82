"""The table of the default run, the budgets of its tests, and its progress."""

import json

import pytest

from support import ROOT
from testlib import budgets, default_run, layout
from testlib.budgets import Cost
from testlib.default_run import Part
from testlib.progress import Tally, progress_line

TABLE = """
# A comment
unit/
!unit/store/test_fuzz.py::test_long   # why
!unit/store/test_soak.py
netns/dns/test_dig.py::*[udp*]
cluster/lab/test_demo.py
"""
ROWS = default_run.parse(TABLE)
WITHOUT_MAIN_PATH = {
    "addons": "its tests are about all add-ons",
    "addons/backup": "needs restic from conda-forge",
    "addons/helm": "needs Helm from conda-forge",
    "addons/logging": "needs OpenSearch from conda-forge",
}


@pytest.mark.parametrize(
    ("test", "part"),
    [
        ("unit/dns/test_a.py::test_b", Part.DEFAULT),
        ("unit/store/test_fuzz.py::test_long", Part.REST),
        ("unit/store/test_fuzz.py::test_long[7]", Part.REST),
        ("unit/store/test_fuzz.py::test_longer", Part.DEFAULT),
        ("unit/store/test_soak.py::test_a", Part.REST),
        ("units/dns/test_a.py::test_b", Part.REST),
        ("netns/dns/test_dig.py::test_a[udp-4]", Part.DEFAULT),
        ("netns/dns/test_dig.py::test_a[tcp-4]", Part.REST),
        ("integration/dns/test_new.py::test_a", Part.REST),
    ],
)
def test_last_matching_row_decides_a_tests_part(test, part):
    assert default_run.part_of(f"tests/{test}", ROWS) is part


def test_table_with_windows_line_ends_and_byte_order_mark_reads_the_same(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / default_run.TABLE).write_text(TABLE.lstrip(), "utf-8-sig", newline="\r\n")
    assert default_run.load(tmp_path) == ROWS


def test_a_file_with_tests_of_both_parts_is_collected_for_both():
    names = ("unit/store/test_fuzz", "unit/store/test_soak", "netns/dns/test_dig", "unit/a/test_b")
    fuzz, soak, dig, plain = files = [f"tests/{name}.py" for name in names]
    assert default_run.files_with(Part.DEFAULT, files, ROWS) == [fuzz, dig, plain]
    assert default_run.files_with(Part.REST, files, ROWS) == [fuzz, soak, dig]
    assert default_run.files_with(Part.ALL, files, ROWS) == files


def test_each_row_of_the_default_run_names_a_file_or_folder():
    assert [row.name for row in default_run.load(ROOT) if not (ROOT / row.path).exists()] == []


def test_each_package_with_process_tests_has_one_in_the_default_run():
    files = [f for f in layout.collectable(ROOT) if layout.tier_of(f) not in ("unit", "arch")]
    chosen = default_run.files_with(Part.DEFAULT, files, default_run.load(ROOT))
    tested = {layout.package_of(file) for file in files}
    lacking = tested - {layout.package_of(file) for file in chosen}
    assert {name.partition("/test_")[0] for name in lacking} == set(WITHOUT_MAIN_PATH)


@pytest.mark.parametrize(
    ("test", "cpu_s", "remedy"),
    [
        ("tests/unit/dns/test_a.py::test_b", 4, ""),
        ("tests/unit/dns/test_a.py::test_b", 6, "leave it out in tests/default-run.txt"),
        ("tests/unit/store/test_fuzz.py::test_long", 6, ""),
        ("tests/unit/store/test_fuzz.py::test_long", 100, "mark it `release`"),
        ("tests/netns/dns/test_dig.py::test_a[udp]", 6, ""),
        ("tests/netns/dns/test_dig.py::test_a[udp]", 30, "leave it out"),
        ("tests/cluster/lab/test_demo.py::test_up", 100, ""),
        ("(start and collection)", 100, ""),
    ],
)
def test_a_test_above_its_budget_is_reported_with_a_remedy(test, cpu_s, remedy):
    lines = budgets.over_budget([Cost(test, cpu_s, wall_s=1)], ROWS)
    assert len(lines) == bool(remedy)
    assert remedy in "".join(lines)


def test_progress_counts_a_test_once_when_its_clean_up_fails():
    tally = Tally()
    assert tally.describe() == "starting"
    events = [
        {"event": "collected", "count": 4},
        {"event": "passed", "test": "a"},
        {"event": "passed", "test": "b"},
        {"event": "failed", "test": "b", "text": "one\ntwo"},
        {"event": "skipped", "test": "c", "text": "why"},
    ]
    printed = [tally.add(json.dumps(event)) for event in events]
    assert printed == ["", "", "", "FAILED b\n    one\n    two", ""]
    assert progress_line(95, {"lab": tally.describe()}) == "  1:35  lab: 3 done, 1 left, 1 failed"
