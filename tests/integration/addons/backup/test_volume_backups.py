"""The add-on `backup` of `wherry up`, with the real restic, as far as that needs no container."""

import asyncio
import json
import os
import random
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

import pytest
import yaml

from support import forks
from support.clusters.hollow import READY, HollowCluster, command, first_port
from support.programs import restic_program
from support.waiting import until
from wherry.addons.backup.restic import Restic, ResticError
from wherry.addons.backup.views import TaskError

STATE = "/api/v1/namespaces/kube-system/configmaps/wherry-backup-state"
BINDINGS = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings"
EDIT = {"kind": "ClusterRole", "name": "edit"}
CLAIMS = "/api/v1/namespaces/default/persistentvolumeclaims"


@pytest.fixture(autouse=True)
def _path(monkeypatch: pytest.MonkeyPatch) -> None:
    """A restic that is installed goes first, such as Debian's 0.14."""
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{restic_program().parent}")


def test_restic_saves_no_snapshot_when_its_input_stream_fails(tmp_path: Path) -> None:
    restic = Restic({"RESTIC_REPOSITORY": bytes(tmp_path), "RESTIC_PASSWORD": b"p\r\n"})

    async def half() -> AsyncIterator[bytes]:
        yield bytes(5_000_000)
        raise TaskError("the dump has failed")

    async def main() -> None:
        with pytest.raises(ResticError, match=r"restic snapshots: .*config"):
            await restic.list_snapshots()
        await restic.run("init")
        with pytest.raises(TaskError):
            await restic.run("backup", "--stdin", stdin=half())

    asyncio.run(main())
    assert [*tmp_path.glob("snapshots/*"), *tmp_path.glob("locks/*")] == []


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[HollowCluster]:
    port = first_port(random.Random())
    log = tmp_path / "up.log"
    argv = [w for w in command(tmp_path / "data", port, "--enable", "backup") if w != "--ephemeral"]
    with log.open("wb") as out, forks.popen([*forks.WHERRY, *argv], stdout=out, stderr=out) as run:
        try:
            until(lambda: run.poll() is not None or READY in log.read_text(), "the start")
            assert run.poll() is None, log.read_text()
            yield HollowCluster(tmp_path / "data", port, run.pid)
        finally:
            run.terminate()


def wherry(*words: str | Path) -> str:
    done = forks.run([*forks.WHERRY, *words])
    return " ".join((done.stdout + done.stderr).split())


@pytest.mark.release
def test_status_and_why_commands_report_backup_failures(
    cluster: HollowCluster, tmp_path: Path
) -> None:
    share = tmp_path / "share"
    config = f"--kubeconfig={cluster.kubeconfig}"

    def status() -> str:
        return wherry("status", "--data-dir", cluster.directory)

    def state() -> dict[str, str]:
        return cluster.ask(STATE)[1].get("data", {})

    def jobs_again() -> None:
        cluster.ask(STATE, method="DELETE")
        until(lambda: len([key for key in state() if "problem" in key]) == 3, "the three jobs")

    until(lambda: "WARNING addon-backup no volume is backed up" in status(), "the missing location")
    until(
        lambda: "no backup location" in wherry("volume", "backups", config), "the same, of a task"
    )
    share.mkdir()
    assert "backups go to" in wherry("recovery", "setup", share, tmp_path / "r.yaml", config)
    until(lambda: state().get("check"), "the first jobs")
    assert "WARNING addon-backup" not in status()

    size = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    source = {
        "capacity": {"storage": "1Gi"},
        "csi": {"driver": "d.example.com", "volumeHandle": "h"},
    }
    volume = {"metadata": {"name": "pv"}, "spec": size | source}
    wanted = size | {"resources": {"requests": {"storage": "1Gi"}}}
    cluster.ask("/api/v1/persistentvolumes", method="POST", body=volume)
    cluster.ask(CLAIMS, method="POST", body={"metadata": {"name": "disk"}, "spec": wanted})
    named = "has no backup: its files are not backed up"
    until(lambda: f"PVC default/disk {named}" in status(), "the claim's name")
    assert f"persistentvolumeclaim/disk {named}" in wherry("why", config)
    assert "CSI driver d.example.com" in wherry("volume", "backup", "disk", config)
    editor = [{"kind": "User", "name": "ann"}]
    binding = {"metadata": {"name": "ann"}, "subjects": editor, "roleRef": EDIT}
    assert cluster.ask(BINDINGS, method="POST", body=binding)[0] == 201
    assert "only a task in kube-system" in _everything_from(cluster, "default")
    assert _everything_from(cluster, "kube-system") == "403"
    assert "is forbidden" in _hold_as(cluster, "ann")
    assert "has no directory on a node" in _hold_as(cluster, "system:addon:backup")

    # A restic of this machine is killed, and leaves its lock.
    password = yaml.safe_load((tmp_path / "r.yaml").read_text())["mastersPassword"]
    stock = ["env", f"RESTIC_PASSWORD={password}", "restic", "--no-cache", "-r", share / "masters"]
    with subprocess.Popen([*stock, "backup", "--stdin"], stdin=subprocess.PIPE) as killed:
        until(lambda: [p for p in share.glob("masters/locks/*") if "tmp" not in p.name], "a lock")
        killed.kill()
    jobs_again()
    assert [state()[f"{job}-problem"] for job in ("archive", "prune", "check")] == ["", "", ""]
    assert list(share.glob("masters/locks/*")) == []

    share.rename(tmp_path / "away")
    assert "the backup of the masters has failed" in wherry("volume", "backup", "--all", config)
    assert "the backup of the masters has failed" in status()
    (tmp_path / "away").rename(share)
    cluster.ask(STATE, method="DELETE")  # as if the night had come
    until(lambda: state().get("archive") and state().get("check"), "the next try")
    assert "the backup of the masters has failed" not in status()

    for pack in share.glob("masters/data/*/*"):
        pack.chmod(0o600)
        pack.write_bytes(pack.read_bytes()[::-1])
    jobs_again()
    assert "the check of the repositories has failed" in status()


def _hold_as(cluster: HollowCluster, user: str) -> str:
    """Ask for the action `hold` on the PVC `disk`, and return the refusal."""
    address = cluster.server.removeprefix("https://")
    headers = {"Connection": "Upgrade", "Upgrade": "tcp", "Impersonate-User": user}
    with closing(HTTPSConnection(address, context=cluster.tls("admin"))) as connection:
        path = "/api/v1/namespaces/default/pods/-/exec?action=hold&claim=disk&node=n"
        connection.request("POST", path, headers=headers)
        return connection.getresponse().read().decode()


def _everything_from(cluster: HollowCluster, namespace: str) -> str:
    tasks = f"/apis/backup.wherry.io/v1/namespaces/{namespace}/backuptasks"
    kind = {"apiVersion": "backup.wherry.io/v1", "kind": "BackupTask"}
    body = kind | {"metadata": {"name": "all"}, "spec": {"action": "Backup"}}
    code, _ = cluster.ask(tasks, method="POST", body=body, headers={"Impersonate-User": "ann"})
    if code != 201:
        return str(code)
    return json.dumps(until(lambda: cluster.ask(f"{tasks}/all")[1].get("status"), "the answer"))
