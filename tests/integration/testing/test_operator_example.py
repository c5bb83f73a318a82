"""examples/operator runs as docs/operators.md says, from a directory of its own."""

import shutil
import subprocess
import sys

from support import ROOT

EXAMPLE = ROOT / "examples" / "operator"


def test_the_operator_example_passes(tmp_path):
    directory = shutil.copytree(EXAMPLE, tmp_path / "operator")
    assert not (directory / "conftest.py").exists()
    ran = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:schemathesis"],
        cwd=directory,
        env={"PATH": "/nowhere", "HOME": str(tmp_path)},  # as editors run it: nothing is activated
        capture_output=True,
        text=True,
        timeout=600,
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert "1 passed" in ran.stdout
