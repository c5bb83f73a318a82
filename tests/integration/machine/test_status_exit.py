"""`wherry status` after a start that `wherry up` has refused."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from support import forks
from wherry.machine.lock import lock_data_directory


def run(*words: object) -> "subprocess.CompletedProcess[str]":
    argv = [sys.executable, "-m", "wherry.cli", *map(str, words)]
    return forks.run(argv, timeout=180)


def test_status_reports_why_wherry_up_refused_to_start(tmp_path: Path) -> None:
    assert run("up", "--data-dir", tmp_path, "--role", "node").returncode == 2
    text = run("status", "--data-dir", tmp_path)
    assert (text.returncode, "is no node of a cluster yet" in text.stdout) == (2, True), text.stdout
    report = json.loads(run("status", "--data-dir", tmp_path, "-o", "json").stdout)
    assert (report["status"], report["lastExit"]["reason"]) == ("CRITICAL", "refused")
    with lock_data_directory(tmp_path, "wherry up"):  # systemd's next attempt has begun
        text = run("status", "--data-dir", tmp_path)
    assert (text.returncode, "is no node of a cluster yet" in text.stdout) == (2, True), text.stdout


def test_status_of_a_missing_directory_is_unknown_in_json(tmp_path: Path) -> None:
    done = run("status", "--data-dir", tmp_path / "none", "-o", "json")
    assert (done.returncode, json.loads(done.stdout)["status"]) == (3, "UNKNOWN")


@pytest.mark.root
def test_status_names_a_disk_that_takes_no_writes_although_it_is_mounted_rw(tmp_path: Path) -> None:
    """The immutable flag stands in for an ext4 that has failed: neither shows in `statvfs`."""
    assert run("up", "--data-dir", tmp_path, "--role", "node").returncode == 2
    with lock_data_directory(tmp_path, "wherry up"):
        subprocess.run(["chattr", "+i", tmp_path], check=True)
        try:
            report = json.loads(run("status", "--data-dir", tmp_path, "-o", "json").stdout)
        finally:
            subprocess.run(["chattr", "-i", tmp_path], check=True)
    [disk] = (each for each in report["checks"] if each["topic"] == "disk")
    assert disk["status"] == "CRITICAL"
    assert disk["message"].startswith(f"cannot write {tmp_path}")
