"""`wherry up` on the etcd of docs/etcd.md, with one member on loopback."""

import asyncio
import json
import shutil
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from support import ROOT, forks
from support.apiserver.encryption_files import IDENTITY, write_config
from support.clusters.hollow import DOWN_S, READY, first_port
from support.store.real.etcd_of_page import Etcd, block, etcd_of_page
from support.store.real.process import Host
from support.waiting import until
from wherry.client.clock import SystemClock
from wherry.machine.data_directory import MOVE
from wherry.machine.datastore.flags import ENDPOINT, FILES, Datastore
from wherry.machine.datastore.health import probe_etcd
from wherry.machine.datastore.startup_store_check import MoveOrder, cluster_id
from wherry.machine.masters.address_files import read_masters
from wherry.machine.recovery.master_archive_hook import send_master_archive
from wherry.pki.certificates import create_ca
from wherry.pki.tls import TlsFiles

pytestmark = pytest.mark.needs("etcd", "etcdctl", "kubectl")
MAPS = "/api/v1/namespaces/default/configmaps"


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[Etcd]:
    with etcd_of_page(tmp_path / "etcd") as made:
        yield made


class Master:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.log = directory.with_suffix(".log")
        self._own = (f"--ports-from={first_port()}", "--name=m1", "--health-port=0")

    def run(self, *words: object) -> tuple[int, str]:
        argv = [
            sys.executable,
            "-m",
            "wherry.cli",
            *map(str, words),
            f"--data-dir={self.directory}",
        ]
        done = forks.run(argv, timeout=300)
        return done.returncode, done.stdout + done.stderr

    def done(self, *words: object) -> str:
        code, said = self.run(*words)
        assert code == 0, said + self.log.read_text()
        return said

    def refused(self, *words: object) -> str:
        code, said = self.run(*words, *(self._own if words[0] == "up" else ()))
        assert code == 2, said
        return said

    def says(self, fragment: str) -> None:
        until(lambda: fragment in self.run("status")[1], fragment)

    def kubectl(self, *words: str) -> str:
        config = (
            f"--kubeconfig={self.directory}/admin.kubeconfig",
            f"--cache-dir={self.directory}-cache",
        )
        done = subprocess.run(
            ["kubectl", *config, *words], capture_output=True, text=True, check=False
        )
        return "" if done.returncode else done.stdout

    def maps(self) -> set[str]:
        listed = json.loads(until(lambda: self.kubectl("get", "--raw", MAPS), "a list"))
        return {each["metadata"]["name"] for each in listed["items"]} - {"kube-root-ca.crt"}

    def create(self, name: str) -> str:
        create = ("create", "configmap", name, "-o=jsonpath={.metadata.resourceVersion}")
        return until(lambda: self.kubectl(*create), "a write")

    def has_expired(self, version: str) -> bool:
        watch = f"{MAPS}?watch=1&timeoutSeconds=20&resourceVersion={version}"
        return '"code":410' in self.kubectl("get", "--raw", watch)

    @contextmanager
    def up(self, *flags: str, ready: bool = True) -> Iterator[None]:
        argv = [sys.executable, "-m", "wherry.cli", "up", f"--data-dir={self.directory}"]
        with (
            self.log.open("wb") as output,
            forks.popen([*argv, *self._own, *flags], stdout=output, stderr=output) as process,
        ):
            try:
                if ready:
                    until(lambda: process.poll() is not None or READY in self.log.read_text(), "up")
                    assert process.poll() is None, self.log.read_text()
                yield
            finally:
                process.terminate()
                process.wait(DOWN_S)


def test_cluster_on_etcd_runs_the_readme_example_and_restores_a_backup(etcd, tmp_path):
    master = Master(tmp_path / "m1")
    file = tmp_path / "b.tar"
    with master.up(*etcd.flags):
        assert until(lambda: master.kubectl("apply", "-f", str(ROOT / "examples/mistakes.yaml")))
        why = [sys.executable, "-m", "wherry.cli", "why", "service/search"]
        why.append(f"--kubeconfig={master.directory}/admin.kubeconfig")
        until(lambda: "(app=serach), but pod/" in forks.run(why, timeout=60).stdout, "the mistake")
        # No fork: gRPC reads at its import whether it logs the refused handshakes.
        status = [sys.executable, "-m", "wherry.cli", "status", f"--data-dir={master.directory}"]
        said = subprocess.run(status, capture_output=True, text=True, check=True)
        assert ("etcd           e1 (leader); " in said.stdout, said.stderr) == (True, "")
        assert not (master.directory / "store").exists()
        assert "/registry/services/" in etcd.shell("etcdctl get --prefix --keys-only /registry")
        keys = f"--encryption-provider-config={write_config(tmp_path, IDENTITY)}"
        assert "in etcd" in master.refused("secrets-encrypt", "status", keys)

        master.create("saved")
        master.done("backup", "--plain", file)
        version = master.create("lost")
        assert "Stop the other masters" in Master(tmp_path / "other").refused(
            "restore", file, "--force"
        )
    assert "objects are in etcd" in master.refused("up")

    master.done("restore", file, "--yes", "--etcd-objects=replace")
    with master.up(f"--datastore-endpoint=https://127.0.0.1:1,{etcd.flags[1]}"):  # a new member
        assert master.maps() == {"saved"}
        assert master.has_expired(version)
    assert b"lost" in (master.directory / "before-restore-1/etcd.snap").read_bytes()

    master.done("restore", file, "--yes", "--datastore-endpoint=")
    etcd.kill("e1")
    with master.up():
        assert master.maps() == {"saved"}


@pytest.mark.release
def test_cluster_migrates_to_etcd_and_survives_an_etcd_restore(etcd, tmp_path):
    master = Master(tmp_path / "m1")
    with master.up():
        version = master.create("before")
        etcd.shell("etcdctl put foreign key")
        assert "not empty" in master.refused("datastore", "move", *etcd.flags)
        etcd.shell("etcdctl del foreign")
        assert "the cluster is on etcd" in master.done("datastore", "move", *etcd.flags)
        assert master.maps() == {"before"}
        assert master.has_expired(version)
        assert [path.name for path in master.directory.glob("store*/")] == ["store.replaced-1"]
        assert "the cluster is on etcd" in master.done("datastore", "move", *etcd.flags)

        # The same members get the same id again, so only the revision tells.
        assert etcd.shell(f"etcdctl snapshot save {tmp_path}/db")
        master.create("lost")
        etcd.shell("for n in $(seq 30); do etcdctl put other $n; done")
        etcd.kill("e1")
        shutil.rmtree(etcd.directory / "e1")
        peer = f"https://127.0.0.1:{etcd.port + 1}"
        etcd.shell(
            f"etcdctl snapshot restore {tmp_path}/db --name e1 --initial-cluster e1={peer} "
            f"--initial-advertise-peer-urls {peer} --data-dir {etcd.directory}/e1"
        )
        etcd.start("e1")
        master.create("after")
        assert master.maps() == {"before", "after"}

        etcd.kill("e1")
        shutil.rmtree(etcd.directory / "e1")
        etcd.start("e1")
        master.says("etcd is empty")
        assert etcd.shell("etcdctl get --prefix --keys-only /registry") == ""


@pytest.mark.release
def test_repeated_move_knows_that_it_is_done_while_the_master_starts_again(etcd, tmp_path):
    master = Master(tmp_path / "m1")
    cluster_yaml = master.directory / "cluster.yaml"
    with master.up():
        before_move = cluster_yaml.read_bytes()
        master.done("datastore", "move", *etcd.flags)

    # Go back to the moment when the move is done, and the master is about to start on etcd.
    moved = read_masters(master.directory)
    order = MoveOrder(cluster_id(master.directory), moved.datastore.flags, stop=True, done=True)
    (master.directory / MOVE).write_bytes(msgspec.json.encode(order))
    (master.directory / "store.replaced-1").rename(master.directory / "store")
    cluster_yaml.write_bytes(before_move)

    # A port in use ends that start just after it has set the old store aside.
    with socket.create_server(("", moved.ports["secure"])):
        assert str(moved.ports["secure"]) in master.refused("up", *etcd.flags)
    assert not (master.directory / "store").exists()

    said = master.refused("datastore", "move", *etcd.flags, "--timeout=1")
    assert "the cluster has moved, but m1 is not ready yet" in said


@pytest.mark.release
def test_status_rotation_history_and_nightly_archive_work_on_etcd(etcd, tmp_path):
    master = Master(tmp_path / "m1")
    with master.up():
        pass
    assert "wherry datastore move" in master.refused("up", *etcd.flags)
    with master.up():
        master.done("datastore", "move", *etcd.flags)
        master.create("recorded")
        for credential in (["token"], ["service-account", "--grace=0s"], ["ca", "--grace=0s"]):
            assert "Every master refuses" in (said := master.done("rotate", *credential))
            assert ("wherry user add" in said) == (credential != ["token"])
        history = [sys.executable, "-m", "wherry.cli", "history", "configmap/recorded"]
        history.append(f"--kubeconfig={master.directory}/admin.kubeconfig")
        assert "created" in forks.run(history, timeout=60).stdout.lower()

        async def send(file: Path) -> str:
            assert b"/registry/configmaps/default/recorded" in await asyncio.to_thread(
                file.read_bytes
            )
            return "sent"

        asyncio.run(send_master_archive(master.directory, SystemClock(), send))
        assert master.kubectl("create", "secret", "generic", "s")
        rewrite = (
            f"export KUBECONFIG={master.directory}/admin.kubeconfig; "
            "kubectl get secrets -A -o json | kubectl replace -f -"
        )
        assert "replaced" in etcd.shell(rewrite)

        etcd.kill("e1")
        master.says("it has no quorum")
        both = tmp_path / "both.crt"
        both.write_text(
            (etcd.directory / "ca.crt").read_text() + (master.directory / "pki/ca.crt").read_text()
        )
        etcd.start("e1", ETCD_TRUSTED_CA_FILE=str(both))
        master.says("can be read with a node's certificate")

        etcd.kill("e1")
        etcd.start("e1", ETCD_QUOTA_BACKEND_BYTES="1000")
        master.says("the alarm NOSPACE")
        etcd.kill("e1")
        etcd.start("e1")
        etcd.wait()
        assert etcd.shell(etcd.localize(block("export ETCDCTL_API")))
        master.says("OK: ")
        assert "no master m2" in master.refused("datastore", "remove-master", "m2")
        assert "m1 is running" in master.refused("datastore", "remove-master", "m1")

        old = create_ca("old", now_s=0)
        (etcd.directory / "wherry.crt").write_bytes(old.certificate)
        master.says("wherry.crt expired at 19")


def test_wrong_etcd_tls_files_are_reported_and_windows_files_are_accepted(etcd, tmp_path):
    ours = TlsFiles(*(etcd.directory / name for name in ("wherry.crt", "wherry.key", "ca.crt")))
    other = create_ca("other", now_s=SystemClock().now())
    (tmp_path / "other.crt").write_bytes(other.certificate)
    (tmp_path / "other.key").write_bytes(other.key)
    (tmp_path / "ca.der").write_bytes(ssl.PEM_cert_to_DER_cert(ours.ca.read_text()))
    (tmp_path / "ca.crt").write_text(ours.ca.read_text(), "utf-8-sig", newline="\r\n")
    (tmp_path / "wherry.key").write_text(ours.key.read_text(), "utf-8-sig")

    async def ask(**files: Path) -> str:
        tls = replace(ours, **files)
        flags = dict(zip(FILES, (tls.ca, tls.cert, tls.key), strict=True))
        found = await probe_etcd(Datastore.from_flags({ENDPOINT: etcd.flags[1], **flags}), tmp_path)
        return found.members[0].failure

    def failure(**files: str) -> str:
        return asyncio.run(ask(**{role: tmp_path / name for role, name in files.items()}))

    assert failure(ca="ca.crt", key="wherry.key") == ""
    assert failure(ca="none").endswith("none: No such file or directory")
    assert failure(ca="ca.der").endswith("ca.der is not a certificate in PEM")
    assert "other.crt is not a private key" in failure(key="other.crt")
    assert "other.key is not the key of" in failure(key="other.key")
    assert "is not signed by the CA" in failure(ca="other.crt")
    assert "it refuses" in failure(cert="other.crt", key="other.key")


@pytest.mark.release
def test_cluster_recovers_from_the_last_surviving_etcd_member(tmp_path):
    hosts = {f"e{n}": Host(f"127.0.0.{n}", ()) for n in (1, 2, 3)}
    master = Master(tmp_path / "m1")
    with etcd_of_page(tmp_path / "etcd", hosts) as etcd, master.up(*etcd.flags):
        assert master.kubectl("create", "configmap", "newest")
        # etcd discards what its log does not mark as committed. The next write brings that mark.
        assert master.kubectl("create", "configmap", "later")
        until(
            lambda: "later" in etcd.shell("etcdctl get --prefix --keys-only /registry/configmaps")
        )
        for name in hosts:
            etcd.kill(name)
        etcd.start("e1", ETCD_FORCE_NEW_CLUSTER="true")
        etcd.wait()
        etcd.kill("e1")
        etcd.start("e1")
        until(lambda: master.kubectl("label", "--overwrite", "configmap", "newest", "a=b"))
