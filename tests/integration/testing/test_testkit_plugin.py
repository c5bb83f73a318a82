"""The pytest plugin, in runs of pytest as users make them."""

import re
import shutil
import subprocess
import sys
import sysconfig
import venv

import pytest

from support import ROOT
from support.clusters.kit import is_gone
from support.waiting import until
from wherry.testing import Cluster

OURS_ONLY = ["-m", "pytest", "-q", "-p", "wherry", "-p", "no:cacheprovider"]
"""The entry point by its name; other plugins of this environment only take time."""
REWRITTEN = "error::pytest.PytestAssertRewriteWarning"
UNUSED = """
import os, sys

def test_unused():
    assert "KUBECONFIG" not in os.environ
    ours = {name for name in sys.modules if name.startswith("wherry.")}
    assert ours == {"wherry.testing" + part for part in ("", ".plugin", ".faults", ".faults.plugin")}
"""  # noqa: E501
FAILING = """
import os

def test_fails(wherry_cluster):
    assert os.environ["KUBECONFIG"] == str(wherry_cluster.kubeconfig)
    wherry_cluster.run(["sh", "-c", "echo no luck; exit 1"])
    wherry_cluster.wait("secret/never")
"""
HANGING = """
import os, pathlib, time

def test_hangs(wherry_template, wherry_cluster):
    operator = wherry_cluster.run(["sh", "-c", "trap '' TERM; sleep 1000"])
    pathlib.Path("new").write_text(f"{wherry_template.pid} {wherry_cluster.pid} {operator.pid}")
    os.rename("new", "pids")
    time.sleep(1000)
"""
USUAL = """
import kubernetes, pytest, urllib3
from conftest import OF_CONFTEST

kubernetes.config.load_kube_config()
OF_MODULE = kubernetes.client.CoreV1Api()

def write(name):
    kubernetes.client.CoreV1Api().create_namespaced_secret("default", {"metadata": {"name": name}})

@pytest.fixture(autouse=True)
def clean_up(request):
    yield
    if "wherry_cluster" in request.fixturenames:
        kubernetes.config.load_kube_config()
        write("in-the-teardown")

def test_loaded_at_the_import(wherry_cluster):
    write("a")
    assert wherry_cluster.get("secret/a")

def test_loaded_in_the_test(wherry_cluster):
    kubernetes.config.load_kube_config()
    write("b")
    assert wherry_cluster.get("secret/b")

@pytest.fixture(scope="module")
def of_fixture():
    kubernetes.config.load_kube_config()
    return kubernetes.client.CoreV1Api()

def test_made_before_the_test(wherry_cluster, of_fixture):
    for name, api in {"conftest": OF_CONFTEST, "module": OF_MODULE, "fixture": of_fixture}.items():
        with pytest.raises(urllib3.exceptions.MaxRetryError, match="wherry_cluster"):
            api.create_namespaced_secret("default", {"metadata": {"name": name}})

def test_that_names_its_kubeconfig():
    own = kubernetes.config.new_client_from_config(".kube/config")
    secret = {"metadata": {"name": "by-its-name"}}
    kubernetes.client.CoreV1Api(own).create_namespaced_secret("default", secret)
"""
CONFTEST = """
import kubernetes

kubernetes.config.load_kube_config()
OF_CONFTEST = kubernetes.client.CoreV1Api()
"""
MANY = """
import os, pytest, wherry.testing

@pytest.mark.parametrize("number", range(200))
def test_alone(wherry_cluster, number):
    assert wherry.testing.__file__.startswith(os.environ["INSTALLED"])
    labels, name = {"of": "a-test"}, f"test-{number}"
    for kind, version in (("Secret", "v1"), ("ClusterRole", "rbac.authorization.k8s.io/v1")):
        assert wherry_cluster.get(kind, labels="of", all_namespaces=True) == []
        metadata = {"name": name, "labels": labels}
        wherry_cluster.apply({"apiVersion": version, "kind": kind, "metadata": metadata})
        assert [each["metadata"]["name"] for each in wherry_cluster.get(kind, labels="of")] == [name]
    spec = {"containers": [{"name": "a", "image": "nginx"}]}
    wherry_cluster.apply({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    pods = wherry_cluster.wait("pods", "condition=Ready")
    assert [pod["metadata"]["name"] for pod in pods] == [name]
"""  # noqa: E501


def environment(tmp_path, **more):
    """No PATH of a virtual environment, and a folder of its own for temporary files."""
    (tmp_path / "tmp").mkdir(exist_ok=True)
    return {"PATH": "/usr/bin:/bin", "TMPDIR": str(tmp_path / "tmp"), "COLUMNS": "100", **more}


def test_no_client_library_reaches_the_users_own_cluster(tmp_path):
    (tmp_path / "test_a.py").write_text(USUAL)
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / ".kube").mkdir()
    with Cluster(nodes=0) as usual:
        shutil.copy(usual.kubeconfig, tmp_path / ".kube/config")
        ran = subprocess.run(
            [sys.executable, *OURS_ONLY, "test_a.py"],
            cwd=tmp_path,
            env=environment(tmp_path, HOME=str(tmp_path), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1"),
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        written = [each["metadata"]["name"] for each in usual.get("secrets")]
    assert written == ["by-its-name"], ran.stdout
    assert "4 passed" in ran.stdout, ran.stdout


def test_plugin_leaves_a_session_without_the_kit_alone(tmp_path):
    (tmp_path / "test_a.py").write_text(UNUSED)
    env = environment(tmp_path, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    subprocess.run([sys.executable, *OURS_ONLY], cwd=tmp_path, env=env, timeout=300, check=True)


def test_plugin_runs_the_doc_example_and_reports_failures(tmp_path):
    first = re.findall(r"```python\n(.*?)```", (ROOT / "docs/operators.md").read_text(), re.S)[0]
    for name, text in {"b": first, "c": FAILING}.items():
        (tmp_path / f"test_{name}.py").write_text(text)
    (tmp_path / "tempfile.py").write_text("raise SystemExit('a module of the user')")
    ran = subprocess.run(
        [sys.executable, "-P", *OURS_ONLY],
        cwd=tmp_path,
        env=environment(tmp_path, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1"),
        capture_output=True,
        text=True,
        timeout=600,
    )
    assert ran.stdout.startswith(".F"), ran.stdout + ran.stderr
    assert "operator exited with code 1" in ran.stdout
    assert re.search(r"wherry: output of operator \(exited with code 1\) -+\nno luck\n", ran.stdout)
    assert list((tmp_path / "tmp").iterdir()) == []


def test_nothing_is_left_when_pytest_is_killed(tmp_path):
    (tmp_path / "test_hangs.py").write_text(HANGING)
    env = environment(tmp_path, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    file = tmp_path / "pids"
    with subprocess.Popen([sys.executable, *OURS_ONLY], cwd=tmp_path, env=env) as run:
        try:
            until(lambda: file.exists() or run.poll() is not None, "the test's start")
            assert list((tmp_path / "tmp").iterdir())
        finally:
            run.kill()
    until(lambda: all(map(is_gone, file.read_text().split())), "the end of all processes")
    assert list((tmp_path / "tmp").iterdir()) == []


@pytest.mark.release
def test_from_the_wheel_the_example_and_200_tests_pass_on_two_workers(tmp_path):
    """The new environment borrows this one's libraries, but not its link to the checkout."""
    installed = tmp_path / "venv"
    work = tmp_path / "work"
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path]
    subprocess.run(build, cwd=ROOT, check=True)
    venv.create(installed, symlinks=True)
    python = installed / "bin" / "python"
    pip = [sys.executable, "-m", "pip", "--python", python, "install", "--no-deps", "--no-index"]
    subprocess.run([*pip, *tmp_path.glob("*.whl")], check=True)
    (site,) = installed.glob("lib/*/site-packages")
    (site / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    shutil.copytree(ROOT / "examples" / "operator", work)
    (work / "test_many.py").write_text(MANY)
    strict = "import http, pytest; pytest.main()"  # see `pytest_wherry.py`
    ran = subprocess.run(
        [python, "-c", strict, "-q", "-n", "2", "-p", "no:schemathesis", "-W", REWRITTEN],
        cwd=work,
        env=environment(tmp_path, INSTALLED=str(installed)),
        capture_output=True,
        text=True,
        timeout=1800,
    )
    assert "\n201 passed" in ran.stdout, ran.stdout + ran.stderr
    assert not list((tmp_path / "tmp").glob("wherry-*"))
