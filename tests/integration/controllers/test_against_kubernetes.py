"""Runs of `scripts/compare controllers`, beside kube-controller-manager and kube-scheduler."""

import os
import subprocess
import sys

import pytest

from comparelib import servers
from support import ROOT, released
from support.programs import missing

pytestmark = pytest.mark.needs("etcd")


def compare(*flags):
    if servers.find("kube-controller-manager") is None:
        missing("kube-controller-manager", "run scripts/programs")
    argv = [sys.executable, "-P", "-m", "comparelib", "controllers", *flags]
    path = os.pathsep.join(str(ROOT / folder) for folder in ("scripts", "tests"))
    env = os.environ | {"PYTHONPATH": path}
    return subprocess.run(argv, env=env, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("steps", [45, pytest.param(400, marks=pytest.mark.release)])
def test_every_difference_from_the_real_controllers_is_documented(steps):
    done = compare(f"--steps={steps}", "--seed=69621")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.release
def test_comparison_finds_a_fault_of_the_sixth_release(tmp_path):
    archive = released.archive(released.SIXTH, tmp_path / "old.tar")
    subprocess.run(["tar", "-xf", archive, "-C", tmp_path], check=True)
    done = compare("--steps=60", "--only=quota", f"--source={tmp_path}")
    assert done.returncode == 1
    assert "status code: 201 <> 422" in done.stdout, "a quota for huge pages is refused"
