"""The workers of xdist collect each for itself, and end the run if their tests' names differ."""

import os
import subprocess
import sys

import pytest

from support import ROOT


def collected(seed: str) -> list[str]:
    output = subprocess.check_output(
        [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", "", "tests"],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": seed},
        text=True,
    )
    return [line for line in output.splitlines() if "::" in line]


@pytest.mark.release
def test_no_name_depends_on_time_chance_or_the_order_of_a_set():
    first = collected("1")

    assert first
    assert first == collected("2")
