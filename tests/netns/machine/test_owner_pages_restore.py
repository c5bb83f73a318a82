"""Every command of the pages on a master's backup and restore, as printed, on installed systems.

A test ends with `Page.check`, which fails for a command that it has neither typed nor excepted.
"""

from support.systems.installed import MARKS, SHARE, Machines
from support.systems.installed import machines as machines
from support.systems.owner import (
    M1,
    M2,
    has_voters,
    joining_again,
    move,
    note,
    notes,
    run_pod,
    status,
    write,
)
from support.systems.pages import Page
from support.systems.system import System
from vmlib.layout import Guest

pytestmark = MARKS

OF_MASTERS = ("backup.md#every-day", "backup.md#back-up-a-master", "backup.md#snapshots")
"""What needs no add-on; test_recovery_drill.py types the rest of the two pages."""


def daily_backup(page: Page, m1: System) -> None:
    m1.run("ln", "-s", str(SHARE / "nas"), "/mnt/nas")
    m1.run("mkdir", str(SHARE / "nas"))
    assert "has no recovery file" in m1.attempt("wherry", "install", "--daily-backup=/root").stderr
    page.section = "Back up a master"
    page.block(m1)
    m1.run("mv", "/root/recovery.yaml", "/mnt/nas/wherry.tar", str(SHARE))
    page.section = "Every day"
    page.block(m1, **{"m1-Sun.tar": m1.run("date", "+m1-%a.tar").strip()})
    assert "wherry-backup.timer is active" in status(m1)
    assert "03:30:00" in m1.run(
        "systemctl", "show", "wherry-backup.timer", "-pNextElapseUSecRealtime"
    )

    m1.run("mv", str(SHARE / "nas"), str(SHARE / "gone"))
    assert m1.attempt("systemctl", "start", "wherry-backup").returncode
    assert "No such file or directory" in page.type(m1, "wherry status", code=1)
    page.type(m1, "journalctl")
    m1.run("mv", str(SHARE / "gone"), str(SHARE / "nas"))
    page.block(m1, 2)
    assert status(m1).startswith("OK")
    m1.run("sh", "-c", "mkdir /mnt/usb; mount -t tmpfs usb /mnt/usb")
    m1.run("wherry", "install", "--daily-backup=/mnt/usb", "--plain-backup", timeout_s=900)
    assert "pki/ca.key" in m1.run("sh", "-c", "tar -tf /mnt/usb/*.tar; umount /mnt/usb")
    assert m1.attempt("systemctl", "start", "wherry-backup").returncode
    assert "/mnt/usb is not mounted" in status(m1)
    assert m1.run("ls", "/mnt/usb") == ""
    m1.run("mount", "-t", "tmpfs", "usb", "/mnt/usb")
    page.block(m1, 2)
    write(m1, "/var/lib/wherry/last-backup.json", '{"file": "old.tar", "savedAt": 1700000000}')
    assert "nothing was saved for" in page.type(m1, "wherry status", code=1)
    page.block(m1, 2)
    m1.run("systemctl", "stop", "wherry-backup.timer")
    said = page.type(m1, "wherry status", code=1)
    m1.run(*said.partition("is stopped: run 'sudo ")[2].partition("'")[0].split())
    assert "wherry-backup.timer is active" in status(m1)
    page.type(m1, "wherry install --daily-backup ''")
    assert status(m1).startswith("OK")
    assert "wherry-backup" not in m1.run("sh", "-c", "systemctl list-timers; ls -R /etc/systemd")


def test_commands_of_the_backup_page_work_as_documented(machines: Machines) -> None:
    page = Page(*OF_MASTERS)
    pipx = machines.installer()
    m1 = machines.site.boot(M1)
    drop_in = '[plugins."io.containerd.grpc.v1.cri"]\nmax_concurrent_downloads = 7\n'
    write(m1, "/etc/wherry/containerd.toml.d/mine.toml", drop_in)
    machines.install(m1)
    daily_backup(page, m1)

    note(m1, "one")
    page.section = "Snapshots"
    page.block(m1)
    page.type(m1, "wherry backup /mnt")
    note(m1, "two")

    # Without a terminal nothing happens, and the master goes on serving.
    refused = m1.attempt("wherry", "restore", "/mnt/nas/wherry.tar")
    assert (refused.returncode, "Add --yes" in refused.stderr) == (2, True)
    assert notes(m1) == {"one", "two"}

    m2 = machines.join(m1, M2, "master")
    has_voters(m1, "m1", "m2")
    restoring = Page("restore.md")
    with joining_again(restoring, m2):
        restoring.block(m1)
    has_voters(m1, "m1", "m2")
    assert notes(m2) == {"one"}
    m2.run("wherry", "uninstall", "--purge", "--yes")
    m2.destroy()
    m1.run("wherry", "restore", "/var/lib/wherry/store.replaced-1", "--yes", timeout_s=900)
    assert notes(m1) == {"one", "two"}
    m1.destroy()

    m1 = machines.site.boot(M1)
    m1.run("ln", "-s", str(SHARE / "nas"), "/mnt/nas")
    assert "--recovery-file" in m1.attempt(pipx, "restore", "/mnt/nas/wherry.tar").stderr
    m1.run("cp", f"{SHARE}/recovery.yaml", "/root")
    restoring.section = "Restore everything"
    restoring.block(m1, 1, pipx=pipx, sudo="")
    assert notes(m1) == {"one"}
    run_pod(m1, "through-the-mirror")
    assert "max_concurrent_downloads = 7" in m1.run("cat", "/etc/wherry/containerd.toml")

    # In place, with another address.
    node = machines.join(m1, Guest("node", 14))
    page.type(m1, "wherry backup /mnt")
    move(m1, "192.168.56.21")
    restoring.type(m1, "wherry restore /mnt", more="--address 192.168.56.21")
    restoring.type(node, "wherry install --apiserver", NEW="192.168.56.21")
    m1.kubectl("cordon", "m1")
    run_pod(m1, "on-the-node")
    page.check({})
