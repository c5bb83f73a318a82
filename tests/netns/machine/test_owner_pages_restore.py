"""Every command of the pages on a master's backup and restore, as printed, on installed systems.

A test ends with `Page.check`, which fails for a command that it has neither typed nor excepted.
"""

from support.systems.installed import MARKS, SHARE, Machines
from support.systems.installed import machines as machines
from support.systems.owner import (
    M1,
    M2,
    M3,
    PIPX,
    has_voters,
    move,
    note,
    notes,
    run_pod,
    status,
    wait,
    write,
)
from support.systems.pages import Page
from support.systems.system import System
from vmlib.layout import Guest

pytestmark = MARKS

OF_MASTERS = (
    *("backup.md#every-day", "backup.md#back-up-a-master", "backup.md#restore-a-backup"),
    *("emergencies.md#save-a-snapshot-now", "emergencies.md#restore-one-master"),
    *("emergencies.md#restore-three-masters", "emergencies.md#bring-the-other-masters-back"),
)
"""What needs no add-on; test_recovery_drill.py types the rest of backup.md."""


def daily_backup(page: Page, m1: System) -> None:
    m1.run("ln", "-s", str(SHARE / "nas"), "/mnt/nas")
    m1.run("mkdir", str(SHARE / "nas"))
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

    def save_snapshot(before: str) -> None:
        note(m1, before)
        page.section = "Save a snapshot now"
        page.block(m1)
        note(m1, "lost")

    page.words["SNAPSHOT"] = "/root/now.snap"
    save_snapshot("one")
    page.section = "Restore one master"
    page.block(m1)
    assert notes(m1) == {"one"}

    # A second restore is given up, while `store.old` is left from the first.
    note(m1, "two")
    for command in ("systemctl stop", "mv -T --backup", "mv -T /var", "systemctl start"):
        page.type(m1, command)
    assert notes(m1) == {"one", "two"}

    m2, m3 = (machines.join(m1, guest, "master", "node") for guest in (M2, M3))
    has_voters(m1, "m1", "m2", "m3")
    save_snapshot("three")
    page.section = "Restore three masters"
    m1.run("cp", "/root/now.snap", str(SHARE))
    for master in (m1, m2, m3):
        page.type(master, "systemctl stop")
    for master in (m1, m2, m3):
        master.run("cp", f"{SHARE}/now.snap", "/root")
        page.block(master, **{"--name m1": f"--name {master.guest.name}"})
    for master in (m1, m2, m3):
        page.type(master, "systemctl start wherry")
    assert notes(m3) == notes(m1) == {"one", "two", "three"}

    page.section = "Back up a master"
    page.block(m1)
    m2.run("systemctl", "stop", "wherry")
    m1.destroy()
    m3.destroy()

    page.section = "Restore a backup"
    m1 = machines.site.boot(M1)
    m1.run("ln", "-s", str(SHARE / "nas"), "/mnt/nas")
    page.block(m1, pipx=pipx)
    assert notes(m1) == {"one", "two", "three"}
    m1.kubectl("delete", "node", "m2", "m3")
    run_pod(m1, "through-the-mirror")
    assert "max_concurrent_downloads = 7" in m1.run("cat", "/etc/wherry/containerd.toml")

    page.section = "Bring the other masters back"
    page.block(m2, TOKEN=page.type(m1, "wherry token create").strip())
    has_voters(m1, "m1", "m2")
    m2.run("wherry", "uninstall", "--purge")
    m2.destroy()

    # In place, with another address.
    node = machines.join(m1, Guest("node", 14))
    page.type(m1, "wherry backup /mnt")
    page.section = "Restore a backup"
    page.type(m1, "systemctl stop")
    move(m1, "192.168.56.21")
    page.type(m1, "wherry restore /mnt", more="--address 192.168.56.21")
    page.type(m1, "wherry install")
    page.type(node, "wherry install --apiserver", NEW="192.168.56.21")
    m1.kubectl("cordon", "m1")
    m1.kubectl("delete", "node", "m2", "--ignore-not-found")  # gone, but perhaps still Ready
    run_pod(m1, "on-the-node")
    page.check(PIPX)


def test_documented_recovery_from_lost_quorum_works(machines: Machines) -> None:
    page = Page("emergencies.md#the-majority-is-lost")
    m1 = machines.site.boot(M1)
    machines.install(m1)
    m2, m3 = (machines.join(m1, guest, "master") for guest in (M2, M3))
    has_voters(m1, "m1", "m2", "m3")
    note(m3, "before")
    m1.destroy()
    m2.destroy()
    wait(lambda: "no quorum" in status(m3), "the report")
    page.section = "The majority is lost"
    m3.run("systemctl", "stop", "wherry")
    assert "m3" in page.type(m3, "wherry store recover --inspect")
    page.block(m3, recover="recover --yes")
    note(m3, "after")
    assert notes(m3) == {"before", "after"}
    page.check({})

    machines.join(m3, M2, "master")  # a new machine in the place of a lost one
    has_voters(m3, "m2", "m3")
