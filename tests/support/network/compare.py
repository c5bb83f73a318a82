"""Runs `scripts/compare proxy` or `dns` without the script's installations."""

import os
import subprocess
import sys

from support import ROOT


def assert_only_known_differences(*arguments: str) -> None:
    path = os.pathsep.join(str(ROOT / folder) for folder in ("scripts", "tests"))
    argv = [sys.executable, "-P", "-m", "comparelib", *arguments]
    env = os.environ | {"PYTHONPATH": path}
    done = subprocess.run(argv, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
