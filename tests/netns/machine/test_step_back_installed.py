"""Leaving etcd, the loss of the only master and a master's removal, by the manual's
commands.
"""

import re
from collections.abc import Iterator

import pytest

from lablib.shell import in_netns
from support.store.real.etcd_of_page import PAGE, Etcd, etcd_of_page
from support.store.real.process import Host
from support.systems.installed import MARKS, SHARE, Machines
from support.systems.installed import machines as machines
from support.systems.owner import master_token
from support.systems.pages import Page, eventually
from support.systems.system import System
from vmlib.layout import OUTSIDE, Guest

pytestmark = [*MARKS, pytest.mark.needs("etcd", "etcdctl", "skopeo")]

M1 = Guest("m1", 11)
M3 = Guest("m3", 13)
NOTES = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: notes}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: notes}
spec:
  selector: {matchLabels: {app: notes}}
  template:
    metadata: {labels: {app: notes}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: notes, persistentVolumeClaim: {claimName: notes}}]
      containers:
      - {name: main, image: busybox, command: [sleep, 1d], volumeMounts: [{name: notes, mountPath: /notes}]}
"""  # noqa: E501


@pytest.fixture
def etcd(machines: Machines) -> Iterator[Etcd]:
    host = Host(str(OUTSIDE), tuple(in_netns(machines.site.layout.netns, [])))
    with etcd_of_page(machines.outside(SHARE / "etcd"), {"e1": host}) as made:
        yield made


def boot(machines: Machines, guest: Guest, *, with_etcd_files: bool = False) -> System:
    system = machines.site.boot(guest)
    system.run("ln", "-s", str(SHARE), "/mnt/nas")
    if with_etcd_files:
        system.run("sh", "-ec", f"mkdir /etc/etcd; cd {SHARE}/etcd; cp ca.crt wherry.* /etc/etcd")
    return system


def follow(section: str, system: System, block: int = 0, **words: str) -> str:
    """Type a block of a section, which is named as `page.md#Its title`."""
    name, _, title = section.partition("#")
    page = Page(name)
    page.section = title
    return page.block(system, block, **words)


def move_to_etcd(master: System, etcd: Etcd) -> None:
    members = re.findall(r"--datastore-endpoint (\S+)", PAGE)[0]
    follow("etcd.md#", master, **{members: etcd.flags[1], "copied 244 keys": "..."})


def join_master(machines: Machines, first: System, other: System) -> None:
    section = "masters.md#From one master to three"
    token = follow(section, first).strip()
    follow(section, other, 1, pipx=machines.installer(), TOKEN=token)


def in_pod(master: System, script: str) -> str:
    return eventually(master, "exec", "deployment/notes", "--", "sh", "-c", script)


def write_notes(master: System) -> None:
    master.kubectl("apply", "--validate=false", "-f-", stdin=NOTES)
    in_pod(master, "echo mine | tee /notes/file /in-container")


def add_bob(master: System) -> None:
    master.run("sh", "-c", f"wherry user add bob --namespace blog > {SHARE}/bob")


def as_bob(master: System, *words: str) -> str:
    done = master.attempt("kubectl", f"--kubeconfig={SHARE}/bob", *words)
    return done.stdout + done.stderr


def has_today(master: System) -> bool:
    return "today" in eventually(master, "get", "configmaps", "-oname")


def test_masters_leave_etcd_and_one_is_removed(machines: Machines, etcd: Etcd):
    m1, m3 = (boot(machines, guest, with_etcd_files=True) for guest in (M1, M3))
    machines.install(m1)
    write_notes(m1)
    add_bob(m1)
    move_to_etcd(m1, etcd)
    join_master(machines, m1, m3)

    for master in (m1, m3):
        master.run("systemctl", "stop", "wherry")
    assert "lost:" not in follow("etcd.md#Leave etcd", m1)
    assert int(etcd.shell(re.findall(r"`(etcdctl del .*?)`", PAGE)[0]))
    m3.run("wherry", "join", "--again", master_token(m1), f"--server={M1.address}", "--yes")
    assert "datastore" not in m3.run("cat", "/etc/wherry/config.yaml")
    follow("masters.md#Remove a master", m3, 1)
    m3.destroy()

    assert in_pod(m1, "cat /notes/file /in-container") == "mine\nmine\n"
    assert "violates PodSecurity" in as_bob(m1, "run", "root", "--image=busybox", "--privileged")


def test_new_master_takes_over_a_healthy_etcd(machines: Machines, etcd: Etcd):
    machines.site.serve_backups()
    m1 = boot(machines, M1, with_etcd_files=True)
    pipx = machines.installer()
    machines.install(m1, "--enable=backup")
    move_to_etcd(m1, etcd)
    add_bob(m1)
    m1.run("mkdir", f"{SHARE}/location")
    m1.run("wherry", "recovery", "setup", f"{SHARE}/location", f"{SHARE}/recovery.yaml")
    m1.run("wherry", "volume", "backup", "--all", timeout_s=900)
    m1.run("wherry", "backup", "/mnt/nas/wherry.tar")
    m1.kubectl("create", "configmap", "today")
    m1.run("wherry", "user", "remove", "bob")
    m1.destroy()

    m1 = boot(machines, M1)
    m1.run("cp", f"{SHARE}/recovery.yaml", "/root")
    refused = m1.attempt(
        pipx, "restore", "/mnt/nas/wherry.tar", "--recovery-file=/root/recovery.yaml"
    )
    assert (refused.returncode, "--etcd-objects keep" in refused.stderr) == (2, True)
    follow("etcd.md#Take over a healthy etcd", m1, pipx=pipx, sudo="")
    assert has_today(m1)
    assert "logged in" in as_bob(m1, "get", "secrets")

    for title, is_newest in (("Back up and restore", False), ("Undo a restore", True)):
        follow(f"etcd.md#{title}", m1, sudo="")  # sudo would drop the reader's yes
        assert has_today(m1) == is_newest
        assert "logged in" in as_bob(m1, "get", "secrets")
    m1.destroy()

    m1 = boot(machines, M1)
    restore = f"--restore={SHARE}/recovery.yaml"
    assert "--etcd-objects keep" in m1.attempt(pipx, "install", restore, timeout_s=900).stderr
    shown = machines.install(m1, restore, "--etcd-objects=replace", "--dry-run")
    assert "lost: configmaps/default/today" in shown
    machines.install(m1, restore, "--etcd-objects=keep", "--yes")
    assert has_today(m1)
    assert "logged in" in as_bob(m1, "get", "secrets")


def test_removing_a_master_keeps_its_volumes(machines: Machines):
    m1 = boot(machines, M1)
    section = "masters.md#Remove a master"
    machines.install(m1)
    m3 = machines.join(m1, M3, "master", "node")
    m1.kubectl("cordon", "m1")
    write_notes(m1)
    m1.kubectl("uncordon", "m1")

    declined = m3.attempt("sh", "-c", "echo n | script -qec 'wherry uninstall --purge' /dev/null")
    assert re.search(r"lost: volume default/notes\s+Go on\?", declined.stdout), declined
    assert m3.run("systemctl", "is-active", "wherry") == "active\n"

    follow(section, m1, CLAIM="notes", NAMESPACE="default", OTHER="m1 --yes", NAME="m3")
    assert "default/notes" not in follow(section, m3, 1)
    follow(section, m1, 2, NAME="m3")
    assert in_pod(m1, "cat /notes/file") == "mine\n"

    last = m1.run("wherry", "uninstall", "--purge", "--dry-run")
    ca = "credential ca; the current one stops working"
    for lost in (ca, "volume default/notes", "deployments/default/notes"):
        assert f"lost: {lost}\n" in last
