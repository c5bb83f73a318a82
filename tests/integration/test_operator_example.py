"""examples/operator runs as docs/operators.md says, from a directory of its own."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.ports import claim_row
from wherry.machine.plan import PORTS

pytestmark = pytest.mark.integration
EXAMPLE = Path(__file__).parents[2] / "examples" / "operator"


def test_the_operator_example_passes(tmp_path):
    directory = shutil.copytree(EXAMPLE, tmp_path / "operator")
    programs = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    ran = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:schemathesis"],
        cwd=directory,
        env=os.environ | {"PATH": programs, "WHERRY_PORTS_FROM": str(claim_row(len(PORTS)))},
        capture_output=True,
        text=True,
        timeout=600,
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert "1 passed" in ran.stdout
