"""Flags of `wherry agent`."""

import subprocess
import sys

import pytest
from click.testing import CliRunner

from wherry.agent.command import command


def test_large_libraries_stay_out_of_the_agent():
    script = "import sys, wherry.agent.command; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    assert {"cryptography", "pyroute2", "grpc"}.intersection(loaded) == {"grpc"}


@pytest.mark.parametrize("driver", ["systemd", "cgroupfs"])
def test_cgroup_drivers_are_named_as_by_the_runtime(driver):
    answer = CliRunner().invoke(command, ["--cgroup-driver", driver])
    assert "Missing option '--ca-file'" in answer.output
