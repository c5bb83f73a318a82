"""Installations of earlier releases keep their settings."""

import json

import pytest

from support import released
from support.systems.installed import MARKS, NODE, Machines
from support.systems.installed import machines as machines
from support.systems.system import System

pytestmark = MARKS
FLAGS = (
    "--disable=servicelb",
    "--kubelet-arg=max-pods=50",
    "--snapshot-interval=6h",
    "--enable=logging",
)


def effective(system: System) -> dict[str, object]:
    """Return the flags that the running `wherry up` has recorded."""
    flags = json.loads(system.run("cat", "/var/lib/wherry/last-start.json"))["flags"]
    if flags.get("snapshot-interval") == "21600s":  # as earlier releases record it
        flags["snapshot-interval"] = "6h"
    return flags


def files(system: System) -> str:
    both = "cat /etc/wherry/config.yaml; cat /var/lib/wherry/machine.yaml 2>/dev/null || true"
    return system.run("sh", "-c", both)


def there_and_back(machines: Machines, system: System, *, merges: bool = False) -> None:
    before = effective(system)
    version = system.run("wherry", "version")
    found = files(system)
    machines.install(system)
    assert system.run("wherry", "version") != version
    assert effective(system) == before
    assert ((written := files(system)) != found) == merges
    assert "upgrade" not in system.attempt("wherry", "status").stdout.partition("\n")[0]
    system.run("wherry", "install", "--rollback", "--timeout=600", timeout_s=900)
    assert (system.run("wherry", "version"), effective(system)) == (version, before)
    assert files(system) == written


@pytest.mark.parametrize("revision", released.ALL[released.ALL.index(released.THIRD) :])
def test_settings_survive_upgrade_and_rollback_on_masters_and_nodes(
    machines: Machines, revision: str
) -> None:
    master = machines.found(*FLAGS, revision=revision)
    node = machines.join(master, NODE, revision=revision)
    there_and_back(machines, master)
    there_and_back(machines, node)

    master.run("wherry", "backup", "/srv/m.tar")
    machines.install(master, "--kubelet-arg=max-pods=60", revision=revision)
    master.run("systemctl", "stop", "wherry")
    master.run("wherry", "restore", "/srv/m.tar")
    machines.install(master, revision=revision)
    # That release leaves the backup's flags in machine.yaml, and an upgrade moves them.
    there_and_back(machines, master, merges=revision == released.THIRD)
