"""`--store=etcd://A,B,C`: one member is frozen, killed or cut off; see `etcd_story.py`."""

import os
import subprocess
import sys

import pytest

from support import ROOT
from support.network.netns_lab import namespaces
from support.store.real.hosts import PREFIX

pytestmark = [
    pytest.mark.needs("etcd", "etcdctl"),
]
TESTS = ROOT / "tests"


@pytest.mark.parametrize(
    "fault", ["frozen", *(pytest.param(f, marks=pytest.mark.release) for f in ("killed", "cut"))]
)
def test_lists_and_writes_go_on_and_nothing_acknowledged_is_lost(fault: str) -> None:
    env = {**os.environ, "PYTHONPATH": str(TESTS)}
    argv = [sys.executable, "-m", "support.store.real.etcd_story", fault]
    with subprocess.Popen(
        argv, env=env, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as story:
        output, _ = story.communicate(timeout=1200)
    assert story.returncode == 0, output
    assert not [name for name in namespaces() if name.startswith(f"{PREFIX}-{story.pid}-")]
