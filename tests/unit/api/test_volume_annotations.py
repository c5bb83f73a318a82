"""The annotations by which commands, controllers and agents share local-path volumes."""

import pytest

from support.controllers.one_pass import view
from support.objects.volume_states import bound_pvc, pv
from wherry.api import local_path
from wherry.api.volumes import backup
from wherry.api.volumes.claim_hold import HOLD, NEXT, Record, annotation_patch, why_held
from wherry.api.volumes.kept import KEEP, RESTORING, is_exempt, owner_key


@pytest.mark.parametrize(
    ("notes", "volume", "reason"),
    [
        ({}, None, ""),
        ({}, pv(), ""),
        ({HOLD: '{"reason": "a move"}'}, pv(), "is held for a move"),
        ({HOLD: "unreadable"}, pv(), "is held for an unknown holder"),
        ({RESTORING: "1"}, pv(), "has an unfinished restore of kept files"),
        ({}, pv(notes={NEXT: "{}"}), "is held for a change of its directory"),
    ],
)
def test_hold_restore_and_move_keep_new_pods_off_a_pvc(notes, volume, reason):
    why = why_held(view(bound_pvc(notes=notes)).metadata, view(volume))
    assert why.removeprefix('persistentvolumeclaim "c" ') == reason


@pytest.mark.parametrize(("record", "text"), [(Record("1"), '{"id":"1"}'), (None, None)])
def test_patch_sets_or_removes_a_hold(record, text):
    assert annotation_patch(HOLD, record) == {"metadata": {"annotations": {HOLD: text}}}


def test_volume_can_opt_out_of_being_kept_after_its_deletion():
    assert is_exempt(view(pv(notes={KEEP: "false"})))
    assert not is_exempt(view(pv()))


@pytest.mark.parametrize(
    ("root", "path"), [("/storage/", "/storage/v.1"), ("storage", ""), ("", "")]
)
def test_volume_directory_lies_only_below_an_absolute_root(root, path):
    assert local_path.directory({local_path.DIRECTORY: root}, "v", "1") == path


def test_only_reclaim_annotations_of_a_node_ask_for_a_deletion():
    notes = {local_path.RECLAIM + "v": "requested", "other": "requested"}
    assert local_path.reclaims(notes) == {"v": "requested"}


def test_copied_manifest_keeps_its_owners_choices_but_not_the_state_of_another_pvcs_backup():
    claim = view(bound_pvc(notes={backup.UID: "other", backup.LAST: "then", backup.STOP: "true"}))
    own = backup.own_annotations(claim.metadata)
    assert backup.STOP in own
    assert backup.LAST not in own


@pytest.mark.parametrize(("claim_uid", "key"), [("u", "v/u"), (None, "v/")])
def test_owner_of_files_is_a_volume_with_the_uid_of_its_pvc(claim_uid, key):
    assert owner_key(view(pv(claim_uid=claim_uid))) == key
