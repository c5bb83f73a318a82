"""Which of a node's directories are listed as kept, whose they are, and which may return."""

import pytest
from msgspec.structs import replace

from support.controllers.one_pass import view
from support.objects.undo import kept_files
from support.objects.volume_states import CSI, pv
from wherry.api import local_path
from wherry.api.objects.storage import PROVISIONED_BY
from wherry.api.volumes.claim_hold import NEXT
from wherry.api.volumes.old_directories import without_used_directories

DELETED = kept_files()
DISPLACED = kept_files(expires_at=None)
OLD = replace(DISPLACED, volume="v", claim_uid="c", directory="/s/v", in_place=True)
UNNAMED = replace(OLD, namespace="", claim="")


def local(node, path, moves_to="", **more):
    notes = {PROVISIONED_BY: local_path.PROVISIONER, local_path.OWNER: node}
    if moves_to:
        notes[NEXT] = f'{{"node": "{moves_to}", "path": "/s/v"}}'
    return pv(notes=notes, local={"path": path}, **more)


@pytest.mark.parametrize(
    ("entry", "volume", "is_listed"),
    [
        (OLD, local("n1", "/s/v"), False),
        (OLD, local("n1", "/s/v.a"), True),
        (OLD, local("n2", "/s/v"), True),
        (OLD, local("n2", "/s/v.a", moves_to="n1"), False),
        (OLD, local("n2", "/s/v.a", moves_to="n3"), True),
        (OLD, pv(hostPath={"path": "/s/v/static"}), False),
        (OLD, pv(csi=CSI), True),
        (replace(OLD, in_place=False), local("n1", "/s/v"), True),
    ],
)
def test_directory_that_a_volume_has_or_is_moved_to_is_not_listed(entry, volume, is_listed):
    assert bool(without_used_directories([entry], "n1", [view(volume)])) == is_listed


@pytest.mark.parametrize(
    ("entry", "claim_uid", "named"),
    [
        (UNNAMED, "c", ("default", "c")),
        (UNNAMED, "another", ("", "")),
        (replace(UNNAMED, claim_uid=""), None, ("", "")),
        (replace(UNNAMED, in_place=False), "c", ("", "")),
        (OLD, "c", (OLD.namespace, OLD.claim)),
    ],
)
def test_directory_without_a_record_is_named_after_the_pvc_that_still_has_its_volume(
    entry, claim_uid, named
):
    volume = view(local("n2", "/s/v.a", claim_uid=claim_uid))
    [listed] = without_used_directories([entry], "n1", [volume])
    assert (listed.namespace, listed.claim) == named


@pytest.mark.parametrize(
    ("claim_uid", "expected"), [("u1", True), ("u0", True), ("1", False), ("u2", False)]
)
def test_files_have_belonged_to_their_last_pvc_and_to_those_before_an_undo(claim_uid, expected):
    assert replace(DELETED, former_owners=("v/u0",)).has_belonged_to(claim_uid) == expected


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        (DELETED, True),
        (OLD, True),
        (DISPLACED, False),
        (replace(DELETED, restored_into="shop/data/u2"), False),
    ],
)
def test_files_may_return_unless_a_restore_has_replaced_or_taken_them(entry, expected):
    assert entry.may_return == expected
