"""A short generated life, and the script of a failing one; `scripts/soak lives` runs long ones."""

import os
import subprocess
import sys
from functools import partial

import pytest

from support import ROOT
from support.lives.owner import Step
from support.lives.search import choose_steps, live, replay

pytestmark = pytest.mark.needs("etcd", "etcdctl", "kubectl", "curl")

REVIVE_USERS = """
from wherry.machine.step_back import revocations
revocations.revocations = lambda *_, **__: {}
"""


def test_invariants_hold_after_a_user_removal_and_a_killed_restore(tmp_path):
    life = live(tmp_path, partial(choose_steps, 1197, 2))
    assert life.violation is None, life.script
    assert [step.name for step in life.steps[-2:]] == ["remove-user", "restore"]
    assert (life.counts["kills"], life.counts["trial joins"]) == (1, 1)


@pytest.mark.release
def test_status_is_not_ok_just_after_a_rotation_was_killed(tmp_path):
    life = replay(tmp_path, [Step("rotate-token", kill_at=2)])
    assert (life.violation, life.counts["kills"]) == (None, 1), life.script


@pytest.mark.release
def test_replay_script_of_a_failed_scenario_fails_until_the_bug_is_fixed(tmp_path, monkeypatch):
    """The fault is planted by a Python whose start takes the revocations out of every restore."""
    (faulty := tmp_path / "python").write_text(
        f'#!/bin/sh\nPYTHONPATH={tmp_path}:$PYTHONPATH exec {sys.executable} "$@"\n'
    )
    faulty.chmod(0o755)
    (tmp_path / "sitecustomize.py").write_text(REVIVE_USERS)
    monkeypatch.setenv("LIFE_PYTHON", str(faulty))
    life = replay(
        tmp_path / "life", [*map(Step, ("add-user", "back-up", "remove-user", "restore"))]
    )
    assert "user_token changes only as" in str(life.violation)
    (script := tmp_path / "life.sh").write_text(life.script)

    def run(python, directory):
        env = os.environ | {"LIFE_PYTHON": str(python), "LIFE_DIR": str(tmp_path / directory)}
        return subprocess.run(["bash", script], cwd=ROOT, env=env, timeout=900, check=False)

    assert (run(faulty, "a").returncode, run(sys.executable, "b").returncode) == (1, 0)
