"""`scripts/mutate` on a checkout that has one pure module and its tests."""

import os
import re
import subprocess
import sys

import pytest

from support import ROOT

MODULE = "node/wherry/proxy/policy/toy.py"
SOURCE = '''"""A module of a critical area. Pure."""
import time

def is_allowed(port):
    return port == 80


def count_down(number):
    while number:
        number -= 1
        time.sleep(0.01)

def size(name):
    return 1 if name else 0


DEFAULT_SIZE = size("")
'''
TESTS = """from wherry.proxy.policy import toy


def test_allowed():
    assert toy.is_allowed(80)


def test_count_down():
    toy.count_down(0)


def test_default_size():
    assert toy.DEFAULT_SIZE == 0
"""


@pytest.fixture
def checkout(tmp_path):
    files = {
        MODULE: SOURCE,
        "node/wherry/proxy/__init__.py": "",
        "tests/unit/proxy/test_toy.py": TESTS,
        "pytest.ini": "[pytest]\npythonpath = node\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def mutate(checkout, *arguments):
    return subprocess.run(
        [sys.executable, "-m", "mutatelib", *arguments],
        cwd=checkout,
        env={
            **os.environ,
            "PYTHONPATH": str(ROOT / "scripts"),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        },
        capture_output=True,
        text=True,
        check=False,
    )


def test_survivor_of_a_critical_area_is_reported_and_fails_the_run(checkout):
    run = mutate(checkout, f"{MODULE}:5", f"{MODULE}:14")

    assert run.returncode == 1, run.stderr
    assert f"SURVIVED {MODULE}:5 is_allowed: `port == 80` is always true" in run.stdout
    assert f"replay: scripts/mutate {MODULE}:5 --tests tests/unit/proxy" in run.stdout
    assert re.search(r"caught \S+:5: \S+test_allowed failed", run.stdout)
    assert re.search(r"caught \S+:14: \S+test_default_size failed", run.stdout)  # by an import
    assert re.search(r"NetworkPolicy +2 +2 +0 +50.0 %", run.stdout)
    assert (checkout / MODULE).read_text() == SOURCE


def test_mutant_that_hangs_is_caught_and_a_listed_one_does_not_fail_the_run(checkout):
    (checkout / "tests/equivalent-mutants.toml").write_text(
        f'["{MODULE}"]\n"count_down: `number` is always false" = "It returns nothing."\n'
        '"gone: `a` is always true" = "It was removed."\n'
    )
    run = mutate(checkout, f"{MODULE}:9", "--grace", "2")

    assert run.returncode == 0, run.stdout + run.stderr
    assert re.search(r"caught \S+:9: \S+test_count_down hung", run.stdout)
    assert f"no longer exists: {MODULE} gone:" in run.stdout
    assert re.search(r"all +1 +0 +1 +100.0 %", run.stdout)


def test_test_that_fails_without_a_mutant_catches_nothing(checkout):
    (checkout / "tests/unit/proxy/test_broken.py").write_text(
        "from wherry.proxy.policy import toy\ndef test_broken(): assert toy.is_allowed(22)\n"
    )
    run = mutate(checkout, f"{MODULE}:5")

    assert run.returncode == 2, run.stderr
    assert "The control run failed" in run.stdout
    assert re.search(r"all +1 +1 +0", run.stdout)
