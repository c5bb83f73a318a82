"""`scripts/test` and plain pytest in a small repository, with the real runner and real git."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support import ROOT
from support.waiting import until

NOTE = "open(os.environ['RAN'], 'a').write"
FILES = {
    ".gitignore": "__pycache__\n.pytest_cache\n/out\n",
    "pytest.ini": """[pytest]
testpaths = tests/unit tests/contract
addopts = --import-mode=importlib -ra -p support.tiers -p no:wherry -p no:hypothesispytest -p no:schemathesis
pythonpath = scripts tests
markers =\n integration\n netns\n release\n""",
    "node/wherry/dns/answer.py": "",
    "node/wherry/proxy/service_port.py": "",
    "tests/unit/dns/test_answer.py": f"""
import os, pytest
def test_quick(): {NOTE}('quick ')
@pytest.mark.release
def test_long(): {NOTE}('long ')
""",
    "tests/netns/proxy/test_hosts.py": f"""
import os, signal
def test_hosts(request):
    assert request.node.get_closest_marker('netns')
    {NOTE}('hosts ')
    assert 'BROKEN' not in os.environ
    try:
        if 'HANG' in os.environ: signal.pause()
    except KeyboardInterrupt:
        {NOTE}('cleaned ')
        raise
""",
}


class Project:
    def __init__(self, folder: Path) -> None:
        self.root, self._ran = folder / "checkout", folder / "ran"
        self.environment = {k: v for k, v in os.environ.items() if k != "WHERRY_RELEASE"}
        self.environment |= {"RAN": str(self._ran), "XDG_STATE_HOME": str(folder / "state")}
        for name, text in FILES.items():
            self.write(name, text)
        for name in ("__init__", "search", "tiers"):
            self.write(f"tests/support/{name}.py", (ROOT / f"tests/support/{name}.py").read_text())
        shutil.copytree(ROOT / "scripts/testlib", self.root / "scripts/testlib")
        self.write("scripts/soak", '#!/bin/sh\nprintf "$1 " >> "$RAN"\n').chmod(0o755)
        self.git("init")
        self.git("add", "--all")
        self.git("-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "-m", "Begin")
        self._ran.touch()

    def write(self, name: str, text: str) -> Path:
        (file := self.root / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def git(self, *arguments: str) -> str:
        return subprocess.check_output(["git", "-C", self.root, *arguments], text=True)

    def start(self, *words: str, module: str = "testlib", **variables: str) -> subprocess.Popen:
        return subprocess.Popen(
            [sys.executable, "-m", module, *words],
            cwd=self.root / "scripts" if module == "testlib" else self.root,
            env=self.environment | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, *words: str, code: int = 0, **options: str) -> str:
        self._ran.write_text("")
        with self.start(*words, **options) as process:
            output, _ = process.communicate(timeout=300)
        assert process.returncode == code, output
        return output

    def ran(self) -> list[str]:
        return sorted(self._ran.read_text().split())


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def states(output):
    rows = [line.split() for line in output.partition("SUITE")[2].splitlines()[1:-1]]
    return {name: state for name, state, *_ in rows if not name.startswith("soak")}


def test_file_in_no_suite_fails_the_run(project):
    project.write("tests/slow/test_forgotten.py", "def test_it(): pass")
    assert "belong to no run: tests/slow/test_forgotten.py" in project.run(code=2)


def test_a_failure_in_one_stage_fails_the_run(project):
    output = project.run(code=1, BROKEN="1")
    assert project.ran() == ["hosts", "quick"]
    assert "FAILED tests/netns/proxy/test_hosts.py" in output.partition("== summary")[2]


def test_changed_flag_runs_the_tests_of_a_new_files_package(project):
    assert "nothing has changed since HEAD" in project.run("--changed", code=2)
    project.write("node/wherry/proxy/new.py", "")
    output = project.run("--changed")
    assert project.ran() == ["hosts"]
    assert "Left out: 1 of 2 test files\n  unit: dns (1)" in output
    assert project.git("status", "--short") == "?? node/wherry/proxy/new.py\n"


def test_pytest_runs_a_named_file_whole(project):
    project.run("tests/unit/dns/test_answer.py", "tests/netns", module="pytest")
    assert project.ran() == ["hosts", "long", "quick"]
    project.run(module="pytest")
    assert project.ran() == ["quick"]


def test_cpu_time_includes_orphaned_child_processes(project):
    busy = """
import subprocess, sys
BURN = "import os, time\\nif os.fork() == 0:\\n  while time.process_time() < 0.5: pass"
def test_busy(): subprocess.run([sys.executable, "-S", "-c", BURN], capture_output=True)
"""
    project.write("tests/netns/proxy/test_busy.py", busy)
    project.run("proxy")
    rows = [
        line.split("\t") for line in (project.root / "out/test-costs.tsv").read_text().splitlines()
    ]
    cpu_s = {name.rpartition("::")[2]: float(cpu) for cpu, _, name in rows}
    assert cpu_s["test_busy"] > 0.4 > cpu_s["test_hosts"]


def test_killed_release_run_resumes_and_a_fix_reruns_only_affected_suites(project):
    with project.start("--release", HANG="1") as process:
        until(lambda: "hosts" in project.ran(), "the second suite")
        process.kill()
    until(lambda: "cleaned" in project.ran(), "the clean-up of the killed run")
    assert project.ran() == ["cleaned", "hosts", "long", "quick"]
    listed = project.run("--release", "--list", code=1)
    assert states(listed) == {"one-process": "passed", "hosts": "missing"}
    assert project.git("rev-parse", "--short=8", "HEAD").strip() in listed

    assert states(project.run("--release")) == {"one-process": "passed", "hosts": "passed"}
    assert project.ran() == ["aged", "churn", "hosts", "lives", "store", "world"]

    project.write("node/wherry/proxy/service_port.py", "mended = True")
    listed = project.run("--release", "--list", code=1)
    assert states(listed) == {"one-process": "older", "hosts": "touched"}
    output = project.run("--release", code=1, BROKEN="1")
    assert states(output) == {"one-process": "older", "hosts": "failed"}
    assert project.ran() == ["hosts"]
    assert "7 of 7 suites are due" in project.run("--release", "--again", "--list", code=1)
    assert project.git("status", "--short") == " M node/wherry/proxy/service_port.py\n"
