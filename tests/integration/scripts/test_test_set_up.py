"""What `scripts/test` installs, with stand-ins for the installers; and what CI hides from it."""

import os
import shutil
import subprocess

import pytest

from support import ROOT

NOTE_CALL = '#!/bin/sh\necho "${0##*/}" "$@" >> "$CALLS"\n'


@pytest.fixture
def run_test_script(tmp_path):
    for name in ("scripts/packages", "scripts/env", "scripts/programs", ".venv/bin/python"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(NOTE_CALL)
        (tmp_path / name).chmod(0o755)
    shutil.copy(ROOT / "scripts/test", tmp_path / "scripts")
    programs = tmp_path / "bin"
    programs.mkdir()
    for name in ("bash", "dirname", "id", "sleep"):
        (programs / name).symlink_to(shutil.which(name))

    def run(*flags, has_micromamba):
        if has_micromamba:
            (programs / "micromamba").symlink_to(shutil.which("true"))
        calls = tmp_path / "calls"
        calls.touch()
        done = subprocess.run(
            [tmp_path / "scripts/test", *flags],
            env={"PATH": programs, "CALLS": calls},
            capture_output=True,
            text=True,
        )
        return done, calls.read_text().splitlines()

    return run


@pytest.mark.parametrize("has_micromamba", [False, True])
def test_default_run_installs_nothing_from_conda_forge(run_test_script, has_micromamba):
    done, calls = run_test_script(has_micromamba=has_micromamba)
    assert (done.returncode, done.stderr) == (0, "")
    assert calls[-2:] == ["env", "python -m testlib"]


@pytest.mark.parametrize("flag", ["--all", "--rest", "--release", "--weekly"])
def test_larger_runs_fail_at_once_without_micromamba(run_test_script, flag):
    done, calls = run_test_script(flag, has_micromamba=False)
    assert (done.returncode, calls) == (2, [])
    assert f"{flag} needs micromamba" in done.stderr


@pytest.mark.parametrize(
    ("word", "call"),
    [("--all", "programs"), ("dns", "programs"), ("--weekly", "programs --release")],
)
def test_other_runs_install_programs_from_conda_forge(run_test_script, word, call):
    _, calls = run_test_script(word, has_micromamba=True)
    assert calls[-2:] == [call, f"python -m testlib {word}"]


def test_ci_hides_micromamba_its_programs_and_compilers():
    script = (
        'ls "$XDG_CACHE_HOME"; for each in micromamba cc gcc g++; do $each --version; done; exit 7'
    )
    argv = [ROOT / ".ci/as-newcomer", "sh", "-c", script]
    done = subprocess.run(argv, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (7, "")


def test_programs_script_fails_without_micromamba(tmp_path):
    argv = [ROOT / "scripts/programs"]
    (tmp_path / "bash").symlink_to(shutil.which("bash"))
    environment = os.environ | {"PATH": str(tmp_path), "XDG_CACHE_HOME": str(tmp_path)}
    done = subprocess.run(argv, env=environment, capture_output=True, text=True)
    assert done.returncode == 1
    assert "micromamba is not on PATH" in done.stderr
