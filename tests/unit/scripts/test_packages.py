"""scripts/packages, with stand-ins for the programs by which it would change the machine."""

import subprocess
from pathlib import Path

import pytest

from support import ROOT

SCRIPT = ROOT / "scripts" / "packages"


def test_script_spares_dockers_containerd_and_disables_only_new_services(tmp_path: Path) -> None:
    programs = {
        **dict.fromkeys(("apt-get", "systemctl", "update-rc.d"), 'echo "${0##*/} $*" >> "$LOG"'),
        **dict.fromkeys(("containerd", "runc"), ""),
        "id": "echo 0",
        "dpkg-query": "echo etcd-server:installed",
    }
    for name, text in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    log = tmp_path / "log"
    subprocess.run([SCRIPT], env={"PATH": f"{tmp_path}:/usr/bin:/bin", "LOG": log}, check=True)
    calls = [line.split() for line in log.read_text().splitlines()]
    (install,) = (call for call in calls if "install" in call)
    assert "--no-remove" in install
    assert not {"containerd", "runc", "etcd-server"} & set(install)
    disabled = {call[-1] for call in calls if call[0] == "systemctl" and "disable" in call}
    podman = {"", ".socket", "-restart", "-auto-update", "-auto-update.timer"}
    assert disabled == {"docker-registry", *(f"podman{unit}" for unit in podman)}


def run_on(tmp_path: Path, release: str, path: str) -> subprocess.CompletedProcess[str]:
    (file := tmp_path / "os-release").write_text(release)
    environment = {"PATH": path, "WHERRY_OS_RELEASE": file}
    command = ["/bin/bash", SCRIPT, "lab"]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("release", "is_tried"),
    [("ID=debian\nVERSION_ID=13", True), ("ID=ubuntu\nVERSION_ID=24.04", False)],
)
def test_script_goes_on_where_apt_is_and_says_if_the_system_was_not_tried(
    tmp_path: Path, release: str, is_tried: bool
) -> None:
    for name, text in {"apt-get": "", "dpkg-query": 'printf "%s:installed\\n" "$@"'}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    done = run_on(tmp_path, release, str(tmp_path))
    assert done.returncode == 0
    assert ("tried only on Debian 12 and 13" in done.stderr) != is_tried


def test_script_names_the_supported_systems_where_there_is_no_apt(tmp_path: Path) -> None:
    done = run_on(tmp_path, "ID=fedora\nVERSION_ID=43", str(tmp_path))
    assert done.returncode == 1
    assert "Debian 12 or 13" in done.stderr
    assert "wherry local" in done.stderr


@pytest.mark.parametrize(
    ("error", "calls"),
    [("E: Could not get lock /var/lib/apt/lists/lock", 4), ("E: The repository is not signed", 1)],
)
def test_script_repeats_apt_only_while_its_lock_is_held(
    tmp_path: Path, error: str, calls: int
) -> None:
    log = tmp_path / "log"
    fails_once = f'echo "$*" >> {log}; [ $(grep -cxFe "$*" {log}) = 2 ] || ! echo "{error}"'
    programs = {"apt-get": fails_once, "id": "echo 0", "dpkg-query": "", "sleep": ""}
    for name, text in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    done = subprocess.run([SCRIPT, "base"], env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, check=False)
    assert len(log.read_text().splitlines()) == calls
    assert (done.returncode == 0) == (calls == 4)
