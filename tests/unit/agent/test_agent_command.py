"""Flags of `wherry agent`."""

import subprocess
import sys

import pytest
from click.testing import CliRunner

from wherry.agent.command import command


def test_agent_does_not_import_cryptography_or_pyroute2():
    script = "import sys, wherry.agent.command; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    assert {"cryptography", "pyroute2", "grpc"}.intersection(loaded) == {"grpc"}


@pytest.mark.parametrize("driver", ["systemd", "cgroupfs"])
def test_cgroup_driver_flag_accepts_the_runtimes_names(driver):
    answer = CliRunner().invoke(command, ["--cgroup-driver", driver])
    assert "Missing option '--ca-file'" in answer.output
