"""Which PersistentVolume a restore may give to an unbound PVC."""

import pytest

from support.controllers.one_pass import view
from support.objects.claims import storage_class
from support.objects.volume_states import free_pv, pending_pvc, pv
from wherry.addons.backup.restore_target import BackupOrigin, choose_volume, is_bound_by_chance
from wherry.addons.backup.views import TaskError
from wherry.api.objects.storage import (
    BOUND_BY_CONTROLLER,
    IS_DEFAULT_CLASS,
    NO_PROVISIONER,
    PROVISIONED_BY,
)
from wherry.api.volumes.backup import SAVED

FROM_V = BackupOrigin("old", "v")
PROVISIONED = BackupOrigin("old")
NAMED = pending_pvc(volumeName="v")
IN_CLASS = pending_pvc(storageClassName="a")
LATE = storage_class("a")
NOW = storage_class("a", volumeBindingMode="Immediate")
DEFAULT = storage_class("z", meta={"annotations": {IS_DEFAULT_CLASS[0]: "true"}})


def choose(pvc, origin, volume=None, of_class=None):
    volumes = {"v": view(volume)} if volume else {}
    return choose_volume(view(pvc), origin, volumes, [view(of_class)] if of_class else [])


@pytest.mark.parametrize(
    ("pvc", "origin", "volume", "of_class", "chosen"),
    [
        (NAMED, PROVISIONED, free_pv(), None, "v"),
        (NAMED, PROVISIONED, pv("Available", ""), None, "v"),
        (pending_pvc(), PROVISIONED, pv("Available", ""), None, ""),
        (pending_pvc(), FROM_V, free_pv(), None, "v"),
        (pending_pvc(), PROVISIONED, free_pv(notes={SAVED: "old"}), None, "v"),
        (pending_pvc(), PROVISIONED, None, DEFAULT, ""),
        (IN_CLASS, PROVISIONED, None, NOW, ""),
        (IN_CLASS, PROVISIONED, free_pv(storageClassName="a"), LATE, ""),
    ],
)
def test_restore_takes_a_named_reserved_former_or_new_volume(pvc, origin, volume, of_class, chosen):
    assert choose(pvc, origin, volume, of_class) == chosen


@pytest.mark.parametrize(
    ("pvc", "origin", "volume", "of_class", "refusal"),
    [
        (NAMED, FROM_V, pv(claim_name="other"), None, "belongs to another PVC now"),
        (pending_pvc(), FROM_V, pv(claim_name="other"), None, "belongs to another PVC now"),
        (NAMED, FROM_V, None, None, "does not exist"),
        (NAMED, FROM_V, pv("Released", "old"), None, "is Released"),
        (NAMED, FROM_V, free_pv(size="1Mi"), None, "does not fit"),
        (pending_pvc(), FROM_V, free_pv(notes={SAVED: "other"}), None, "has no StorageClass"),
        (IN_CLASS, PROVISIONED, None, DEFAULT, "has no StorageClass"),
        (
            IN_CLASS,
            PROVISIONED,
            None,
            storage_class("a", provisioner=NO_PROVISIONER),
            "has no StorageClass",
        ),
        (IN_CLASS, PROVISIONED, free_pv(storageClassName="a"), NOW, "would bind volume v"),
    ],
)
def test_restore_refuses_a_volume_that_may_hold_other_data(pvc, origin, volume, of_class, refusal):
    with pytest.raises(TaskError, match=refusal):
        choose(pvc, origin, volume, of_class)


BY_BINDER = {BOUND_BY_CONTROLLER: "yes"}


@pytest.mark.parametrize(
    ("name", "notes", "expected"),
    [
        ("w", BY_BINDER, True),
        ("w", {}, False),
        ("v", BY_BINDER, False),
        ("w", BY_BINDER | {SAVED: "c"}, False),
        ("w", BY_BINDER | {PROVISIONED_BY: "p"}, True),
        ("pvc-c", BY_BINDER | {PROVISIONED_BY: "p"}, False),
        ("pvc-c", BY_BINDER, True),
    ],
)
def test_volume_is_bound_by_chance_unless_a_user_a_backup_or_a_provisioner_links_it(
    name, notes, expected
):
    claim = view(pending_pvc(notes=BY_BINDER)).metadata
    assert is_bound_by_chance(view(pv(name=name, notes=notes)), claim, FROM_V) == expected
