"""A test that makes or removes a lab under a fixed name would destroy another run's, or a
user's.
"""

import re

import pytest

from support import ROOT

TIERS_WITH_ROOT = ("netns", "cluster", "vm", "support")
FIXED_NAME = re.compile(r"""^LAB\b[\w, ]* = ["']|\b(Layout|destroy|lab_hosts)\(["']""", re.M)


@pytest.mark.parametrize("line", ['LAB = "provision"', 'teardown.destroy("lab")', 'Layout("a", 1)'])
def test_checker_detects_a_fixed_lab_name(line):
    assert FIXED_NAME.search(line)


def test_no_test_gives_its_lab_a_fixed_name():
    files = [file for tier in TIERS_WITH_ROOT for file in (ROOT / "tests" / tier).rglob("*.py")]
    assert [file.name for file in files if FIXED_NAME.search(file.read_text())] == []
