"""`wherry recovery` against real servers of each kind."""

import asyncio
import contextlib
import os
import shutil
import socket
import subprocess
import sys
from base64 import b64decode

import pytest
import yaml

from support import forks
from support.clusters.hollow import hollow_cluster
from support.ports import claim
from support.programs import restic_program
from support.waiting import until
from wherry.addons.backup.restic import Restic, ResticError

SECRETS = "/api/v1/namespaces/kube-system/secrets"
NAMES = ("wherry-backup", "wherry-backup-masters")
LOGIN = {"AWS_ACCESS_KEY_ID": "KEY", "AWS_SECRET_ACCESS_KEY": "SECRET"}


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with hollow_cluster(tmp_path_factory.mktemp("cluster"), "--nodes=1") as cluster:
        yield cluster


@pytest.fixture
def cluster(running):
    for name in NAMES:
        running.ask(f"{SECRETS}/{name}", method="DELETE")
    return running


@pytest.fixture
def wherry(cluster, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{restic_program().parent}:{os.environ['PATH']}")

    def run(*arguments, code=0, **more):
        env = {"PATH": os.environ["PATH"], "KUBECONFIG": str(cluster.kubeconfig), **more}
        command = [sys.executable, "-m", "wherry.cli", "recovery", *map(str, arguments)]
        done = forks.run(command, env=env, cwd=tmp_path)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    return run


def secret(cluster, name):
    data = cluster.ask(f"{SECRETS}/{name}")[1].get("data", {})
    return {key: b64decode(value) for key, value in data.items()}


@contextlib.contextmanager
def serving(protocol, folder, *flags):
    """Yield HOST:PORT of rclone, which serves `folder`."""
    (port,) = claim(1)
    (folder / "backups").mkdir(parents=True)
    command = [restic_program("rclone"), "serve", protocol, "--config=", f"--addr=127.0.0.1:{port}"]

    def listens():
        with socket.socket() as attempt:
            return attempt.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([*command, *flags, folder], stderr=subprocess.DEVNULL) as process:
        try:
            until(listens, "rclone")
            yield f"127.0.0.1:{port}"
        finally:
            process.kill()


def both_exist(folder):
    return all((folder / "backups" / name / "config").exists() for name in ("masters", "volumes"))


def test_recovery_setup_works_on_s3_and_can_be_rerun(cluster, wherry, tmp_path):
    file = tmp_path / "recovery.yaml"
    with serving("s3", tmp_path / "s3", "--auth-key=KEY,SECRET") as address:
        location = f"s3:http://{address}/backups"
        said = wherry("setup", f"{location}/", file, "--time=01:30", **LOGIN)
        assert "nothing is saved until the masters have --enable backup" in said
        assert "if downloads cost money, give --no-verify" in said
        assert both_exist(tmp_path / "s3")
        assert file.stat().st_mode & 0o777 == 0o600
        first, volumes, masters = file.read_text(), *(secret(cluster, name) for name in NAMES)

        # What the nodes get opens the volumes, and not the archive.
        assert asyncio.run(Restic(volumes).list_snapshots()) == []
        with pytest.raises(ResticError, match="wrong password"):
            asyncio.run(
                Restic(masters | {"RESTIC_PASSWORD": volumes["RESTIC_PASSWORD"]}).list_snapshots()
            )

        # A login that is refused changes neither the file nor the cluster.
        assert "cannot use" in wherry("setup", location, file, code=2, AWS_SECRET_ACCESS_KEY="no")
        assert (file.read_text(), secret(cluster, NAMES[0])) == (first, volumes)

        # A lost file is written anew, and what is not given stays.
        file.unlink()
        wherry("setup", location, file, "--keep-daily=3")
        assert file.read_text() == first
        assert secret(cluster, NAMES[0]) == volumes | {"time": b"01:30", "keep-daily": b"3"}
        assert "has no archive of the masters yet" in wherry("check", file, code=2)


@pytest.mark.release
def test_recovery_setup_works_on_a_rest_server_with_a_private_ca(cluster, wherry, tmp_path):
    tls = f"--cert={cluster.pki('apiserver.crt')}", f"--key={cluster.pki('apiserver.key')}"
    with serving("restic", tmp_path / "rest", "--user=me", "--pass=sesame", *tls) as address:
        location = f"rest:https://me:sesame@{address}/backups"
        said = wherry("setup", location, "file", "--cacert", cluster.pki("ca.crt"))
        assert f"backups go to rest:https://me:***@{address}/backups" in said
        assert both_exist(tmp_path / "rest")
        assert "sesame" not in wherry("check", "file", code=2)


@pytest.mark.release
@pytest.mark.needs("ssh", "ssh-keygen")
def test_recovery_setup_works_on_sftp(wherry, tmp_path):
    for name in ("user", "host"):
        subprocess.run(["ssh-keygen", "-qN", "", "-ted25519", "-f", tmp_path / name], check=True)
    keys = f"--key={tmp_path}/host", f"--authorized-keys={tmp_path}/user.pub"
    with serving("sftp", tmp_path / "sftp", *keys) as address:
        host, port = address.split(":")
        (tmp_path / "known").write_text(f"[{host}]:{port} {(tmp_path / 'host.pub').read_text()}")
        user = tmp_path / "user"
        user.write_bytes(b"\xef\xbb\xbf" + user.read_bytes().replace(b"\n", b"\r\n"))
        location = f"sftp://me@{address}//backups"
        assert "needs --ssh-key and --known-hosts" in wherry("setup", location, "file", code=2)
        wherry("setup", location, "file", "--ssh-key=user", "--known-hosts=known")
        assert both_exist(tmp_path / "sftp")


@pytest.mark.release
def test_recovery_setup_works_on_a_share_and_resumes_after_a_kill(cluster, wherry, tmp_path):
    share = tmp_path / "backups"
    file = tmp_path / "file"
    assert "mount the share there" in wherry("setup", share, file, code=2)
    share.mkdir()
    wherry("setup", share, file)
    first = file.read_text()
    for name in NAMES:
        cluster.ask(f"{SECRETS}/{name}", method="DELETE")
    assert "give each cluster its own location" in wherry("setup", share, "other", code=2)
    file.rename(tmp_path / "file.unfinished")
    wherry("setup", share, file)
    assert file.read_text() == first


def test_setup_does_not_overwrite_another_clusters_recovery_file(cluster, wherry, tmp_path):
    """An owner who means to restore must not make an empty cluster the newest backup."""
    other = {"cluster": "x", "location": "/a", "mastersPassword": "b", "volumesPassword": "c"}
    (tmp_path / "file").write_text(text := yaml.safe_dump(other))
    assert "wherry install --restore FILE" in wherry("setup", tmp_path, "file", code=2)
    assert ((tmp_path / "file").read_text(), secret(cluster, NAMES[0])) == (text, {})


@pytest.mark.release
def test_setup_keeps_verification_off_for_old_settings_until_verify_is_given(
    cluster, wherry, tmp_path
):
    wherry("setup", tmp_path, "file")
    kept = cluster.ask(f"{SECRETS}/{NAMES[0]}")[1]
    del kept["data"]["verify"]
    assert cluster.ask(f"{SECRETS}/{NAMES[0]}", method="PUT", body=kept)[0] == 200
    assert "no backup is verified" in wherry("setup", tmp_path, "file", "--time=01:00")
    for flag, value in (
        ("--verify", b"true"),
        ("--keep-daily=2", b"true"),
        ("--no-verify", b"false"),
    ):
        wherry("setup", tmp_path, "file", flag)
        assert secret(cluster, NAMES[0])["verify"] == value


@pytest.mark.release
def test_pvc_last_backup_annotation_follows_the_backup_location(cluster, wherry, tmp_path):
    first, empty = (tmp_path / name for name in ("first", "empty"))
    for folder in (first, empty):
        folder.mkdir()
    wherry("setup", first, "file")
    claims = "/api/v1/namespaces/default/persistentvolumeclaims"
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    made = cluster.ask(claims, method="POST", body={"metadata": {"name": "db"}, "spec": spec})[1]
    uid = made["metadata"]["uid"]
    made = cluster.ask(f"{claims}/db")[1]
    made["metadata"]["annotations"] = {"backup.wherry.io/uid": uid}
    assert cluster.ask(f"{claims}/db", method="PUT", body=made)[0] == 200
    record = ("backup", f"--tag=uid={uid},run=1,kind=record", str(tmp_path / "file"))
    asyncio.run(Restic(secret(cluster, NAMES[0])).run(*record))

    def noted():
        return {
            key.partition("/")[2]
            for key in cluster.ask(f"{claims}/db")[1]["metadata"]["annotations"]
        } & {"last", "problem"}

    shutil.copytree(first, tmp_path / "copy")
    assert "has no backup of" not in wherry("setup", tmp_path / "copy", "file")
    assert noted() == {"last"}
    assert "has no backup of 1 PVC(s)" in wherry("setup", empty, "file")
    assert noted() == {"problem"}
    wherry("setup", first, "file")
    assert noted() == {"last"}

    shutil.copy(first / "masters/config", empty / "masters/config")
    assert "was copied over another repository" in wherry("setup", empty, "file", code=2)
