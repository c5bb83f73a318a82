"""The rows of `wherry status` on fsync times and round trips."""

from wherry.machine.status.latency import StoreLatency, latency_rows


def rows(fsync_s, round_trip_s):
    stores = {
        "m1": StoreLatency(0.001, {"m2": round_trip_s}, 0.5),
        "m2": StoreLatency(fsync_s, {"m1": round_trip_s}, 1.5),
    }
    return [(row.topic, row.level.name, row.text) for row in latency_rows(stores)]


def test_rows_show_the_measured_times():
    assert rows(0.002, 0.1) == [
        ("fsync", "OK", "m1 1.0 ms, m2 2.0 ms"),
        ("round trips", "OK", "m1 to m2 100.0 ms; election timeout 1.5 s"),
    ]


def test_slow_disk_and_slow_link_are_warnings_that_name_the_master():
    disk, link = rows(0.3, 0.6)
    assert (disk[1], link[1]) == ("WARNING", "WARNING")
    assert "the disk of m2:" in disk[2]
    assert "the link from m1 to m2 " in link[2]
