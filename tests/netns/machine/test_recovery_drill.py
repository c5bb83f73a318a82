"""The drill of docs/recovery.md, by its commands, on empty Debian systems and a real S3 server."""

import hashlib
import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest
import yaml

from lablib.images.applications import APPLICATIONS
from lablib.shell import in_netns, run
from lablib.waiting import until
from support import ROOT
from support.clients.manual import Step, steps
from support.clients.stack import path_with_compose, write
from support.clusters import helm
from support.systems.system import INSTALLER, S3, Site, System, site
from vmlib import cluster
from vmlib.layout import MASTER, REGISTRY, nodes

pytestmark = [
    pytest.mark.release,
    pytest.mark.needs("debootstrap", "docker-registry", "skopeo"),
]

NODE, SPARE = nodes(2)
ADMIN = "/var/lib/wherry/admin.kubeconfig"
ENABLE, EXPORT, SETUP, BACKUP, RESTORE, CHECK, *STOCK = steps(
    (ROOT / "docs/recovery.md").read_text()
)
PSQL = ("psql", "-h", "postgres", "-U", "postgres", "-qAt", "-c")
WRITER = """
apiVersion: apps/v1
kind: Deployment
metadata: {name: writer}
spec:
  selector: {matchLabels: {app: writer}}
  template:
    metadata: {labels: {app: writer}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: writer
          image: postgres:15
          env: [{name: PGPASSWORD, value: change-me}, {name: PGCONNECT_TIMEOUT, value: "2"}]
          command: [bash, -c]
          args:
            - while sleep 0.2; do psql -h postgres -U postgres -qAt 2>/dev/null
              -c 'create table if not exists rows (id uuid)'
              -c 'insert into rows values (gen_random_uuid()) returning id'; done
"""
PHOTOS = """
services:
  web:
    image: busybox
    command: httpd -f -p 8000 -h /uploads
    init: true
    volumes: [uploads:/uploads]
volumes: {uploads: {}}
"""
LISTING = "cd /uploads; find . | sort | while read -r f; do stat -c '%N %u:%g %a %h' \"$f\"; done"
PASSING = re.compile(
    r"(componentstatuses|events|leases|pods|endpoints|endpointslices|backuptasks|nodes)(\.|$)"
)
"""Kinds whose objects tell what runs at the moment."""
MOVES = re.compile(r"(PersistentVolume|SubnetLease) /|ConfigMap kube-system/wherry-")
"""Objects that name a machine, or the time of the last backup."""


@pytest.fixture
def here() -> Iterator[Site]:
    with site() as made:
        made.serve_backups()
        cluster.add_image(made.layout, APPLICATIONS["postgres"])
        yield made


class Owner:
    """The owner's laptop, which reaches the cluster by the kubeconfig of its last master."""

    def __init__(self, here: Site) -> None:
        self._layout = here.layout

    def use(self, master: System) -> None:
        self._layout.kubeconfig.touch(0o600)
        self._layout.kubeconfig.write_text(master.run("cat", ADMIN))

    def run(self, *command: str | Path, stdin: str | None = None) -> str:
        env = {"PATH": path_with_compose(), "KUBECONFIG": str(self._layout.kubeconfig)}
        line = in_netns(self._layout.netns, list(map(str, command)))
        return run(line, stdin=stdin, env=env | {"HOME": str(self._layout.data)}, timeout_s=600)

    def kubectl(self, *arguments: str | Path, stdin: str | None = None) -> str:
        return self.run(helm.program("kubectl"), *arguments, stdin=stdin)

    def wait(self, *arguments: str) -> str:
        """Repeat kubectl until it prints something."""
        what = f"kubectl {' '.join(arguments)}"
        return until(lambda: self.kubectl(*arguments), what, timeout_s=300, interval_s=2)

    def in_photos(self, script: str) -> str:
        return self.wait("exec", "-n", "photos", "deployment/web", "--", "sh", "-c", script)

    def files(self) -> str:
        return self.in_photos(f"{LISTING}; find . -type f | sort | xargs -n1 sha256sum")

    def committed(self) -> set[str]:
        return set(self.wait("logs", "deployment/writer").split())

    def objects(self) -> dict[str, Any]:
        names = self.kubectl("api-resources", "--verbs=list", "-oname").split()
        lasting = ",".join(name for name in names if not PASSING.match(name))
        return {
            f"{each['kind']} {meta.get('namespace', '')}/{meta['name']}": {
                **{key: value for key, value in each.items() if key not in ("metadata", "status")},
                **{key: meta.get(key) for key in ("uid", "labels")},
            }
            for each in json.loads(self.kubectl("get", "-A", "-ojson", lasting))["items"]
            for meta in [each["metadata"]]
        }


def typed(system: System, step: Step) -> str:
    """Run a command of the page as root, and compare what it prints."""
    command = re.sub(r"^(sudo (-E )?)?wherry", INSTALLER, step.command)
    command = command.replace("https://s3.example.com", S3)
    script = f"exec 2>&1; cd /root; {EXPORT.command if '-E' in step.command else ':'}; {command}"
    done = system.attempt("bash", "-c", script, timeout_s=900)
    print(f"{system.guest.name}$ {step.command}\n{done.stdout}")
    assert done.returncode == 0

    def plain(text: str) -> str:
        text = text.replace(S3, "https://s3.example.com")
        return re.sub(r"\d{4}-\S+Z|\b[0-9a-f]{8}\b|\d+ keys", "VARIES", text)

    assert Step(command, tuple(map(plain, step.lines))).fits(plain(done.stdout))
    return done.stdout


def joined(here: Site, master: System) -> System:
    node, token = here.boot(NODE), master.run("cat", "/var/lib/wherry/join.token").strip()
    node.install("--join", str(master.guest.address), "--token", token)
    return node


def two_machines(here: Site, owner: Owner, flags: str = "") -> tuple[System, System]:
    master = here.boot(MASTER)
    typed(master, Step(f"{ENABLE.command} --registry-mirror {REGISTRY} {flags}", ENABLE.lines))
    node = joined(here, master)
    owner.use(master)
    cluster.wait_for_nodes(here.layout, [MASTER.name, NODE.name], timeout_s=300)
    return master, node


def deploy_photos(owner: Owner, tmp_path: Path, *, not_on: str) -> None:
    owner.kubectl("cordon", not_on)
    write(tmp_path, {"compose.yaml": PHOTOS})
    owner.run("wherry", "stack", "deploy", "-c", tmp_path / "compose.yaml", "photos")
    owner.kubectl("uncordon", not_on)


def recovery_file_for(spare: System, text: str) -> None:
    spare.run("sh", "-c", "cat > /root/recovery.yaml", stdin=text)


def test_one_command_brings_back_every_object_file_and_row(here: Site, tmp_path: Path) -> None:
    owner = Owner(here)
    master, node = two_machines(here, owner)

    # A database under writes on the node; a stack with uploads on the master; a Helm release.
    owner.kubectl("cordon", MASTER.name)
    owner.kubectl("apply", "-f", ROOT / "examples/postgres.yaml", "-f", "-", stdin=WRITER)
    owner.committed()
    owner.kubectl("uncordon", MASTER.name)
    owner.kubectl("annotate", "pvc", "data-postgres-0", "backup.wherry.io/stop=true")
    deploy_photos(owner, tmp_path, not_on=NODE.name)
    photo = Random(1).randbytes(3_000_000)
    (tmp_path / "photo.jpg").write_bytes(photo)
    pod = owner.kubectl("get", "pods", "-n", "photos", "-ojsonpath={.items[0].metadata.name}")
    owner.kubectl("cp", tmp_path / "photo.jpg", f"photos/{pod}:/uploads/photo.jpg")
    owner.in_photos(
        "cd /uploads; mkdir -m 750 2026 empty; ln -s ../photo.jpg 2026/link; ln photo.jpg same; "
        "for n in $(seq 50); do head -c ${n}001 /dev/urandom > 2026/Käse-$n; done; "
        "chown -R 33:44 2026; chmod 600 2026/Käse-7; echo done"
    )
    chart = {"templates/settings.yaml": helm.SETTINGS, "templates/workload.yaml": helm.WORKLOAD}
    (tmp_path / "app.tgz").write_bytes(helm.archive(chart))
    owner.run("helm", "install", "site", tmp_path / "app.tgz", "--set=image=nginx", "--wait")

    typed(master, SETUP)
    files, objects, rows = owner.files(), owner.objects(), owner.committed()
    assert hashlib.sha256(photo).hexdigest() in files
    typed(master, BACKUP)
    notes = owner.kubectl("get", "pvc", "data-postgres-0", "-ojsonpath={.metadata.annotations}")
    assert json.loads(notes)["backup.wherry.io/copy"] == "stopped"
    since = owner.committed()
    until(lambda: owner.committed() - since, "writes after the backup", timeout_s=300, interval_s=2)

    # The node has run the pod that saves, and cannot read what opens the masters' archive.
    pki = "/var/lib/wherry/pki"
    as_node = [
        f"--cacert={pki}/ca.crt",
        f"--cert={pki}/agent-node.crt",
        f"--key={pki}/agent-node.key",
    ]
    secrets = f"https://{MASTER.address}:6443/api/v1/namespaces/kube-system/secrets"
    curl = [word for flag in as_node for word in flag.split("=")]
    answer = json.loads(node.run("curl", "-s", *curl, f"{secrets}/wherry-backup-masters"))
    assert (answer["code"], "system:node:node" in answer["message"]) == (403, True)

    recovery = master.run("cat", "/root/recovery.yaml")
    checked = typed(master, Step(CHECK.command, ("...",)))
    assert sorted(line[20:] for line in checked.splitlines()) == sorted(
        line[20:] for line in CHECK.lines
    )
    stock = "\n".join(step.command for step in STOCK).replace("https://s3.example.com", S3)
    stock = stock.replace("MASTERS-PASSWORD", yaml.safe_load(recovery)["mastersPassword"])
    assert "data/pki/ca.key" in master.run("sh", "-ec", f"{stock}\ntar -tf wherry.tar")

    master.destroy()
    node.destroy()
    spare = here.boot(SPARE)
    recovery_file_for(spare, recovery)
    typed(spare, RESTORE)

    owner.use(spare)
    assert owner.files() == files
    query = ("exec", "deployment/writer", "--", *PSQL, "select id from rows")
    assert rows <= set(owner.wait(*query).split())
    now = owner.objects()
    assert {MASTER.name, NODE.name} <= set(owner.kubectl("get", "nodes").split())
    assert json.loads(owner.run("helm", "status", "site", "-ojson"))["info"]["status"] == "deployed"
    owner.kubectl("rollout", "status", "deployment/site", "--timeout=5m")

    # The new machine goes on with the backups.
    typed(spare, BACKUP)
    assert [name for name in objects if objects[name]["uid"] != now.get(name, {}).get("uid")] == []
    assert [name for name in objects if objects[name] != now[name] and not MOVES.match(name)] == []
    assert "Traceback" not in spare.run("sh", "-c", "cat /var/lib/wherry/logs/*.log")


def refused(system: System, *flags: str) -> str:
    done = system.attempt(INSTALLER, "install", "--restore=/root/recovery.yaml", *flags)
    assert done.returncode == 2, done.stdout + done.stderr
    return done.stderr


def test_a_node_that_lives_keeps_its_newer_files(here: Site, tmp_path: Path) -> None:
    """Only the master is lost. The location is a share, and the first restore is killed."""
    owner = Owner(here)
    master, _ = two_machines(here, owner)
    deploy_photos(owner, tmp_path, not_on=MASTER.name)
    master.run("mkdir", "/srv/share/old")
    master.run("wherry", "recovery", "setup", "/srv/share/old", "/root/recovery.yaml")
    owner.in_photos("echo saved | tee /uploads/file")
    typed(master, BACKUP)
    owner.in_photos("echo newer | tee /uploads/file")
    recovery = master.run("cat", "/root/recovery.yaml")

    assert "needs an empty machine" in refused(master)
    spare = here.boot(SPARE)
    recovery_file_for(spare, recovery)
    assert "nothing was changed" in spare.install("--restore=/root/recovery.yaml", "--dry-run")
    assert spare.attempt("ls", "/etc/wherry", "/var/lib/wherry").stdout == ""
    assert "this would make a second cluster" in refused(spare)
    recovery_file_for(spare, recovery.replace("mastersPassword: ", "mastersPassword: x"))
    assert "wrong password" in refused(spare)
    assert set(spare.run("ls", "/var/lib/wherry").split()) <= {"lock"}

    master.destroy()
    master = here.boot(MASTER)
    master.run("mv", "/srv/share/old", "/srv/share/new")
    recovery_file_for(master, "\ufeff" + recovery.replace("/old", "/new").replace("\n", "\r\n"))
    restore = master.command(INSTALLER, "install", "--restore=/root/recovery.yaml")
    with subprocess.Popen(restore, stdout=subprocess.PIPE, text=True) as first:
        assert "wait until the processes are ready, and then try a pod and DNS\n" in first.stdout
        master.switch_off()
    master.switch_on()
    said = master.install("--restore=/root/recovery.yaml", mirror=False)
    assert "fetch the masters' archive" not in said
    assert "node node answers, and keeps its pods and claims" in said
    assert owner.in_photos("cat /uploads/file") == "newer\n"
    typed(master, BACKUP)
    assert "needs an empty machine" in refused(master)
