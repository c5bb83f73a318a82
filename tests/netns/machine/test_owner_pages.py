"""Every command of the pages for owners, as printed, on installed Debian systems with systemd.

Each test ends with `Page.check`, which fails for a command that it has neither typed nor excepted.
"""

import json
import re
from collections.abc import Callable

import pytest

from lablib.shell import in_netns, run
from lablib.waiting import until
from support import ROOT
from support.clients.manual import steps
from support.systems.installed import MARKS, NODE, NODE_2, SHARE, Machines
from support.systems.installed import machines as machines
from support.systems.pages import Page, eventually
from support.systems.system import System
from vmlib.layout import MASTER, REGISTRY, Guest

pytestmark = [*MARKS, pytest.mark.needs("skopeo")]

M1, M2, M3 = (Guest(f"m{number}", 10 + number) for number in (1, 2, 3))
SOCKET = "--socket=/var/lib/wherry/store.sock"
SERVICE = {"wherry up*": "the service runs it; tests/netns/machine/test_masters*.py type it"}
OF_MASTERS = (
    *("backup.md#every-day", "backup.md#back-up-a-master", "backup.md#restore-a-backup"),
    *("emergencies.md#save-a-snapshot-now", "emergencies.md#restore-one-master"),
    *("emergencies.md#restore-three-masters", "emergencies.md#bring-the-other-masters-back"),
)
"""What needs no add-on; test_recovery_drill.py types the rest of backup.md."""
PIPX = {"pipx run ...": "the test of machines.md runs it; here an unpacked wheel stands for it"}


def wait(condition: Callable[[], object], what: str) -> None:
    until(condition, what, timeout_s=300, interval_s=2)


def write(system: System, path: str, text: str) -> None:
    system.run("sh", "-c", 'umask 077; mkdir -p "${0%/*}"; cat > "$0"', path, stdin=text)


def members(master: System) -> dict[str, str]:
    """Return the id of each voter, by its name."""
    rows = (
        line.split(", ")
        for line in master.run("wherry", "store", "member", "list", SOCKET).splitlines()
    )
    return {name: number for number, _, name, _, learner in rows if learner == "false"}


def has_voters(master: System, *names: str) -> None:
    wait(lambda: sorted(members(master)) == list(names), f"the voters {names}")


def master_token(master: System) -> str:
    return master.run("wherry", "token", "create", "--role=master").strip()


def note(master: System, name: str) -> None:
    """Write to the store, which takes a majority."""
    manifest = json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}})
    wait(lambda: master.kubectl("apply", "--validate=false", "-f-", stdin=manifest), "a write")


def notes(master: System) -> set[str]:
    listed = eventually(master, "get", "configmaps", "-ojsonpath={.items[*].metadata.name}")
    return set(listed.split()) - {"kube-root-ca.crt"}


def run_pod(master: System, name: str, image: str = "busybox") -> None:
    eventually(master, "run", name, f"--image={image}", "--restart=Never", "--", "echo", "it runs")
    assert eventually(master, "logs", name) == "it runs\n"


def move(system: System, address: str) -> None:
    old = f"{system.guest.address}/24"
    script = f"ip addr del {old} dev eth0; ip addr add {address}/24 dev eth0; ip route add default via 192.168.56.1"
    system.run("sh", "-ec", script)


def status(system: System) -> str:
    return system.attempt("wherry", "status").stdout


def repository(machines: Machines) -> str:
    """Commit the checkout's files to a repository that the systems reach; return its URL."""
    place = SHARE / "wherry.git"
    run(["git", "init", "--quiet", "--bare", str(machines.outside(place))])
    git = ["git", f"--git-dir={machines.outside(place)}", f"--work-tree={ROOT}", "-C", str(ROOT)]
    run([*git, "add", "--all"])
    run([*git, "-c", "user.name=Ann", "-c", "user.email=ann@example.org", "commit", "-qmWherry"])
    return f"file://localhost{place}"  # pipx needs a host


def test_commands_of_the_machines_page_work_as_documented(machines: Machines) -> None:
    page, pipx = Page("machines.md", "installation.md"), machines.installer()
    page.words = {"192.168.1.10": str(MASTER.address), "REPOSITORY": repository(machines)}
    master, node, second = map(machines.site.boot, (MASTER, NODE, NODE_2))

    page.section = "Install"
    master.run("apt-get", "update")
    page.type(master, "sudo apt install", more="--yes >/dev/null 2>&1")
    page.type(master, "sudo pipx run", more="2>/dev/null")

    page.section = "Change settings, upgrade"
    page.type(master, "sudo wherry install --registry-mirror", **{"HOST:PORT": REGISTRY})
    page.type(master, "sudo wherry install --enable ingress")
    eventually(master, "get", "daemonsets", "-A", "-oname")
    page.type(master, "sudo wherry install --kubelet-arg")
    capacity = ("get", "node", MASTER.name, "-ojsonpath={.status.capacity.pods}")
    wait(lambda: master.kubectl(*capacity) == "50", "the agent's new flag")
    page.type(master, "sudo wherry install --daily-backup", DIR="/root")
    run_pod(master, "first")

    page.section = "Join nodes and masters"
    token = master.run("cat", "/var/lib/wherry/join.token").strip()
    page.type(node, "wherry install --join 192.168.1.10 --token T", pipx=pipx, TOKEN=token)
    write(second, "/root/token", page.type(master, "sudo wherry token create"))
    page.type(second, "wherry install --join 192.168.1.10 --token-", pipx=pipx, FILE="token")
    has_voters(master, MASTER.name, NODE_2.name)

    page.section = "Remove a node"
    page.type(master, "kubectl drain", NODE=NODE_2.name)
    page.type(master, "kubectl uncordon", NODE=NODE_2.name)
    second.run("wherry", "uninstall", "--purge")
    page.type(master, "kubectl delete node", NODE=NODE_2.name)
    second.destroy()

    page.section = ""
    page.type(master, "sudo wherry install --disable ingress")
    page.type(master, "sudo wherry install --enable ''")
    assert "ingress" not in master.run("cat", "/etc/wherry/config.yaml")
    assert "pause" in page.type(master, "ctr -a", more="images list")
    assert "the cluster is ready" in page.type(master, "journalctl -u wherry")
    assert "wherry.service" in page.type(master, "systemd-cgls")
    page.type(master, "systemctl restart nftables")
    wait(lambda: "KUBE" in master.run("nft", "list", "ruleset"), "the proxy's rules")
    page.type(master, "kubectl logs", more="first")
    page.type(node, "wherry join", more=f"{token} --server https://{MASTER.address}:6443")
    page.type(master, "wherry init --renew")
    page.type(master, "systemctl stop wherry")
    assert "systemctl start wherry" in page.type(master, "wherry status", code=2)

    page.type(master, "systemctl reboot")
    wait(lambda: not master.pids(), "the shutdown")
    master.switch_off()
    master.switch_on()
    wait(lambda: status(master).startswith("OK"), "the start after the boot")
    page.type(master, "sudo systemctl start")

    page.section = "A new host name or address"
    move(master, "192.168.56.21")
    page.type(master, "sudo wherry install --address NEW", NEW="192.168.56.21")
    assert "192.168.56.21" in page.type(master, "sudo wherry install --address auto")
    page.type(node, "sudo wherry install --apiserver", NEW="192.168.56.21")
    move(node, "192.168.56.22")
    words = {"MASTER": "192.168.56.21", "TOKEN": token, "NEW": "192.168.56.22"}
    page.type(node, "sudo wherry install --join MASTER", **words)
    wait(lambda: "192.168.56.22" in master.kubectl("get", "nodes", "-owide"), "the moved node")
    node.destroy()

    page.section = "Uninstall"
    page.block(master)
    assert "wherry" not in master.run("sh", "-c", "systemctl list-timers; ls -R /etc/systemd")
    page.check(
        {
            **SERVICE,
            "systemctl edit *": "it opens an editor",
            "wherry volume move": "names what a port is for",
            "vagrant up": "netns/lab/test_vagrant_cluster.py runs it",
        }
    )


def test_commands_of_the_masters_page_work_as_documented(machines: Machines) -> None:
    page, pipx = (
        Page("masters.md", "emergencies.md#a-master-runs-another-cluster"),
        machines.installer(),
    )
    m1, m2, m3 = map(machines.site.boot, (M1, M2, M3))
    machines.install(m1)
    page.type(m1, "export KUBECONFIG")

    page.section = "From one master to three"
    page.words["TOKEN"] = page.block(m1, 0).strip()
    page.block(m2, 1, pipx=pipx)
    has_voters(m1, "m1", "m2")

    # The second of two cannot leave while the first is down, and leaves it working otherwise.
    m1.run("systemctl", "stop", "wherry")
    refused = m2.attempt("wherry", "uninstall", "--purge")
    assert (refused.returncode, "no quorum" in refused.stderr) == (2, True)
    assert m2.run("systemctl", "is-active", "wherry") == "active\n"
    page.type(m1, "systemctl start wherry")
    note(m1, "two")
    assert "remove master m2" in m2.run("wherry", "uninstall", "--dry-run")
    has_voters(m1, "m1", "m2")
    assert "store.before-rejoin-1" in m2.run("wherry", "uninstall")
    note(m1, "alone")
    m2.run(pipx, "install", timeout_s=900)
    has_voters(m1, "m1", "m2")
    assert notes(m2) == {"two", "alone"}

    page.block(m3, 1, pipx=pipx)
    has_voters(m1, "m1", "m2", "m3")
    assert "192.168.56.13:2380" in page.block(m1, 2)

    page.section = "A master runs another cluster"
    m1.run("wherry", "backup", "/root/m1.tar")
    m1.run("systemctl", "stop", "wherry")
    m1.run("wherry", "restore", "--force", "/root/m1.tar")
    m1.run("wherry", "install", timeout_s=900)
    wait(lambda: "runs another cluster: its cluster id" in status(m2), "the report")
    assert m2.attempt("wherry", "status").returncode == 2
    note(m2, "kept")
    page.block(m1, 0, TOKEN=master_token(m2))
    wait(lambda: status(m2).startswith("OK"), "three masters of one cluster")
    assert "kept" in notes(m1)

    m1.run("wherry", "uninstall", "--purge", "--keep-member")
    machines.install(m1)
    wait(lambda: "from another CA" in status(m2), "the report")
    m2.kubectl("wait", "--for=condition=Ready=Unknown", "--timeout=280s", "node/m1")
    page.block(m1, 1, pipx=pipx, TOKEN=master_token(m2))
    wait(lambda: status(m2).startswith("OK"), "three masters of one cluster")
    assert "kept" in notes(m1)

    page.section = "Change the address of a master"
    move(m3, "192.168.56.21")
    page.block(m1, 0, ID=members(m1)["m3"])
    page.block(m3, 1)
    wait(lambda: status(m1).startswith("OK"), "the moved master")

    page.section = "Remove a master"
    page.type(m1, "kubectl drain", NAME="m3")
    page.block(m3, 1)
    page.block(m1, 3, NAME="m3")
    has_voters(m1, "m1", "m2")
    page.block(m1, 2, ID=members(m1)["m2"])
    m2.destroy()
    note(m1, "last")

    page.section = "Tokens and keys"
    token = master_token(m1)
    page.type(m1, "kubectl -n", **{"bootstrap-token-ID": f"bootstrap-token-{token[:6]}"})
    refused = m3.attempt(
        pipx, "install", f"--join={M1.address}", f"--token={token}", "--role=master"
    )
    assert "does not accept the token" in refused.stderr
    page.check(
        {
            **SERVICE,
            **PIPX,
            "wherry volume *": "test_step_back_installed.py types it",
            "wherry join *": "not for installed machines; test_masters*.py type it",
        }
    )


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
    page, pipx = Page(*OF_MASTERS), machines.installer()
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

    m2, m3 = (machines.join(m1, guest, "master", "node") for guest in (M2, M3))
    has_voters(m1, "m1", "m2", "m3")
    save_snapshot("three")
    page.section = "Restore three masters"
    m1.run("cp", "/root/now.snap", str(SHARE))
    for master in (m1, m2, m3):
        page.type(master, "systemctl stop")
    for master in (m1, m2, m3):
        master.run("sh", "-c", f"cp {SHARE}/now.snap /root; rm -rf /var/lib/wherry/store.old")
        page.block(master, **{"--name m1": f"--name {master.guest.name}"})
    for master in (m1, m2, m3):
        page.type(master, "systemctl start wherry")
    assert notes(m3) == notes(m1) == {"one", "three"}

    page.section = "Back up a master"
    page.block(m1)
    m2.run("sh", "-c", "systemctl stop wherry; rm -r /var/lib/wherry/store.old")
    m1.destroy()
    m3.destroy()

    page.section = "Restore a backup"
    m1 = machines.site.boot(M1)
    m1.run("ln", "-s", str(SHARE / "nas"), "/mnt/nas")
    page.block(m1, pipx=pipx)
    assert notes(m1) == {"one", "three"}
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
    page, m1 = Page("emergencies.md#the-majority-is-lost"), machines.site.boot(M1)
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


def example(page: Page) -> str:
    return re.search(r"```yaml\n(.*?)```", page.text, re.DOTALL)[1]


def test_commands_of_the_registries_page_work_as_documented(machines: Machines) -> None:
    page, master = Page("registries.md"), machines.site.boot(MASTER)
    master.install(mirror=False, installer=machines.installer())

    page.section = "Without a registry"
    for file, source, name in (
        ("pause.tar", "pause:3.9", "registry.k8s.io/pause:3.9"),
        ("shop.tar", "library/busybox", "shop:1"),
    ):
        places = (
            f"docker://{REGISTRY}/{source}",
            f"docker-archive:{machines.outside(SHARE / file)}:{name}",
        )
        copy = ["skopeo", "copy", "--insecure-policy", "--src-tls-verify=false", *places]
        run(in_netns(machines.site.layout.netns, copy))
        master.run("cp", str(SHARE / file), "/root")
        page.type(master, f"wherry image load {file}")
    run_pod(master, "shop", "shop:1")

    page.section = "Mirrors, private CAs, plain HTTP"
    write(master, "/root/registries.yaml", example(page))
    master.run("cp", "/var/lib/wherry/pki/ca.crt", "/root")
    page.block(master)
    hosts = "/etc/wherry/certs.d/docker.io/hosts.toml"
    wait(lambda: "cache.example.org" in master.run("cat", hosts), "the mirror")
    assert "InvalidRegistryConfig" not in page.type(master, "kubectl describe node")
    page.type(master, "wherry install")
    page.check(
        {
            "docker *": "no Docker here: skopeo writes the same archives; `login` only names a file",
            "wherry image load shop:1": "netns/local types it",
        }
    )


def test_commands_of_the_encryption_page_work_as_documented(machines: Machines) -> None:
    page, master = Page("encryption.md"), machines.found("--snapshot-interval=0")
    master.kubectl("create", "secret", "generic", "old", "--from-literal=password=in-clear-4711")
    search = ("grep", "-rlaE", "in-clear-4711|aW4tY2xlYXItNDcxMQ", "/var/lib/wherry/store")
    assert master.run(*search)

    page.section = "Turn it on"
    secret = page.type(master, "head -c").strip()
    write(master, "/etc/wherry/encryption.yaml", example(page).replace("THE-SECRET", secret))
    assert "Done" in page.block(master, 0)
    assert "Done" in page.block(master, 1)
    assert master.attempt(*search).returncode == 1
    assert "/etc/wherry/encryption.yaml" in page.type(master, "wherry backup", more="keys.tar")
    page.type(master, "wherry status")
    assert "secret/old replaced" in page.type(master, "kubectl get secrets")

    page.section = "When a key is missing"
    other = (
        example(page)
        .replace("key1", "key2")
        .replace("THE-SECRET", page.type(master, "head -c").strip())
    )
    write(master, "/etc/wherry/encryption.yaml", other)
    page.type(master, "wherry install --kube-apiserver-arg unsafe")
    page.type(master, "apt install", more="--yes")
    log = master.run("cat", "/var/lib/wherry/logs/apiserver.log")
    lost = set(re.findall(r"/registry/secrets/([\w.-]+)/([\w.-]*\w)", log))
    assert ("default", "old") in lost
    for namespace, name in lost:
        assert page.type(master, "cd ", NAMESPACE=namespace, NAME=name) == "1\n"
    master.run("sed", "-i", "/unsafe-skip/d", "/etc/wherry/config.yaml")
    page.type(master, "wherry install")
    master.kubectl("create", "secret", "generic", "old")
    page.check({"etcdctl *": "`compact` and `defrag` are for a real etcd"})


def test_commands_of_the_upgrades_page_work_as_documented(machines: Machines) -> None:
    page, master = (
        Page("upgrades.md", "../CHANGELOG.md#from-an-early-build-of-010"),
        machines.found(),
    )
    for begin in ("version", "get clusterrole ", "get clusterrolebindings", "get storageclass"):
        page.type(master, f"kubectl {begin}")
    master.kubectl("create", "clusterrolebinding", "wherry:upgrade", "--clusterrole=cluster-admin")
    page.type(master, "kubectl delete clusterrolebinding")
    assert "Before you upgrade" in page.type(master, "wherry docs changelog")
    transcripts = (step.command for step in steps(page.text))
    of_packages = ("apt upgrade", "wherry status", "sudo wherry install")
    names = ("install", "uninstall", "backup", "rotate ca", "why", "image")
    page.check(
        {
            **SERVICE,
            **dict.fromkeys(transcripts, "test_upgrade_installed.py runs all transcripts"),
            **dict.fromkeys(of_packages, "test_host_changes.py replaces the packages' programs"),
            "pipx run": "only names the first transcript's command",
            **{f"wherry {name}": "only names the command" for name in names},
            "kubectl logs": "only names the command",
            "scripts/*": "for a developer's machine",
            "sudo ./scripts/chaos/upgrade": "for a lab; tests/cluster runs it",
        }
    )
