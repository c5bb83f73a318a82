"""Installations of earlier releases keep their settings and volumes; clusters skip no release."""

import json

import pytest

from support import released
from support.systems.installed import MARKS, NODE, NODE_2, SHARE, Machines
from support.systems.installed import machines as machines
from support.systems.system import System
from support.systems.upgrades import in_database, refused, with_api_server
from vmlib.layout import MASTER, REGISTRY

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


def there_and_back(machines: Machines, system: System) -> None:
    before = effective(system)
    version = system.run("wherry", "version")
    found = files(system)
    machines.install(system)
    assert system.run("wherry", "version") != version
    assert effective(system) == before
    assert files(system) == found
    assert "upgrade" not in system.attempt("wherry", "status").stdout.partition("\n")[0]
    system.run("wherry", "install", "--rollback", "--yes", "--timeout=600", timeout_s=900)
    assert (system.run("wherry", "version"), effective(system)) == (version, before)
    assert files(system) == found


def installation(system: System) -> str:
    """Return what an installer changes first: its record, its copies and the snapshot."""
    listing = "cat /etc/wherry/*.*; ls /usr/local/lib/wherry /var/lib/wherry/*.tar; wherry version"
    return system.run("sh", "-c", listing)


def test_settings_survive_upgrade_and_rollback_on_masters_and_nodes(machines: Machines) -> None:
    master = machines.found(*FLAGS, revision=released.LAST)
    there_and_back(machines, master)
    node = machines.join(master, NODE, revision=released.LAST)
    machines.install(master)
    there_and_back(machines, node)
    machines.install(master, revision=released.LAST)

    master.run("wherry", "backup", "/srv/m.tar")
    machines.install(master, "--kubelet-arg=max-pods=60", revision=released.LAST)
    master.run("systemctl", "stop", "wherry")
    master.run("wherry", "restore", "/srv/m.tar")
    machines.install(master, revision=released.LAST)
    there_and_back(machines, master)


@pytest.mark.parametrize("revision", released.ALL[released.ALL.index(released.THIRD) : -1])
def test_a_single_machine_upgrades_directly_and_goes_back_only_by_its_snapshot(
    machines: Machines, revision: str
) -> None:
    master = machines.found(*FLAGS, revision=revision)
    in_database(master, "echo rows | tee /db/file")
    before = effective(master)
    version = master.run("wherry", "version")

    machines.install(master)
    master.kubectl("delete", "pod", "db")
    assert (effective(master), in_database(master, "cat /db/file")) == (before, "rows\n")

    upgraded = installation(master)
    why, *commands = refused(master, "wherry", "--rollback").splitlines()
    assert "a rollback goes back only as far as" in why
    assert installation(master) == upgraded
    master.run("sh", "-ec", "\n".join(commands), timeout_s=900)
    assert (master.run("wherry", "version"), effective(master)) == (version, before)
    assert in_database(master, "cat /db/file") == "rows\n"


def test_a_single_machine_from_before_the_installer_keeps_its_pods_and_volumes(
    machines: Machines,
) -> None:
    installer = machines.installer(released.SECOND)
    master = machines.site.boot(MASTER)
    # The wheel's environment stands in for the one that the release's scripts would download.
    provision = f"""
        cp -a {SHARE}/{released.SECOND}/source /opt/wherry && cd /opt/wherry
        mkdir -p .venv/bin && ln -s {installer} .venv/bin/wherry && ln -sf /bin/true scripts/env
        WHERRY_ADDRESS={MASTER.address} WHERRY_MIRROR={REGISTRY} \\
            WHERRY_TIMEOUT=600 scripts/provision/master.sh
    """
    master.run("sh", "-ec", provision, timeout_s=900)
    in_database(master, "echo rows | tee /db/file /in-container")

    master.run(machines.installer(), "install", "--timeout=600", timeout_s=900)
    master.run("rm", "-r", "/opt/wherry")
    assert in_database(master, "cat /in-container") == "rows\n"
    master.kubectl("delete", "pod", "db")
    assert in_database(master, "cat /db/file") == "rows\n"


def test_an_older_cluster_of_several_machines_goes_through_the_last_release(
    machines: Machines,
) -> None:
    master = machines.found(revision=released.SEVENTH)
    broken = with_api_server(machines, "broken", "import missing")
    assert "is undone, and Wherry 0.5.0" in refused(master, broken)

    node = machines.join(master, NODE, revision=released.SEVENTH)
    for system in (master, node):
        before = installation(system)
        said = refused(system, machines.installer())
        assert f"git+REPOSITORY@{released.LAST[:8]} wherry install" in said
        assert installation(system) == before
    token = master.run("cat", "/var/lib/wherry/join.token").strip()
    flags = (f"--join={master.guest.address}", f"--token={token}")
    other = machines.site.boot(NODE_2)
    assert "upgrade that cluster first" in refused(other, machines.installer(), *flags)

    token = master.run("wherry", "token", "create", "--role=master").strip()
    machines.install(
        other, flags[0], f"--token={token}", "--role=master", revision=released.SEVENTH
    )
    machines.install(master, revision=released.LAST)
    assert f"master {NODE_2.name} has a Wherry from before" in refused(master, machines.installer())
    for system in (other, node):
        machines.install(system, revision=released.LAST)
    machines.install(master)
