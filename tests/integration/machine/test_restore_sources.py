"""`wherry restore` with each kind of source, on stopped masters."""

import itertools
import json
import os
import shutil
import sys

import pytest

from support.apiserver.encryption_files import key, write_config
from support.clusters.stopped_master import StoppedMaster, read_values, run, stored, user
from support.search import sized
from wherry.api.errors import ConfigError
from wherry.cli.confirmation_flags import ConsentFlags
from wherry.machine.backup.prepare import RestoreRequest
from wherry.machine.backup.steps import restore_machine
from wherry.machine.installer import Installer
from wherry.machine.life_cycle import Stage, stage_of
from wherry.machine.masters.address_files import read_masters, write_masters
from wherry.machine.masters.cluster_file import ClusterFile
from wherry.machine.pki_layout import ClusterHost
from wherry.store.rpc.cluster_pin import pin_file, read_pin
from wherry.store.tools.inspection import inspect, replay_to_state

TODAY = "configmaps/default/today"
BOB = "serviceaccounts/wherry-users/bob"


@pytest.fixture
def master(tmp_path):
    """One of two masters, which has removed bob and written TODAY since it was saved."""
    made = StoppedMaster(tmp_path / "m1")
    masters = (ClusterHost("m1", "127.0.0.1"), ClusterHost("m2", "127.0.0.2"))
    write_masters(made.directory, ClusterFile(masters, {"ports-from": made.port}))
    made.write(user("bob"))
    made.back_up().rename(tmp_path / "archive")
    made.save_snapshot(tmp_path / "snapshot")
    made.write(dict.fromkeys(user("bob")) | {TODAY: stored()})
    return made


def is_killed(effect, *words):
    """Run `wherry` in a child that dies just before its so-manieth change of a directory."""
    if pid := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        assert code in (0, 9)
        return code == 9
    left = itertools.count(effect, -1)

    def die(event, arguments):
        is_write = event == "open" and isinstance(arguments[2], int) and arguments[2] & os.O_CREAT
        if (is_write or event in ("os.rename", "os.remove", "os.mkdir")) and not next(left):
            os._exit(9)

    try:
        sys.addaudithook(die)
        os._exit(run(*words)[0])
    finally:
        os._exit(1)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("source", ["archive", "snapshot", "m1/store"])
def test_restore_that_is_killed_at_any_step_ends_well_when_run_again(master, tmp_path, source):
    master.run("restore", tmp_path / source, "--dry-run")  # imports it
    shutil.copytree(master.directory, tmp_path / "copy")
    keys = (master.directory / "pki/ca.key").read_bytes()
    revision = replay_to_state(inspect(master.store))[1].revision
    words = ("restore", tmp_path / source, "--yes", f"--data-dir={master.directory}")
    stride = sized(13, release=1) if source == "archive" else 1  # it writes fifty files
    for effect in itertools.count(0, stride):
        shutil.rmtree(master.directory)
        shutil.copytree(tmp_path / "copy", master.directory)
        if not is_killed(effect, *words):
            break
        if stage_of(master.directory) is not Stage.RESTORING:  # `wherry up` would start it
            assert inspect(master.store).meta.cluster == read_pin(pin_file(f"{master.store}.sock"))
        assert run(*words)[0] == 0, effect
        found = inspect(master.store)
        values = read_values(master.store)
        assert (TODAY in values, BOB in values) == (source == "m1/store", False), effect
        assert found.meta.cluster == read_pin(pin_file(f"{master.store}.sock")), effect
        assert replay_to_state(found)[1].revision > revision + 10**9, effect
        assert [each.name for each in read_masters(master.directory).masters] == ["m1"], effect
        assert TODAY in read_values(master.directory / "store.replaced-1"), effect
        assert (master.directory / "pki/ca.key").read_bytes() == keys, effect
        assert stage_of(master.directory) is not Stage.RESTORING, effect
    assert effect > 8


@pytest.mark.parametrize("source", ["archive", "snapshot", "m1/store"])
def test_without_a_terminal_nothing_is_lost(master, tmp_path, source):
    code, said = run("restore", tmp_path / source, f"--data-dir={master.directory}")
    assert (code, "Add --yes" in said) == (2, True)
    assert not list(master.directory.glob("*re[ps][lt]*"))


def test_a_restore_is_taken_back_from_the_store_that_it_has_kept(master, tmp_path):
    said = master.run("restore", tmp_path / "snapshot")
    assert f"is kept in {master.directory}/store.replaced-1." in said
    assert f"undeleted: {TODAY}" in master.run("restore", master.directory / "store.replaced-1")
    assert TODAY in read_values(master.store)


def test_a_second_run_names_the_store_that_the_first_has_kept(master, tmp_path):
    master.run("restore", tmp_path / "snapshot")
    assert f"have kept {master.directory}/store.replaced-1." in master.run(
        "restore", tmp_path / "snapshot"
    )


def test_the_archive_of_another_cluster_is_called_that(tmp_path):
    archive = StoppedMaster(tmp_path / "a").back_up()
    fresh = StoppedMaster(tmp_path / "b")
    fresh.write({"namespaces/kube-system": stored("another")})
    os.utime(fresh.directory / "pki/ca.crt", (2**31, 2**31))
    assert "lost: the cluster that is here now" in fresh.run("restore", archive)


def test_a_damaged_survivor_names_its_snapshot(master):
    next(master.store.glob("*.wal")).write_bytes(b"x" * 600)
    code, said = master.attempt("restore", master.store)
    assert code == 2
    master.run("restore", said.rpartition("snapshot is ")[2])
    assert TODAY in read_values(master.store)


def test_a_master_keeps_its_name_when_it_restores_anothers_archive(master, tmp_path):
    other = tmp_path / "m2"
    run("restore", tmp_path / "archive", "--yes", f"--data-dir={other}", "--name=m2")
    said = run("restore", master.back_up(), "--yes", f"--data-dir={other}")[1]
    assert "Restored master m2 " in said


@pytest.mark.parametrize("flag", ["--name=n", "--address=127.0.0.9", "--datastore-endpoint="])
def test_a_snapshot_changes_no_setting(master, tmp_path, flag):
    code, said = master.attempt("restore", tmp_path / "snapshot", flag)
    assert (code, "archive" in said, TODAY in read_values(master.store)) == (2, True, True)


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_database_keeps_the_status_that_names_its_primary(master, tmp_path, is_encrypted):
    def objects(primary):
        custom = {"apiVersion": "example.com/v1", "status": {"primary": primary}}
        claim = {"metadata": {"uid": "pvc", "ownerReferences": [{"uid": "db"}]}}
        return {
            "example.com/databases/blog/db": stored("db", spec=primary, **custom),
            "example.com/certs/blog/cert": stored("cert", **custom),
            "persistentvolumeclaims/blog/db-1": claim,
        }

    if is_encrypted:
        file = write_config(tmp_path, key("k"))
        file.write_text(file.read_text().replace("secrets", "databases.example.com"))
        master.use_keys(file)
    master.write(objects("db-1"))
    master.save_snapshot(tmp_path / "before-failover")
    master.write(objects("db-2"))
    said = master.run("restore", tmp_path / "before-failover")
    assert "stays: status of example.com/databases/blog/db;" in said
    assert "reverted: status of example.com/certs/blog/cert" in said
    value = read_values(master.store)["example.com/databases/blog/db"]
    if is_encrypted:
        assert value.startswith(b"k8s:enc:")
        assert "stays: status" in master.run("restore", tmp_path / "before-failover", "--dry-run")
    else:
        assert (json.loads(value)["spec"], json.loads(value)["status"]) == (
            "db-1",
            {"primary": "db-2"},
        )


@pytest.mark.parametrize(
    ("marker", "is_rehearsal", "rehearse", "refusal"),
    [
        ("another", False, False, "is for an empty machine"),
        (None, True, False, "began with --rehearse"),
        (None, False, True, "began without --rehearse"),
    ],
)
def test_an_installing_restore_continues_only_itself(
    master, tmp_path, *, marker, is_rehearsal, rehearse, refusal
):
    source = tmp_path / "archive"
    (master.directory / "recovery.unfinished").write_text(marker or str(source))
    if is_rehearsal:
        (master.directory / "rehearsal").touch()
    with pytest.raises(ConfigError, match=refusal):
        restore_machine(
            *(source, master.directory, RestoreRequest(rehearse=rehearse), ConsentFlags(), print),
            installer=Installer(installs=True),
        )
