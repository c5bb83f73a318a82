"""Where an undo finds the data of a deleted PVC, and what it says if there is none."""

import pytest
from msgspec import structs

from support.objects.undo import PROVISIONED, PVC, THEN, backup_notes, kept_files, pvc, ref, volume
from wherry.api.volumes import backup
from wherry.api.volumes.kept import RESTORED_FROM
from wherry.undo.pvc_data_source import (
    BackupSource,
    DeletedClaim,
    RetainedVolume,
    data_source,
    describe_copy,
    has_backup_of,
    has_files_of,
    last_files,
)
from wherry.undo.user_written_fields import UNDONE, UNDONE_BACKUP

SAVED = pvc(notes=backup_notes())
BACKUP = BackupSource("u1", THEN - 3600, "")
FAILED = volume("Delete", status={"phase": "Failed"})
INHERITED = {UNDONE_BACKUP: "u0 2027-01-15T08:00:00Z"}
SOURCES = {
    "never bound": (DeletedClaim(pvc(phase="Pending"), volume()), None),
    "volume first": (DeletedClaim(SAVED, volume(), kept=kept_files()), RetainedVolume(volume())),
    "volume without claimRef": (
        DeletedClaim(SAVED, volume(holder=None)),
        RetainedVolume(volume(holder=None)),
    ),
    "volume that could not be deleted": (DeletedClaim(SAVED, FAILED), RetainedVolume(FAILED)),
    "terminating volume": (DeletedClaim(SAVED, volume(deleting=True)), BACKUP),
    "kept files": (DeletedClaim(SAVED, deleted_volume=volume(), kept=kept_files()), kept_files()),
    "deleted Retain volume": (
        DeletedClaim(SAVED, deleted_volume=volume()),
        RetainedVolume(volume(), is_deleted=True),
    ),
    "deleted Delete volume": (DeletedClaim(SAVED, deleted_volume=volume("Delete")), BACKUP),
    "backup of the predecessor": (
        DeletedClaim(pvc(notes=INHERITED | {backup.UID: "u1", backup.COPY: "dump"})),
        BackupSource("u0", THEN, ""),
    ),
    "own backup before the predecessor's": (
        DeletedClaim(pvc(notes=INHERITED | backup_notes())),
        BACKUP,
    ),
}


@pytest.mark.parametrize(("found", "source"), SOURCES.values(), ids=SOURCES)
def test_newest_copy_of_the_data_is_chosen(found, source):
    assert data_source(PVC, found, has_backups=True) == source


TAKEN = volume(holder=ref(PVC.kind, "logs", "other"), holder_uid="u9", name="v")


@pytest.mark.parametrize(
    ("found", "reason"),
    [
        (DeletedClaim(pvc()), "the data is gone"),
        (DeletedClaim(pvc(), unchecked="node-1 is down"), "node-1 is down, and it has no backup"),
        (DeletedClaim(pvc(), volume("Delete", name="v")), "its volume v is still being deleted"),
        (
            DeletedClaim(pvc(), volume(holder=None, name="v", deleting=True)),
            "its volume v is still",
        ),
        (DeletedClaim(pvc(), TAKEN), "its volume v was given to PVC logs in other, and it has no"),
        (DeletedClaim(SAVED), "it has a backup, but the add-on is off"),
        (DeletedClaim(SAVED, unchecked="node-1 is down"), "node-1 is down; it has a backup, but"),
    ],
)
def test_lost_data_is_explained(found, reason):
    assert data_source(PVC, found, has_backups=False).reason.startswith(reason)


@pytest.mark.parametrize(
    ("copy", "text"),
    [
        (RetainedVolume(volume(name="v")), "its retained volume v"),
        (BACKUP, "its backup of 2027-01-15T07:00:00Z"),
        (kept_files(), "the files that node node-1 keeps until 2027-01-16T08:00:00Z"),
        (kept_files(expires_at=None), "the files that node node-1 keeps"),
    ],
)
def test_place_of_the_data_is_named(copy, text):
    assert describe_copy(copy) == text


@pytest.mark.parametrize(
    ("present", "former_volume", "expected"),
    [
        (pvc(uid="u2"), PROVISIONED, True),
        (pvc(uid="u2", volume="other"), PROVISIONED, False),
        (pvc(uid="u2", volume="other", notes={RESTORED_FROM: "u1"}), PROVISIONED, True),
        (pvc(uid="u2", volume=""), "", False),
    ],
)
def test_new_pvc_has_the_former_files_by_its_volume_or_a_restore(present, former_volume, expected):
    assert has_files_of(present, pvc(volume=former_volume)) == expected


@pytest.mark.parametrize(
    ("notes", "expected"),
    [
        ({UNDONE: "u1"} | INHERITED, True),
        ({UNDONE: "u1"}, False),
        ({UNDONE: "u0"} | INHERITED, False),
    ],
)
def test_new_pvc_has_the_former_backup_only_after_its_restore_has_ended(notes, expected):
    assert has_backup_of(pvc(uid="u2", notes=notes), pvc()) == expected


def files(**fields):
    return structs.replace(kept_files(), **fields)


def deleted_volume(policy):
    found = volume(policy)
    found["spec"]["local"] = {"path": "/volumes/data"}
    return found


DISPLACED = {"expires_at": None}
LEFT_BEHIND = DISPLACED | {"directory": "/volumes/data"}
OF_AN_HEIR = {"claim_uid": "u2", "former_owners": kept_files().owners}
LAST_FILES = {
    "its own": ({}, None, True),
    "of another PVC of its name": ({"claim_uid": "u2"}, None, False),
    "displaced by a restore": (DISPLACED, None, False),
    "directory that the node never deleted": (LEFT_BEHIND, deleted_volume("Delete"), True),
    "directory of a Retain volume, which returns": (LEFT_BEHIND, deleted_volume("Retain"), False),
    "directory from before a move": (
        DISPLACED | {"directory": "/old/data"},
        deleted_volume("Delete"),
        False,
    ),
    "of its heir": (OF_AN_HEIR, None, True),
    "of another PVC's heir": (OF_AN_HEIR | {"former_owners": ("v/u0",)}, None, False),
    "of its heir in another namespace": (OF_AN_HEIR | {"namespace": "other"}, None, False),
    "displaced from its heir": (OF_AN_HEIR | DISPLACED, None, False),
}


@pytest.mark.parametrize(("fields", "deleted", "are_last"), LAST_FILES.values(), ids=LAST_FILES)
def test_pvc_gets_only_kept_files_that_nothing_has_replaced(fields, deleted, are_last):
    listed = files(**fields)
    found = last_files(DeletedClaim(pvc(), deleted_volume=deleted), [listed])
    assert found == (listed if are_last else None)


def test_newest_of_the_kept_files_are_the_last_ones():
    newest = files(id="2", **OF_AN_HEIR)
    assert last_files(DeletedClaim(pvc()), [files(), newest]) == newest


GONE = "the data is gone: its volume was deleted, no node keeps its files"
OTHER_FILES = (
    "its volume was deleted, no node keeps its last files, and it has no backup. "
    "'wherry volume list --kept -n shop' shows other files of that name"
)
OWN_FILES = (
    f"{OTHER_FILES}. For its own files of 2027-01-15T08:00:00Z: "
    "wherry volume restore data -n shop --kept --replace --id 1"
)
LOSSES = {
    "no files": ({}, f"{GONE}, and it has no backup"),
    "erased": (
        {"erasure": "the disk was full"},
        f"{GONE} (the disk was full), and it has no backup",
    ),
    "files of another PVC": ({"other_files": [files(claim_uid="u2")]}, OTHER_FILES),
    "older files": (
        {"other_files": [files(**DISPLACED)], "namespace_uid": "ns"},
        f"{OWN_FILES}. Then repeat this undo",
    ),
    "older files of an earlier namespace": (
        {"other_files": [files(**DISPLACED)], "namespace_uid": "ns2"},
        f"{OWN_FILES} --other-namespace. Then repeat this undo",
    ),
}


@pytest.mark.parametrize(("fields", "reason"), LOSSES.values(), ids=LOSSES)
def test_data_is_called_gone_only_if_no_node_has_other_files_of_the_pvc(fields, reason):
    assert data_source(PVC, DeletedClaim(pvc(), **fields), has_backups=True).reason == reason
