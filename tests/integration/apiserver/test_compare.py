"""A short run of `scripts/compare`, with a real kube-apiserver as the oracle."""

import os
import shutil
import subprocess
import sys

import pytest

from comparelib import servers
from support import ROOT, released
from support.programs import missing
from support.search import sized

pytestmark = pytest.mark.needs("etcd")
SMALL_CEL_RUN = ("--expressions=200", "--seed=2")


def compare(*flags, module="comparelib"):
    if servers.find("kube-apiserver") is None:
        missing("kube-apiserver", "run scripts/programs")
    path = os.pathsep.join(str(ROOT / folder) for folder in ("scripts", "tests"))
    argv = [sys.executable, "-P", "-m", module, *flags]
    env = os.environ | {"PYTHONPATH": path}
    return subprocess.run(argv, env=env, capture_output=True, text=True, check=False)


@pytest.mark.release
def test_every_difference_from_kube_apiserver_is_documented():
    done = compare(f"--requests={sized(700, release=4000)}", "--seed=1")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.release
def test_compare_script_detects_known_bugs_of_the_second_release(tmp_path):
    subprocess.run(
        ["tar", "-xf", released.archive(released.SECOND, tmp_path / "old.tar"), "-C", tmp_path],
        check=True,
    )
    done = compare(
        "--requests=600",
        "--only=write-back",
        "--only=managers",
        "--only=pairs",
        "--shrink=0",
        f"--source={tmp_path}",
    )
    assert done.returncode == 1
    assert ": nothing <> false" in done.stdout, "a zero value is stored"
    assert "Deployment apply: status 200 <> 422" in done.stdout, "a struct cannot be removed"
    assert "final newline: yes <> no" in done.stdout
    assert " scale: status 200 <> 400" in done.stdout, "a patch names the workload's kind"


def test_every_difference_in_custom_kinds_is_documented():
    done = compare(
        "--only=custom-kinds", f"--requests={sized(220, release=1500)}", "--seed=1", "--shrink=0"
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_every_cel_difference_from_kube_apiserver_is_documented():
    done = compare(*SMALL_CEL_RUN, module="comparelib.cel")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.release
def test_cel_comparison_detects_an_injected_evaluation_bug(tmp_path):
    shutil.copytree(ROOT / "master", tmp_path / "master")
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    engine = tmp_path / "master/wherry/kinds/cel/engine.py"
    engine.write_text(engine.read_text().replace("_make_binds_eager(parsed.expr)", "pass"))
    # The bind around the whole expression hides the engine's fault too.
    rewrite = engine.with_name("ast_rewrite.py")
    rewrite.write_text(rewrite.read_text().replace('_reject_optionals("A")', '"A"'))
    done = compare(*SMALL_CEL_RUN, f"--source={tmp_path}", module="comparelib.cel")
    assert done.returncode == 1, done.stdout + done.stderr
    assert "=> false <> true" in done.stdout or "=> true <> false" in done.stdout, done.stdout
