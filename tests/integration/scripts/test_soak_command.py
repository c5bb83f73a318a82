"""Each soak starts from `scripts/soak`, whose import path is not that of pytest."""

import subprocess

import pytest

from support import ROOT

SOAKS = sorted(path.stem for path in ROOT.glob("tests/support/soak/[a-z]*.py"))


@pytest.mark.parametrize("name", SOAKS)
def test_each_soak_command_prints_its_help(name):
    argv = [ROOT / "scripts/soak", name, "--help"]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.stdout.startswith(f"usage: scripts/soak {name} "), done.stderr
