"""The files, flags and notes with which `wherry restore` makes a single master of a backup."""

import re
from pathlib import PurePath

import pytest

from wherry.api.errors import ConfigError
from wherry.machine.backup.archive_metadata import LAST_START, BackupContents
from wherry.machine.backup.restore_plan import (
    KeptFromPresent,
    first_revision,
    plan_lone_master,
    plan_restored_files,
)
from wherry.machine.data_directory import FORMER_MASTERS, RESERVED
from wherry.machine.datastore.flags import ENDPOINT, Datastore
from wherry.machine.masters.cluster_file import (
    FILE_NAME,
    ClusterFile,
    format_cluster,
    parse_cluster_file,
)
from wherry.machine.pki_layout import ClusterHost

M1 = ClusterHost("m1", "10.0.0.1")
M2 = ClusterHost("m2", "10.0.0.2")
ETCD = {ENDPOINT: "http://10.0.0.9:2379"}
OUTSIDE = {"/etc/audit.yaml": "files/etc/audit.yaml"}


def plan(
    files=None,
    host=M1,
    *,
    flags=None,
    named=None,
    all_flags=True,
    has_key=True,
    in_place=False,
    **more,
):
    saved = BackupContents(
        release="0.5.0",
        saved_at=0,
        name=M1.name,
        address=M1.address,
        directory="/old",
        flags=flags or {},
        all_flags=all_flags,
        named=named or {},
        referring=(),
    )
    files = ({"pki/ca.key": b""} if has_key else {}) | (files or {})
    return plan_restored_files(saved, files, host, PurePath("/new"), in_place=in_place, **more)


@pytest.mark.parametrize("name", [f"{RESERVED[0]}/a", "pki/ca.key/a"])
def test_archive_with_a_file_that_no_backup_has_is_refused(name):
    with pytest.raises(ConfigError, match="never saves"):
        plan({name: b""})


@pytest.mark.parametrize(("host", "kept"), [(M1, {"ipv6-address": "fd00::1"}), (M2, {})])
def test_flags_follow_the_data_directory_and_leave_the_old_machines_addresses(host, kept):
    flags = {"data-dir": "/old", "ipv6-address": "fd00::1", "a": "/old/a", "b": ["/old/b"], "c": 1}
    assert plan(host=host, flags=flags).flags == {
        "a": "/new/a",
        "b": ["/new/b"],
        "c": 1,
        "name": host.name,
        "address": host.address,
        **kept,
    }


@pytest.mark.parametrize(
    ("in_place", "path"), [(True, "/etc/audit.yaml"), (False, "/new/files/etc/audit.yaml")]
)
def test_file_from_outside_the_data_directory_is_copied_unless_it_is_in_place(in_place, path):
    named = OUTSIDE | {"/etc/unsaved": "files/etc/unsaved", "/old/pki/ca.key": "pki/ca.key"}
    flags = {"audit": "/etc/audit.yaml"}
    found = plan({"files/etc/audit.yaml": b""}, flags=flags, named=named, in_place=in_place)

    assert found.flags["audit"] == path
    assert "pki/ca.key" in found.files
    assert ("files/etc/audit.yaml" in found.files) != in_place
    assert found.notes == (() if in_place else (f"/etc/audit.yaml is restored as {path}.",))


@pytest.mark.parametrize(("datastore", "flags"), [(None, ETCD), (Datastore(), {})])
def test_saved_etcd_is_used_unless_another_datastore_is_given(datastore, flags):
    shared = {"service-cidr": "10.96.0.0/16"}
    files = {FILE_NAME: format_cluster(ClusterFile((M1,), shared | ETCD))}
    found = plan(files, flags=ETCD, kept=KeptFromPresent(datastore))

    assert found.flags == flags | {"name": "m1", "address": "10.0.0.1"}
    assert parse_cluster_file(found.files[FILE_NAME]).flags == shared | flags


@pytest.mark.parametrize("stays", [False, True])
def test_other_masters_must_stay_stopped_unless_the_cluster_goes_on_in_its_etcd(stays):
    both = ClusterFile((M1, M2))
    found = plan({FILE_NAME: format_cluster(both)}, old=both, kept=KeptFromPresent(masters=stays))

    assert (b"m2" in found.files[FORMER_MASTERS]) != stays
    assert b"m1" not in found.files[FORMER_MASTERS]
    assert ["To bring back m2" in note for note in found.notes] == ([] if stays else [True])


def test_restore_on_another_master_says_only_that_clients_need_the_new_address():
    [note] = plan({FILE_NAME: format_cluster(ClusterFile((M1, M2)))}, M2).notes
    assert "still use 10.0.0.1" in note


def test_backup_without_flags_says_so_and_records_no_last_start():
    found = plan(all_flags=False)
    assert found.notes == ("The backup lacks the flags of 'wherry up': give it those that it had.",)
    assert LAST_START not in found.files
    assert LAST_START in plan().files


def test_backup_without_the_key_of_the_ca_says_so():
    assert "lacks pki/ca.key" in plan(has_key=False).notes[0]


@pytest.mark.parametrize(
    ("host", "masters", "returning"),
    [(M2, (M1, M2), ["m1"]), (ClusterHost("new", "10.0.0.3"), (M1, M2), ["m2"]), (M1, (M1,), [])],
    ids=["on another master", "in the place of the saved one", "on the only one"],
)
def test_note_names_the_masters_that_have_to_join_again(host, masters, returning):
    notes = "".join(plan(host=host, old=ClusterFile(masters)).notes)
    assert re.findall(r"To bring back (.*), run there", notes) == returning


def test_lone_master_records_the_others_and_says_how_they_return():
    found = plan_lone_master(ClusterFile((M1, M2)), M1, has_keys=True)
    assert parse_cluster_file(found.files[FILE_NAME]).masters == (M1,)
    assert parse_cluster_file(found.files[FORMER_MASTERS]).masters == (M2,)
    [note] = found.notes
    assert "To bring back m2, run" in note


@pytest.mark.parametrize("has_keys", [True, False])
def test_master_that_was_alone_is_told_only_if_it_gets_new_keys(has_keys):
    found = plan_lone_master(ClusterFile((M1,)), M1, has_keys=has_keys)
    assert list(found.files) == [FILE_NAME]
    assert ["has no keys" in note for note in found.notes] == ([] if has_keys else [True])


@pytest.mark.parametrize("saved", [4_999_999, 5_000_000, 5_000_001])
def test_first_revision_is_above_the_saved_one_whatever_the_clock_says(saved):
    assert first_revision(saved, now_s=5) > saved
