"""Wherry works with the lowest versions that pyproject.toml declares, and with the newest."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support import ROOT
from support.clusters.hollow import first_port

pytestmark = pytest.mark.release

IMPORT_ALL = """
import importlib, pkgutil, wherry
for module in pkgutil.walk_packages(wherry.__path__, "wherry."):
    if not module.name.endswith("__main__"):
        importlib.import_module(module.name)
"""
CLIENT_TESTS = (
    "tests/integration/client/test_grpc_failover.py",
    "tests/integration/client/test_slow_link.py",
)


def run(*command, **variables):
    done = subprocess.run(
        command, cwd=ROOT, env=os.environ | variables, capture_output=True, text=True, timeout=900
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("resolution", ["lowest-direct", "highest"])
def test_readme_and_client_work_at_both_ends_of_the_declared_versions(resolution, tmp_path):
    uv = Path(sys.executable).with_name("uv")
    python = tmp_path / "bin/python"
    install = (uv, "pip", "install", "--system-certs", f"--python={python}")
    run(uv, "venv", f"--python={sys._base_executable}", tmp_path)
    run(*install, f"--resolution={resolution}", "--all-extras", "-r", "pyproject.toml", "pytest>=8")
    run(*install, ".")
    assert ("grpcio==1.66.0" in run(uv, "pip", "freeze", f"--python={python}")) == (
        resolution != "highest"
    )
    run(python, "-c", IMPORT_ALL)
    run("scripts/first-cluster", python, PORT=str(first_port()))
    # For our conftest.
    run(*install, "--upgrade-package=pytest", "pytest", "pytest-xdist", "hypothesis", "rich")
    run(python, "-m", "pytest", "-q", *CLIENT_TESTS)
