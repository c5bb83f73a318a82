"""scripts/packages, with stand-ins for the programs by which it would change the machine."""

import subprocess
from pathlib import Path

from support import ROOT

SCRIPT = ROOT / "scripts" / "packages"


def test_script_spares_dockers_containerd_and_disables_only_new_services(tmp_path: Path) -> None:
    programs = {
        **dict.fromkeys(("apt-get", "systemctl", "update-rc.d"), 'echo "${0##*/} $*" >> "$LOG"'),
        **dict.fromkeys(("containerd", "runc"), ""),
        "id": "echo 0",
        "dpkg-query": "echo haproxy:installed",
    }
    for name, text in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    log = tmp_path / "log"
    subprocess.run([SCRIPT], env={"PATH": f"{tmp_path}:/usr/bin:/bin", "LOG": log}, check=True)
    calls = [line.split() for line in log.read_text().splitlines()]
    (install,) = (call for call in calls if "install" in call)
    assert "--no-remove" in install
    assert not {"containerd", "runc", "haproxy"} & set(install)
    disabled = {call[-1] for call in calls if call[0] == "systemctl" and "disable" in call}
    podman = {"", ".socket", "-restart", "-auto-update", "-auto-update.timer"}
    assert disabled == {"docker-registry", "etcd", *(f"podman{unit}" for unit in podman)}
