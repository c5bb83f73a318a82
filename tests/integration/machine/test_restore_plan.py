"""The restore commands on stopped masters: what they print, ask, refuse and keep revoked."""

import os
import select
import shutil
import subprocess
import sys

import pytest

from support.apiserver.encryption_files import key, write_config
from support.clients.manual import steps, text_of
from support.clusters.stopped_master import StoppedMaster, read_values, run, stored, user
from support.store.real.etcd_of_page import block, etcd_of_page
from wherry.apiserver.encryption.config import EncryptionPolicy
from wherry.apiserver.encryption.store import decode
from wherry.store.kv import KeyValue
from wherry.store.tools.inspection import inspect

BOB = user("bob")
TODAY = "configmaps/default/today"
needs_etcd = pytest.mark.needs("etcd", "etcdctl")


@pytest.fixture
def master(tmp_path):
    made = StoppedMaster(tmp_path / "m1")
    made.write(BOB | user("ann"))
    return made


@pytest.fixture
def backup(master, tmp_path):
    """Save night.snap and an archive; then remove bob and write a ConfigMap."""
    file = master.back_up()
    master.save_snapshot(tmp_path / "night.snap")
    master.write(dict.fromkeys(BOB) | {TODAY: stored()})
    return file


@pytest.fixture
def etcd(tmp_path):
    with etcd_of_page(tmp_path / "etcd") as made:
        yield made


def files_in(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def users_in(store):
    return {name.rpartition("/")[2] for name in read_values(store) if "/wherry-users/" in name}


def keys_in(etcd):
    return etcd.shell("etcdctl get --prefix --keys-only /registry")


def test_dry_run_prints_the_manuals_plan_and_changes_nothing(master, backup):
    before = files_in(master.directory)
    (step,) = steps(text_of("restore.md#read-the-plan-first"))
    said = master.run("restore", backup, "--dry-run")
    assert step.fits(said.replace(str(master.directory), "/var/lib/wherry")), said
    assert files_in(master.directory) == before


@pytest.mark.parametrize("flags", [(), ("--force",), ("--keep-credentials",)])
def test_removed_user_stays_out_after_two_restores(master, backup, flags):
    for _ in range(2):
        master.run("restore", backup, *flags)
        assert users_in(master.store) == {"ann"}


def test_restore_uses_a_scheduled_snapshot_if_the_current_store_is_damaged(master, backup):
    master.save_snapshot(master.directory / "snapshots/noon.snap")
    next(master.store.glob("*.snap")).write_bytes(b"damaged")
    assert "unknown: the present state" in master.run("restore", backup)
    assert users_in(master.store) == {"ann"}


@pytest.mark.parametrize("content", [b"", b"\xff\0: ["])
def test_damaged_current_data_does_not_stop_a_restore(master, backup, content):
    for path in (*files_in(master.directory), master.directory / "machine.yaml"):
        path.write_bytes(content)
    assert "has access: user bob" in master.run("restore", backup)


def test_restore_on_an_empty_machine_lists_all_users_with_access(master, backup):
    shutil.rmtree(master.directory)
    assert "has access: user ann\n  has access: user bob\n" in master.run("restore", backup)


@pytest.mark.usefixtures("backup")
@pytest.mark.parametrize("place", ["store", "store.old", "store.old/store"])
def test_snapshot_restore_compares_with_the_old_store(master, tmp_path, place):
    os.renames(master.store.rename(master.directory / "moved"), master.directory / place)
    assert f"lost: {TODAY}" in master.run("restore", tmp_path / "night.snap")
    assert users_in(master.store) == {"ann"}


@pytest.mark.parametrize(("inside", "name"), [(False, "new"), (True, "old")])
def test_keep_credentials_keeps_the_present_encryption_key(master, tmp_path, inside, name):
    folder = master.directory if inside else tmp_path
    secret = "secrets/wherry-users/ann"
    master.use_keys(write_config(folder, key("old", "leaked")))
    master.write(BOB | user("ann"))
    backup = master.back_up()
    master.use_keys(file := write_config(folder, key(name, "fresh")))
    master.write(BOB | user("ann"))
    before = file.read_bytes()

    said = master.run("restore", backup, "--keep-credentials")
    assert f"config={file}\n" in (master.directory / "machine.yaml").read_text()
    assert file.read_bytes() == before
    kv = KeyValue(f"/registry/{secret}".encode(), read_values(master.store)[secret], 0, 0, 0)
    assert b"service-account-token" in decode(EncryptionPolicy(file), kv).value
    assert ("nothing is lost" in said, "is restored as" in said) == (True, False)
    assert "access returns: encryption key old" in master.run("restore", backup)


@pytest.mark.parametrize(
    ("terminals", "answer", "flags", "variable", "restores"),
    [
        ("stdin stdout", "n", (), "", False),
        ("stdin stdout", "y", (), "", True),
        ("stdin stdout", "n", ("--yes",), "", True),
        ("stdin stdout", "n", (), "1", True),
        ("stdin", "y", (), "", False),
        ("stdout", "y", (), "", False),
        ("", "n", (), "", False),
        ("", "n", ("--yes",), "", True),
    ],
)
def test_restore_needs_an_answer_on_a_terminal_or_the_flag(
    master, backup, *, terminals, answer, flags, variable, restores
):
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, f"{answer}\n".encode())
        streams = {
            n: terminal if n in terminals else subprocess.DEVNULL for n in ("stdin", "stdout")
        }
        command = [sys.executable, "-m", "wherry.cli", "restore", backup, *flags]
        done = subprocess.run(
            [*command, f"--data-dir={master.directory}"],
            env=os.environ | {"WHERRY_YES": variable},
            timeout=180,
            check=False,
            **streams,
        )
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert (done.returncode == 0, TODAY not in read_values(master.store)) == (restores, restores)


def test_restore_recomputes_its_plan_after_confirmation(master, backup):
    keyboard, terminal = os.openpty()
    command = [sys.executable, "-m", "wherry.cli", "restore", backup]

    def read_question():
        said = b""
        while not said.endswith(b"Go on? [y/N]: "):
            assert select.select([keyboard], [], [], 180)[0], said
            said += os.read(keyboard, 4096)
        return said.decode()

    with subprocess.Popen(
        [*command, f"--data-dir={master.directory}"],
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
    ) as restore:
        os.close(terminal)
        try:
            assert "user ann" not in read_question()
            master.write(dict.fromkeys(user("ann")) | {"configmaps/default/later": stored()})
            os.write(keyboard, b"y\n")
            again = read_question()
            os.write(keyboard, b"y\n")
            assert restore.wait(180) == 0
        finally:
            restore.kill()
            os.close(keyboard)
    assert ("lost: configmaps/default/later" in again, TODAY in again) == (True, False)
    assert users_in(master.store) == set()


@needs_etcd
def test_restore_onto_newer_etcd_data_needs_an_explicit_keep_or_replace(master, etcd, tmp_path):
    master.run("restore", master.back_up(), *etcd.flags)
    backup = master.back_up()
    etcd.shell(f"etcdctl put /registry/{TODAY} x; etcdctl del /registry/{next(iter(BOB))}")
    shutil.rmtree(master.directory)
    assert "Add --etcd-objects keep" in master.attempt("restore", backup, "--force")[1]
    assert not master.directory.exists()
    run("restore", backup, "--yes", f"--data-dir={tmp_path}/drill", "--datastore-endpoint=")
    assert users_in(tmp_path / "drill/store") == {"ann"}

    master.run("restore", backup, "--etcd-objects=keep")
    assert TODAY in keys_in(etcd)
    master.run("restore", backup, "--etcd-objects=replace")
    assert (TODAY in keys_in(etcd), "bob" in keys_in(etcd)) == (False, False)

    (kept,) = master.directory.glob("before-restore-*/etcd.snap")
    master.run("restore", kept, "--etcd-objects=replace")
    assert TODAY in keys_in(etcd)

    etcd.shell("etcdctl del '' --from-key; etcdctl put foreign key")
    assert "another cluster or program" in master.attempt("restore", backup)[1]
    assert (
        "all of this cluster"
        in master.attempt("restore", backup, "--etcd-objects=keep", "--force")[1]
    )


@needs_etcd
def test_etcd_takeover_moves_aside_an_empty_local_store(master, etcd, tmp_path):
    master.run("restore", before_move := master.back_up(), *etcd.flags)
    emptied = StoppedMaster(tmp_path / "emptied")
    emptied.write({"namespaces/kube-system": stored("another")})
    (emptied.directory / "store.sock.cluster").write_text("c2")
    emptied.run("restore", before_move, "--etcd-objects=keep", *etcd.flags)
    assert ("bob" in keys_in(etcd), emptied.store.exists()) == (True, False)


@needs_etcd
def test_etcd_takeover_needs_the_newest_encryption_key(master, etcd, tmp_path):
    master.use_keys(write_config(tmp_path, key("old")))
    master.write(BOB | user("ann"))
    backup = master.back_up()
    file = write_config(tmp_path, key("new"))
    master.run("restore", backup, "--keep-credentials", *etcd.flags)
    shutil.rmtree(master.directory)
    file.unlink()
    take_over = ("restore", backup, "--etcd-objects=keep", *etcd.flags)
    assert "lacks the encryption key" in master.attempt(*take_over)[1]
    write_config(tmp_path, key("new"))
    assert "nothing is lost" in master.run(*take_over)


@needs_etcd
def test_etcd_takeover_from_a_pre_encryption_backup_needs_the_key_file(master, etcd, tmp_path):
    backup = master.back_up()
    file = write_config(tmp_path, key("new"))
    master.use_keys(file)
    master.write(BOB | user("ann"))
    master.run("restore", backup, "--keep-credentials", *etcd.flags)
    shutil.rmtree(master.directory)
    restore = ("restore", backup, *etcd.flags)
    shown = master.run(*restore, "--etcd-objects=replace", "--dry-run")
    assert "protection ends: encryption secrets" in shown

    place = master.directory / "encryption.yaml"
    assert f" at {place}," in master.attempt(*restore, "--etcd-objects=keep")[1]
    os.renames(file, place)
    assert "nothing is lost" in master.run(*restore, "--etcd-objects=keep")
    assert f"config={place}\n" in (master.directory / "machine.yaml").read_text()


@needs_etcd
def test_abandoned_etcd_data_is_not_treated_as_current_state(master, etcd):
    master.run("restore", master.back_up(), *etcd.flags)
    master.run("restore", backup := master.back_up(), "--datastore-endpoint=")
    shutil.rmtree(master.directory)
    for choice in ("keep", "replace"):
        shown = master.run("restore", backup, f"--etcd-objects={choice}", "--dry-run")
        assert "has access: user bob" in shown
    etcd.shell("etcdctl put /registry/leases/kube-system/renewed x")
    assert "nothing is lost" in master.run("restore", backup, "--etcd-objects=keep", "--dry-run")


@needs_etcd
def test_store_restored_from_etcd_starts_above_raft_index_1(master, etcd):
    master.run("restore", master.back_up(), *etcd.flags)
    assert "reverted" not in master.run("restore", master.back_up(), "--datastore-endpoint=")
    assert inspect(master.store).newest.index > 1


@needs_etcd
@pytest.mark.parametrize("size", [900_000, pytest.param(4200, marks=pytest.mark.release)])
def test_restore_checks_and_frees_room_in_etcd(master, etcd, size):
    def set_quota(megabytes):
        etcd.kill("e1")
        etcd.start("e1", ETCD_QUOTA_BACKEND_BYTES=str(megabytes << 20))
        etcd.wait()

    master.write(
        {f"configmaps/blog/{n}": stored(data="x" * size) for n in range(9_000_000 // size)}
    )
    restore = ("restore", master.back_up(), *etcd.flags)
    set_quota(16)
    master.run(*restore)
    master.run(*restore)
    before = keys_in(etcd), files_in(master.directory)

    set_quota(8)
    assert "Raise --quota-backend-bytes" in master.attempt(*restore)[1]
    assert not etcd.shell("etcdctl put raises alarm")
    set_quota(16)
    assert "etcd#when-etcd-is-full" in master.attempt(*restore)[1]
    assert (keys_in(etcd), files_in(master.directory)) == before
    assert etcd.shell(etcd.localize(block("export ETCDCTL_API")))
    master.run(*restore)
