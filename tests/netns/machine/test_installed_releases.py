"""Installations of earlier releases keep their settings, and their backup locations open."""

import json
import re
from pathlib import Path

import pytest

from support import released
from support.clients.stack import write
from support.systems.drill import ADMIN, BACKUP, PHOTOS, SPARE, Owner, recovery_file_for, typed
from support.systems.installed import MARKS, NODE, Machines
from support.systems.installed import machines as machines
from support.systems.system import System
from support.waiting import until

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
    before, version, found = effective(system), system.run("wherry", "version"), files(system)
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


@pytest.mark.needs("skopeo")
@pytest.mark.parametrize("revision", released.ALL[released.ALL.index(released.FOURTH) :])
def test_backup_location_of_an_old_release_still_works_and_restores(
    machines: Machines, revision: str, tmp_path: Path
) -> None:
    machines.site.serve_backups()
    owner, master = Owner(machines.site), machines.found("--enable=backup", revision=revision)
    owner.use(master)
    write(tmp_path, {"compose.yaml": PHOTOS})
    owner.run("wherry", "stack", "deploy", "-c", tmp_path / "compose.yaml", "photos")
    owner.in_photos("echo saved | tee /uploads/file")
    master.run("mkdir", "/srv/share/used")
    master.run("wherry", "recovery", "setup", "/srv/share/used", "/root/recovery.yaml")
    master.run("wherry", "volume", "backup", "--all", f"--kubeconfig={ADMIN}", timeout_s=900)
    recovery, files = master.run("cat", "/root/recovery.yaml"), owner.files()
    # A prune or check follows the first backup, and a copy of its lock would last for 30 minutes.
    copy = "cd /srv/share; rm -rf untouched; cp -a used untouched && ! ls untouched/*/locks/*"
    until(lambda: not master.attempt("sh", "-c", copy).returncode, "a copy without a lock")

    def backups(system: System) -> set[str]:
        listed = system.run("wherry", "volume", "backups", "uploads", "-nphotos", timeout_s=900)
        return set(re.findall(r"\b[0-9a-f]{8}\b", listed))

    # The upgraded cluster adds to the location.
    machines.install(master)
    old = backups(master)
    owner.in_photos("echo newer | tee /uploads/file")
    typed(master, BACKUP)
    assert old
    assert old < backups(master)

    # An empty machine restores what only that release has written.
    master.destroy()
    spare = machines.site.boot(SPARE)
    recovery_file_for(spare, recovery.replace("/used", "/untouched"))
    spare.install("--restore=/root/recovery.yaml")
    owner.use(spare)
    assert owner.files() == files
    assert "is intact" in spare.run("wherry", "volume", "verify", "uploads", "-nphotos")
    typed(spare, BACKUP)
