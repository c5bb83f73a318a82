"""What the owner of a PVC without its files is told, and when the backup add-on learns of it."""

from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from support.objects.undo import THEN, kept_files
from wherry.agent.storage.lost_volume_message import Loss, describe_loss, needs_backup_add_on
from wherry.api.objects import ObjectMeta
from wherry.api.volumes import backup

DUMPS = {backup.COPY: "dump"}
ALLOWED = {backup.ALLOW_EMPTY: "true"}
IN_A_SET = {backup.SET: "wal"}
DISK = Path("/s")


def loss(notes=None, **fields):
    """By default the directory of a local-path volume is gone, and its files have a backup."""
    annotations = {backup.UID: "u"} | (notes or {})
    gone = Loss(
        claim=ObjectMeta(name="db", namespace="shop", uid="u", annotations=annotations),
        namespace_uid="ns",
        node="n1",
        path=DISK / "v",
        state="missing",
        is_local_path=True,
        has_backup=True,
        unmounted_disk=None,
        copies=(),
    )
    return replace(gone, **fields)


def copies(count, namespace_uid="ns"):
    kept = msgspec.structs.replace(kept_files(), namespace_uid=namespace_uid)
    return [msgspec.structs.replace(kept, id=str(n), deleted_at=THEN + n) for n in range(count)]


@pytest.mark.parametrize(
    ("found", "is_needed"),
    [
        (loss(), True),
        (loss(ALLOWED), False),
        (loss(DUMPS), True),
        (loss(DUMPS, unmounted_disk=DISK), False),
        (loss(DUMPS | ALLOWED, unmounted_disk=DISK), True),
    ],
)
def test_add_on_refills_gone_files_and_learns_when_dumps_lose_their_source(found, is_needed):
    assert needs_backup_add_on(found) == is_needed


@pytest.mark.parametrize(
    ("advice", "applies", "does_not_apply"),
    [
        ("If that is lost for good", loss(unmounted_disk=DISK), loss()),
        ("restore db -n shop --empty", loss(DUMPS), loss(DUMPS, is_local_path=False)),
        ("keeps no other files", loss(has_backup=False), loss(has_backup=False, copies=copies(1))),
        ("if wal is lost too", loss(IN_A_SET), loss(IN_A_SET, state="empty")),
        ("is lost too", loss(IN_A_SET), loss()),
        ("newer files", loss(copies=copies(1), was_switched=True), loss(was_switched=True)),
        ("newer files", loss(copies=copies(1), was_switched=True), loss(copies=copies(1))),
        ("--other-namespace", loss(copies=copies(1, "earlier")), loss(copies=copies(1))),
        ("--other-namespace", loss(copies=copies(1, ""), namespace_uid=""), loss(copies=copies(1))),
        ("For earlier ones", loss(copies=copies(3)), loss(copies=copies(2))),
    ],
)
def test_message_gives_only_the_advice_that_applies(advice, applies, does_not_apply):
    assert advice in describe_loss(applies)
    assert advice not in describe_loss(does_not_apply)
