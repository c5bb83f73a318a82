"""Only the same lock in the same boot has the same id."""

import os
import shutil
import subprocess

import pytest

from wherry.machine.lock import lock_data_directory
from wherry.process.inherited_lock import inherited_lock_id


def id_while_locked(directory, *boot_id_file, **machine):
    with lock_data_directory(directory, "wherry up"):
        return inherited_lock_id(directory, *boot_id_file, **machine)


def test_next_holder_of_the_directory_has_the_same_id(tmp_path):
    assert id_while_locked(tmp_path) == id_while_locked(tmp_path) != ""


def test_copy_at_the_same_path_has_another_id(tmp_path):
    original = id_while_locked(tmp_path / "data")
    (tmp_path / "data").rename(tmp_path / "original")
    shutil.copytree(tmp_path / "original", tmp_path / "data")
    assert id_while_locked(tmp_path / "data") not in (original, "")


def test_another_boot_has_another_id(tmp_path):
    (tmp_path / "boot_id").write_text("of a clone\n")
    assert id_while_locked(tmp_path, tmp_path / "boot_id") not in (id_while_locked(tmp_path), "")


@pytest.mark.parametrize(
    ("masters", "before", "after", "is_same"),
    [
        pytest.param("a", "192.0.2.1", "192.0.2.1", True, id="lone master"),
        pytest.param("a", "192.0.2.1", "192.0.2.2", False, id="its clone at another address"),
        pytest.param("a", "", "", False, id="lone master on etcd"),
        pytest.param("a b c", "192.0.2.1", "192.0.2.1", False, id="one of three"),
    ],
)
def test_only_a_lone_master_with_a_store_keeps_its_id_across_boots(
    tmp_path, masters, before, after, is_same
):
    names = tmp_path / "masters"
    names.write_text(masters)
    (tmp_path / "boot_id").write_text("the next\n")
    first = id_while_locked(tmp_path, masters=names, store_address=before)
    second = id_while_locked(tmp_path, tmp_path / "boot_id", masters=names, store_address=after)
    assert (first == second) is is_same


def test_system_without_a_boot_id_has_none(tmp_path):
    assert id_while_locked(tmp_path, tmp_path / "missing") == ""


@pytest.mark.parametrize("name", ["", "missing"])
def test_process_without_the_lock_has_none(tmp_path, name):
    assert inherited_lock_id(tmp_path / name) == ""


def test_open_directory_that_another_has_locked_is_no_proof(tmp_path):
    own = os.open(tmp_path, os.O_RDONLY)
    command = ["flock", tmp_path, "sh", "-c", "echo locked; read _"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"locked\n"
        assert inherited_lock_id(tmp_path) == ""
    os.close(own)
