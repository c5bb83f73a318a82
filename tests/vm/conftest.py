"""One emulated node, and a master on the machine itself: a whole emulated master takes too long.

Debian 12's containerd has no user namespaces. For their test, `WHERRY_VM_RUNTIME=FILE.tar` names an
archive with containerd 2 and its shim in `usr/bin`, and runc 1.2 in `usr/sbin`.
"""

import os
import secrets
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from support import ROOT
from support.clusters.lab import call
from vmlib import bringup
from vmlib.checks import Cluster
from vmlib.layout import Layout, nodes
from vmlib.machine import Machine

VM = ROOT / "scripts" / "vm"
UP_S = 3600


def replace_runtime(machine: Machine, archive: Path) -> None:
    """Unpack another containerd and runc at the machine's root, over Debian's."""
    machine.run("systemctl", "stop", "wherry", "wherry-containerd", timeout_s=UP_S)
    with archive.open("rb") as file:
        subprocess.run(machine.ssh("tar", "-C", "/", "-x"), stdin=file, check=True, timeout=UP_S)
    machine.run("systemctl", "start", "wherry-containerd", "wherry", timeout_s=UP_S)


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    layout = Layout(f"t{secrets.token_hex(3)}")
    try:
        done = call(
            [VM, "up", "--name", layout.name, "--master-outside", "--no-demo"], timeout_s=UP_S
        )
        assert done.returncode == 0, done.stdout + done.stderr
        [machine] = (bringup.machine(layout, guest) for guest in nodes(1))
        if archive := os.environ.get("WHERRY_VM_RUNTIME"):
            replace_runtime(machine, Path(archive))
        yield Cluster(layout, [machine])
    finally:
        done = call([VM, "down", "--name", layout.name])
        assert done.returncode == 0, done.stdout + done.stderr
        assert not list(Path("/run/netns").glob(layout.netns))
