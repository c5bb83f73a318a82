"""What docs/volume-backups.md promises, case by case, on real containers and restic."""

import json
import re
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from support.clusters.backups import FILL, SUMS, Backups
from support.clusters.lab import call, running_lab
from support.waiting import until

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Backups]:
    flags = ("--masters", "1", "--nodes", "2", "--no-demo", "--enable", "backup")
    directory = tmp_path_factory.mktemp("backups")
    assert call(["mount", "-t", "tmpfs", "-o", "size=100m", "share", directory]).returncode == 0
    try:
        with running_lab(*flags) as (lab, _):
            yield Backups.set_up(lab, directory)
    finally:
        call(["umount", directory])


@pytest.fixture
def volume(system: Backups) -> Iterator[Backups]:
    made = system.namespace()
    yield made
    print(made.kubectl.printed("get", "backuptasks,pods,events"))  # shown with a failure
    made.kubectl("delete", "namespace", made.kubectl.namespace, "--wait=false")


def test_restore_of_an_older_backup_keeps_the_replaced_data(volume: Backups) -> None:
    volume.deploy("node-1")
    volume.shell(FILL)
    files = volume.shell(SUMS)
    pod = volume.pod()["metadata"]["uid"]
    assert "at one moment, without a pause" in volume("backup", "data")
    assert volume.pod()["metadata"]["uid"] == pod
    volume.shell("echo two > /data/second")
    volume("backup", "data")
    volume.shell("echo three > /data/third")
    _, first, _ = (line.split() for line in volume("backups").splitlines())
    assert first[4:] == ["0", "KiB", "3", "files,", "crash-consistent", "complete"]
    assert "from before that time" in volume.fails("restore", "data", "--at=1h")
    assert "those that are: node-1, node-2" in volume.fails("restore", "data", "--node=nope")
    old = volume.path()
    said = volume("restore", "data", "--at", first[1], "--node=node-2")
    assert f"stays in {old} on node node-1" in said
    assert (old / "third").read_text() == "three\n"
    assert (volume.pod()["spec"]["nodeName"], volume.shell(SUMS)) == ("node-2", files)


def test_deleted_pvc_is_restored_but_not_into_a_recreated_namespace(volume: Backups) -> None:
    kubectl = volume.kubectl
    name = volume.kubectl.namespace
    volume.deploy("node-1")
    volume.shell(FILL)
    files = volume.shell(SUMS)
    volume("backup", "data")
    kubectl("delete", "pvc", "data", "--wait=false")
    kubectl("delete", "pods", "-lapp=app")
    kubectl("wait", "--for=delete", "pvc/data") if kubectl.printed("get", "pvc/data") else None
    volume("restore", "data")
    assert (volume.shell(SUMS), volume.claim()["metadata"]["labels"]) == (files, {"app": "app"})
    shutil.rmtree(volume.path())  # before the new claim's first backup
    kubectl("delete", "pods", "-lapp=app")
    assert volume.shell(SUMS) == files

    snapshot = volume("backups").splitlines()[1].split()[0]
    other = volume.namespace()
    assert "there is no snapshot" in other.fails("restore", "data", "--snapshot", snapshot)
    kubectl("delete", "namespace", name)
    volume.namespace(name).deploy("node-1")
    assert (volume.shell("ls -A /data"), volume("backups")) == ("", "")
    assert "there is no snapshot" in volume.fails("restore", "data", "--snapshot", snapshot)
    kubectl("annotate", "namespace", name, "backup.wherry.io/inherit=true")
    volume("restore", "data")
    assert volume.shell(SUMS) == files


def test_new_disk_is_restored_and_an_emptied_volume_is_not_backed_up(volume: Backups) -> None:
    kubectl = volume.kubectl
    volume.deploy("node-1", script="[ -e /data/a ] || echo new > /data/fresh; sleep 3600 & wait")
    volume.shell(f"rm /data/fresh; {FILL}")
    files = volume.shell(SUMS)
    volume("backup", "data")
    shutil.rmtree(volume.path())
    assert "type check failed" in volume.fails("backup", "data")
    kubectl("delete", "pods", "-lapp=app")
    assert volume.shell(SUMS) == files
    assert "had lost its directory" in volume.why()
    volume.remedy(volume.why(), "kubectl annotate")
    assert "had lost its directory" not in volume.why()

    volume.shell("rm /data/* /data/.b; mkdir /data/only")
    assert "is empty now" in volume.fails("backup", "data")
    assert len(volume("backups").splitlines()) == 2
    assert "has had no complete backup since" in volume.why()
    kubectl("delete", "pods", "-lapp=app")
    until(lambda: "wherry volume restore data" in kubectl("get", "events"), "the refused mount")
    volume("restore", "data")
    assert volume.shell(SUMS) == files
    volume("backup", "data")
    assert "no complete backup" not in volume.why()


def test_a_host_path_is_restored_in_place(volume: Backups, tmp_path: Path) -> None:
    name = volume.kubectl.namespace
    data = tmp_path / "data"
    spec = {
        "capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"],
        "hostPath": {"path": str(data), "type": "DirectoryOrCreate"},
    }
    meta = {"name": name}
    volume.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": meta, "spec": spec})
    volume.deploy("node-2", storageClassName="", volumeName=name)
    volume.shell(FILL)
    files = volume.shell(SUMS)
    volume("backup", "data")
    volume.shell("echo two > /data/..second; chmod 777 /data")
    kept = Path(volume("restore", "data").split()[-1])
    assert (kept.parent.parent, (kept / "..second").read_text()) == (data, "two\n")
    volume("backup", "data")
    snapshot = volume("backups").splitlines()[-1].split()[0]
    assert "second" not in volume.restic("ls", snapshot).stdout
    shutil.rmtree(kept.parent)
    assert volume.shell(SUMS) == files


def test_backup_command_dumps_are_saved_listed_and_fetched(volume: Backups, tmp_path: Path) -> None:
    notes = {
        "k8up.io/backupcommand": "sh -c 'cat /data/a; . /data/end'",
        "k8up.io/file-extension": ".sql",
    }
    volume.deploy("node-1", claim={"k8up.io/backup": "false"}, pod=notes)
    volume.shell("head -c 5000000 /dev/urandom > /data/a; echo 'echo noise >&2' > /data/end")
    name = volume.pod()["metadata"]["name"]
    assert volume("backup", "data") == f"saved a dump of pod {name}\n"
    volume.shell("echo 'echo access denied >&2; exit 2' > /data/end")
    assert "exit code 2: access denied" in volume.fails("backup", "data")
    _, row = (line.split() for line in volume("backups", "data").splitlines())
    assert row[4:] == ["4.8", "MiB", "1", "dump", f"{name}.sql", "complete"]
    assert "no complete backup of its files" in volume.fails("restore", "data")
    stock = ("dump", "latest", f"--host={volume.kubectl.namespace}/data", "--tag=kind=dump")
    assert volume.restic(*stock, f"/{name}.sql", "--target", tmp_path / "stock").returncode == 0
    volume("dump", "data", tmp_path / "out")
    assert (tmp_path / f"out/{name}.sql").read_bytes() == (volume.path() / "a").read_bytes()
    until(lambda: len(volume.kubectl.json("pvc")["items"]) == 1, "the end of the scratch claim")


def test_backup_with_an_unreadable_file_is_marked_incomplete(volume: Backups) -> None:
    volume.deploy("node-1")
    volume.shell(FILL)
    # Linux opens no path this long, not even for root.
    volume.shell(
        "cd /data; for n in $(seq 20); do d=$(printf %0250d 0); mkdir x; mv 0* x; mv x $d; done"
    )
    assert "the backup is incomplete" in volume.fails("backup", "data")
    assert volume("backups").split()[-1] == "incomplete"
    assert "has no backup: the backup is incomplete" in volume.why()
    assert "no complete backup" in volume.fails("restore", "data")


def test_full_backup_location_fails_the_backup_without_stopping_pods(volume: Backups) -> None:
    volume.deploy("node-1", claim={"backup.wherry.io/stop": "true"})
    volume.shell("head -c 110000000 /dev/urandom > /data/big")
    pod = volume.pod()["metadata"]["uid"]
    assert "no space left" in volume.fails("backup", "data")
    assert volume.pod()["metadata"]["uid"] == pod
    call(["mount", "-o", "remount,size=400m", volume.directory])
    assert "were stopped" in volume("backup", "data")


def test_nightly_run_backs_up_new_pvcs_prunes_and_checks(system: Backups, volume: Backups) -> None:
    volume.deploy("node-1", claim={"backup.wherry.io/stop": "true"})
    volume.shell(FILL)
    night = (datetime.now(UTC) + timedelta(minutes=1)).replace(second=0, microsecond=0)
    patch = json.dumps({"stringData": {"time": f"{night:%H:%M}", "verify": "true"}})
    system.kubectl("patch", "secret", "wherry-backup", "-p", patch)
    until(lambda: "backup.wherry.io/last" in volume.claim()["metadata"]["annotations"], "the night")

    def state() -> dict[str, str]:
        return system.kubectl.json("configmap", "wherry-backup-state").get("data", {})

    until(lambda: datetime.fromisoformat(state()["prune"]) >= night, "the prune")
    assert (state()["prune-problem"], state()["check-problem"]) == ("", "")
    until(
        lambda: "backup.wherry.io/verified" in volume.claim()["metadata"]["annotations"], "its turn"
    )
    assert "verification" not in volume.why()
    tag = f"--tag=namespace={volume.kubectl.namespace}"
    left = re.findall(r"kind=\w+|copy=\w+", volume.restic("snapshots", "--json", tag).stdout)
    assert sorted(left) == ["copy=stopped", "kind=files", "kind=record"]

    # The manual's lines for stock restic.
    host = f"--host={volume.kubectl.namespace}/data"
    out = volume.directory / "out"
    volume.restic("restore", "latest", host, "--tag=kind=files", "--target", out)
    assert (out / "data/a").read_text() == "one\n"
    assert volume.restic("forget", host, "--unsafe-allow-remove-all").returncode == 0
    assert volume("backups") == ""
