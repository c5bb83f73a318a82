"""Which directories of a volume a backup reads in place, and which it copies on the node."""

import math

import pytest

from wherry.agent.moment.plan import MAX_DIRECTORIES, DirectorySummary, plan_volume

OLD = 10
QUIET_SINCE = 20
NEW = 30


def directory(size: int, changed_ns: float, **large: DirectorySummary) -> DirectorySummary:
    total = size + sum(each.size_bytes for each in large.values())
    newest = max([changed_ns, *(each.changed_ns for each in large.values())])
    return DirectorySummary(total, total, newest, 0, large)


PHOTOS = directory(900, OLD)


@pytest.mark.parametrize(
    ("volume", "in_place", "copy_bytes"),
    [
        (directory(1, OLD, photos=PHOTOS), [""], 0),
        (directory(1, NEW, photos=PHOTOS), ["photos"], 1),
        (directory(1, OLD, photos=PHOTOS, db=directory(2, math.inf)), ["photos"], 3),
        (directory(1, OLD, user=directory(4, NEW, photos=PHOTOS)), ["user/photos"], 5),
        (directory(1, NEW, **{"not\udcffutf-8": PHOTOS}), [], 901),
    ],
)
def test_only_directories_that_changed_lately_are_copied(volume, in_place, copy_bytes):
    plan = plan_volume(volume, QUIET_SINCE, in_parts=True)
    assert ([*plan.in_place], plan.copy_bytes) == (in_place, copy_bytes)


def test_export_reads_a_volume_in_place_only_as_a_whole():
    assert not plan_volume(directory(1, OLD, a=PHOTOS), QUIET_SINCE, in_parts=False).needs_copy
    assert plan_volume(directory(1, NEW, a=PHOTOS), QUIET_SINCE, in_parts=False).copy_bytes == 901


def test_of_many_quiet_directories_the_largest_are_read_in_place():
    many = {str(size): directory(size, OLD) for size in range(1, MAX_DIRECTORIES + 3)}
    assert plan_volume(directory(0, NEW, **many), QUIET_SINCE, in_parts=True).copy_bytes == 1 + 2
