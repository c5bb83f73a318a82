"""Which kept volumes a node gives up for space, for their number and for their age."""

import pytest
from msgspec.structs import replace

from support.objects.undo import THEN, kept_files
from wherry.agent.storage.kept import retention
from wherry.agent.storage.kept.retention import Shortage, Shortages, expiry, over_limit, to_free

DAY_S = 86_400
NOW_S = 10 * 3600
OLD = 0
FRESH = NOW_S - 600
RESTORED = replace(kept_files(), restored_into="shop/data/u2", size_bytes=10)


def entry(name, size_bytes, uptime_s=OLD):
    """The entry `name` is in the namespace of its first letter."""
    times = {"deleted_at": THEN + uptime_s, "uptime_s": uptime_s}
    return replace(kept_files(), id=name, namespace=name[0], size_bytes=size_bytes, **times)


def erased(volumes, near_since_s=NOW_S, **lacking):
    shortages = Shortages(**{level: Shortage(size) for level, size in lacking.items()})
    return [each.id for each in to_free(volumes, shortages, NOW_S, near_since_s)]


def test_record_of_an_interrupted_restore_is_kept_for_30_days():
    assert expiry(RESTORED, DAY_S, THEN, 0) == THEN + 30 * DAY_S


def test_record_of_an_interrupted_restore_is_not_erased_for_space():
    assert erased([RESTORED], margin=1, near=1) == []


def test_fresh_deletion_goes_after_the_old_volumes_of_all_namespaces():
    volumes = [entry("db", 1000, FRESH), entry("a", 5), entry("b", 4)]
    assert erased(volumes, margin=100, near=7) == ["a", "b"]
    assert erased(volumes, margin=100, near=10) == ["db"]


def test_fresh_deletion_stays_until_eviction_is_near():
    assert erased([entry("db", 1000, FRESH)], margin=500) == []
    assert erased([entry("db", 1000)], margin=500) == ["db"]


def test_no_old_volume_goes_for_a_margin_that_fresh_ones_take_up():
    assert erased([entry("filler", 1000, FRESH), entry("a", 600)], margin=500) == []


def test_nothing_is_erased_that_cannot_end_the_shortage():
    assert erased([entry("a", 4)], margin=900, near=500, eviction=400) == []
    assert erased([entry("a1", 4), entry("a2", 600, 1)], margin=500) == ["a2"]
    assert erased([entry("a1", 4), entry("a2", 500, 1)], margin=500) == ["a2"]


@pytest.mark.parametrize("level", ["eviction", "store"])
def test_volumes_go_for_a_lower_level_that_they_can_reach(level):
    lacking = {"margin": 900, "near": 500, "eviction": 400} | {level: 90}
    assert erased([entry("a", 100, FRESH)], **lacking) == ["a"]


def test_tenant_who_fills_the_disk_and_deletes_that_volume_loses_it_herself():
    volumes = [entry("filler", 1000, FRESH), entry("a", 600)]
    assert erased(volumes, FRESH - 5, margin=900, near=500) == ["filler"]
    assert erased(volumes, FRESH, margin=900, near=500) == ["filler"]


def test_bound_on_the_number_spares_a_fresh_database_but_no_flood(monkeypatch):
    monkeypatch.setattr(retention, "MAX_KEPT", 4)
    database = [entry(f"db{n}", 1, FRESH + n) for n in range(3)]
    assert over_limit([*database, entry("a", 1), entry("b", 1, 1)], NOW_S) == [entry("a", 1)]
    monkeypatch.setattr(retention, "MAX_FRESH", 1)
    flood = [entry(f"f{n}", 1, FRESH + n) for n in range(4)]
    assert over_limit([*flood, entry("a", 1)], NOW_S) == flood[:1]


@pytest.mark.parametrize(("count", "chosen"), [(0, "a"), (1, "f0")])
def test_namespace_has_at_most_16_fresh_deletions_that_go_last(count, chosen):
    flood = [entry(f"f{n}", 1, FRESH + n) for n in range(16 + count)]
    assert erased([*flood, entry("a", 1)], near=1) == [chosen]


@pytest.mark.parametrize(("age_s", "chosen"), [(3599, []), (3600, ["db"])])
def test_deletion_is_fresh_for_an_hour(age_s, chosen):
    assert erased([entry("db", 1000, NOW_S - age_s)], margin=500) == chosen


def test_only_old_volumes_go_for_the_margin_even_if_a_fresh_one_is_larger():
    assert erased([entry("db", 100, FRESH), entry("a", 50)], margin=140) == ["a"]


def test_newly_displaced_files_are_no_part_of_the_margin():
    displaced = replace(entry("db", 1000, FRESH), expires_at=None)
    assert erased([displaced, entry("a", 600)], margin=500) == ["a"]


@pytest.mark.parametrize(("downtime_s", "delay_s"), [(1, 0), (2, 2)])
def test_downtime_of_more_than_a_second_delays_the_expiry(downtime_s, delay_s):
    assert expiry(kept_files(), DAY_S, THEN + downtime_s, 0) == THEN + DAY_S + delay_s
