"""The record of an interrupted restore has no files, and outlives the kept volumes."""

from msgspec.structs import replace

from support.objects.undo import THEN, kept_files
from wherry.agent.storage.kept.retention import expiry, to_free

DAY_S = 86_400
RESTORED = replace(kept_files(), restored_into="shop/data/u2", size_bytes=10)


def test_record_of_an_interrupted_restore_is_kept_for_30_days():
    assert expiry(RESTORED, keep_s=DAY_S) == THEN + 30 * DAY_S


def test_record_of_an_interrupted_restore_is_not_erased_for_space():
    assert to_free([RESTORED], size_bytes=1, inodes=0) == []
