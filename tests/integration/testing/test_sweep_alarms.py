"""The sweep on real operators: a needless rollout, a slow retry, no test at all, and a proxy."""

import os
import subprocess
import sys

import pytest

from support.clusters.kit import QuickCluster
from wherry.testing.faults.runs import SweepSettings, sweep

HEAD = """
import os, signal, time
from wherry.testing import Client
api = Client(os.environ["KUBECONFIG"])
"""
REORDERS = """
names = "BA" if api.get("deployments") else "AB"
pod = {"containers": [{"name": "a", "image": "a", "env": [{"name": name} for name in names]}]}
api.apply({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "db"}, "spec": {
    "selector": {"matchLabels": {"a": "a"}},
    "template": {"metadata": {"labels": {"a": "a"}}, "spec": pod}}})
signal.pause()
"""
RETRIES = """
while True:
    try:
        api.request("POST", "/api/v1/namespaces/default/configmaps", {"metadata": {"name": "db"}})
        signal.pause()
    except Exception:
        time.sleep(%d)
"""
FETCH = """
import os, re, ssl, urllib.request, pathlib
def test_fetch(wherry_cluster):
    server = re.search(r"https://127[0-9.:]+", pathlib.Path(os.environ["KUBECONFIG"]).read_text())[0]
    urllib.request.urlopen(server + "/livez", context=ssl._create_unverified_context()).close()
"""  # noqa: E501


def swept(operator, monkeypatch, tmp_path, **options):
    def test(cluster):
        cluster.run([sys.executable, "-c", HEAD + operator])
        return ""

    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with QuickCluster(nodes=0) as template:
        return sweep(template, test, SweepSettings.parse(settle_s=0.3, **options), replay_line=str)


def run(directory, *command, **variables):
    kept = {name: value for name, value in os.environ.items() if name.lower() != "no_proxy"}
    env = kept | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"} | variables
    done = subprocess.run(
        [sys.executable, *command],
        cwd=directory,
        env=env,
        capture_output=True,
        text=True,
        check=False,
    )
    return done.returncode, done.stdout + done.stderr


def test_sweep_flags_an_operator_that_reorders_env_vars_on_restart(monkeypatch, tmp_path):
    fault = "crash at patch deployments.apps default/db"
    verdict = swept(REORDERS, monkeypatch, tmp_path, replay=fault, timeout_s=5)
    assert "replaced the pods of deployments.apps default/db once" in verdict.failure
    assert "by changing the order of spec.template.spec.containers." in verdict.failure


@pytest.mark.release
@pytest.mark.parametrize(("retry_s", "said"), [(12, ""), (9999, "has not repeated the failed")])
def test_sweep_accepts_a_late_retry_but_fails_an_operator_that_never_retries(
    monkeypatch, tmp_path, retry_s, said
):
    fault = "timeout at create configmaps default/db"
    verdict = swept(RETRIES % retry_s, monkeypatch, tmp_path, replay=fault, timeout_s=8)
    assert (said in verdict.failure, bool(verdict.failure)) == (True, bool(said)), verdict


@pytest.mark.release
def test_sweep_that_injected_no_fault_fails(tmp_path):
    operator = f"exec {sys.executable} operator_.py"
    (tmp_path / "operator_.py").write_text(HEAD + "api.get('pods'); signal.pause()")
    code, output = run(tmp_path, "-m", "wherry.cli", "sweep", "--operator", operator, "true")
    assert (code, "has tested nothing" in output) == (2, True), output
    (tmp_path / "test_it.py").write_text("def test_it(wherry_cluster): pass")
    code, output = run(tmp_path, "-m", "pytest", "-p", "wherry", "--wherry-sweep")
    assert (code, "has tested nothing" in output.splitlines()[-2]) == (1, True), output


def test_tests_and_operators_bypass_a_dead_http_proxy(tmp_path):
    itself = """
def test_operator(wherry_cluster):
    import sys
    operator = wherry_cluster.run([sys.executable, "-c", "import test_it; test_it.test_fetch(0)"])
    while operator.returncode is None:
        wherry_cluster.wait_quiet()
    assert operator.returncode == 0, operator.output
"""
    (tmp_path / "test_it.py").write_text(FETCH + itself)
    proxy = {"HTTPS_PROXY": "http://127.0.0.1:1", "https_proxy": "http://127.0.0.1:1"}
    for command in (
        ("-m", "pytest", "-p", "wherry"),
        (
            "-m",
            "wherry.cli",
            "test",
            "--",
            sys.executable,
            "-c",
            "import test_it; test_it.test_fetch(0)",
        ),
    ):
        code, output = run(tmp_path, *command, **proxy)
        assert code == 0, output
