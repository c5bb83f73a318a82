"""The hollow cluster and the test kit, from the wheel, on conda-forge's Pythons.

These builds lack `os.pidfd_open`, and 3.14 is the newest version that `requires-python` allows.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support import ROOT
from support.clusters.hollow import READY, HollowCluster, first_port
from support.programs import CONDA_FORGE, missing
from support.waiting import until

pytestmark = pytest.mark.release
ENVIRONMENT = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
POD = {"metadata": {"name": "web"}, "spec": {"containers": [{"name": "c", "image": "nginx"}]}}
KIT = f"""
import pytest

@pytest.mark.parametrize("fork", range(2))
def test_a_pod_runs(wherry_cluster, fork):
    wherry_cluster.apply({{"apiVersion": "v1", "kind": "Pod", **{POD!r}}})
    wherry_cluster.wait("pod/web", "condition=Ready")
"""


def run(*command: str | Path, cwd: Path = ROOT) -> str:
    done = subprocess.run(
        command, cwd=cwd, env=ENVIRONMENT, capture_output=True, text=True, timeout=1200
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module", params=["3.12", "3.14"])
def programs(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The `bin` of a new environment with the wheel, the versions that pip chooses, and pytest."""
    python = CONDA_FORGE.parents[1] / f"python-{request.param}" / "bin" / "python"
    if not python.exists():
        missing(f"conda-forge's Python {request.param}", "run scripts/programs --release")
    work = tmp_path_factory.mktemp("python")
    run(sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={work}")
    run(python, "-m", "venv", work / "venv")
    installed = work / "venv" / "bin"
    run(installed / "pip", "install", "--quiet", "--no-compile", *work.glob("*.whl"), "pytest")
    return installed


def test_the_hollow_cluster_runs_a_pod(programs: Path, tmp_path: Path) -> None:
    directory = tmp_path / "data"
    log = tmp_path / "up.log"
    port = first_port()
    up = [programs / "wherry", "up", f"--data-dir={directory}", f"--ports-from={port}"]
    with (
        log.open("wb") as output,
        subprocess.Popen(up, stdout=output, stderr=output, env=ENVIRONMENT) as process,
    ):
        cluster = HollowCluster(directory, port, process.pid)
        pods = "/api/v1/namespaces/default/pods"
        try:
            until(lambda: process.poll() is not None or READY in log.read_text(), "a start")
            assert process.poll() is None, log.read_text()
            until(
                lambda: cluster.ask(pods, method="POST", body=POD)[0] == 201, "the pod's creation"
            )
            until(lambda: cluster.ask(f"{pods}/web")[1]["status"]["phase"] == "Running", "the pod")
        finally:
            process.terminate()
    assert process.returncode == 0, log.read_text()
    assert not [name for name, tail in cluster.logs().items() if "Traceback" in tail]


def test_tls_clients_verify_their_servers(programs: Path) -> None:
    """The verification uses parts of `ssl` that differ between versions."""
    alone = ("-c", os.devnull, "--noconftest", "-pno:cacheprovider", f"-opythonpath={ROOT}/tests")
    run(programs / "pytest", *alone, "tests/integration/pki/test_server_trust.py")


def test_kit_runs_a_pod_in_each_cluster_fork(programs: Path, tmp_path: Path) -> None:
    (tmp_path / "test_pod.py").write_text(KIT)
    assert "2 passed in" in run(programs / "pytest", "-q", cwd=tmp_path)
