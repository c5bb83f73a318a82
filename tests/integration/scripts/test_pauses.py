"""`support.pauses`, in a pytest of its own that is stopped as a paused machine would stop it."""

import os
import subprocess
import sys
from pathlib import Path

from support import ROOT

TESTS = """
import os, subprocess
from support.pauses import attempts

def pause():
    stop = f"kill -STOP {os.getpid()}; sleep 0.5; kill -CONT {os.getpid()}"
    subprocess.run(["sh", "-c", stop], check=True)

def test_paused_once():
    for number, attempt in enumerate(attempts(pause_s=0.3)):
        pause()
        attempt.expect(number > 0, "too late")

def test_not_paused():
    for number, attempt in enumerate(attempts(pause_s=600)):
        attempt.expect(number > 0, "too late")

def test_always_late():
    for attempt in attempts(pause_s=0):
        attempt.expect(False, "too late")
"""


def test_is_retried_only_after_a_machine_pause_and_retries_are_listed(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(TESTS)
    environment = {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": str(ROOT / "tests"),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    argv = [sys.executable, "-m", "pytest", "-p", "xdist", "-p", "support.pauses", "-n1", "-v"]
    said = subprocess.run(
        argv, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    ).stdout
    assert "PASSED test_it.py::test_paused_once" in said, said
    assert "2 failed, 1 passed" in said, said
    repeated = [line.split()[1] for line in said.splitlines() if line.startswith("REPEATED")]
    assert sorted(repeated) == [
        "test_it.py::test_always_late:",
        "test_it.py::test_always_late:",
        "test_it.py::test_paused_once:",
    ]
