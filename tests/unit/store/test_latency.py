"""The election timeout for measured round trips and fsync times."""

import pytest

from wherry.store.raft.latency import MAX_ELECTION_S, Latencies


def measured(round_trips_s=(), fsyncs_s=(), *, voters=("b",), adapts=True):
    latencies = Latencies(0.5, adapts=adapts)
    latencies.on_connected("b", 0)
    for number, seconds in enumerate(round_trips_s):
        latencies.record_reply("b", 100 * number, 100 * number + seconds)
    for seconds in fsyncs_s:
        latencies.record_fsync(seconds, 1000)
    latencies.adapt(voters, 1000)
    return latencies


@pytest.mark.parametrize(
    ("round_trips_s", "fsyncs_s", "election_s"),
    [
        ([0.0003] * 3, [0.002] * 9, 0.5),
        ([0.1] * 3, [0.002] * 9, 1.01),
        ([0.0] * 3, [0.3] * 9, 1.5),
        ([3.0] * 3, [3.0] * 9, MAX_ELECTION_S),
        ([0.001, 30, 30], [0.001] * 5 + [30] * 4, 0.5),
        ([30], [30], 0.5),
    ],
)
def test_election_timeout_follows_lasting_delays_only(round_trips_s, fsyncs_s, election_s):
    assert measured(round_trips_s, fsyncs_s).election_s == pytest.approx(election_s)


def test_given_election_timeout_wins_and_learners_do_not_count():
    assert measured([1] * 3, [1] * 9, adapts=False).election_s == 0.5
    assert measured([1] * 3, voters=()).election_s == 0.5


def test_replies_of_a_member_that_was_frozen_are_one_sample():
    latencies = measured([0.001] * 3)
    for sent_at in range(1000, 1030, 2):
        latencies.record_reply("b", sent_at, 1040)
    assert latencies.round_trips_s == {"b": pytest.approx(0.001)}


def test_election_timeout_and_disk_mode_recover():
    latencies = measured(fsyncs_s=[3] * 9)
    assert latencies.is_disk_slow
    for second in range(1001, 1500):
        latencies.record_fsync(0.001, second)
        latencies.adapt(["b"], second)
    assert (latencies.election_s, latencies.is_disk_slow) == (0.5, False)


@pytest.mark.parametrize(
    ("peers", "fsyncs_s", "is_slow"),
    [
        ("bc", [0.06], False),
        ("bc", [0.2], True),
        ("bc", [0.03] * 5, True),
        ("", [0.5], False),
        ("", [2.0], True),
        ("", [0.03] * 5, True),
    ],
)
def test_short_pause_of_a_fast_disk_keeps_fsync_in_the_loop(peers, fsyncs_s, is_slow) -> None:
    latencies = Latencies(0.5, adapts=True)
    for name in peers:
        latencies.on_connected(name, 0)
    for seconds in [0.001] * 9 + fsyncs_s:
        latencies.record_fsync(seconds, 0)
    assert latencies.is_disk_slow is is_slow


def test_member_that_has_sent_nothing_on_a_new_connection_counts_as_unanswered():
    """Its probes and replies may wait on a narrow link, behind messages with old commit indexes."""
    latencies = Latencies(0.5, adapts=True)
    latencies.on_connected("b", now=10)
    assert not latencies.is_overdue("b", now=12)
    assert latencies.is_overdue("b", now=14)
    assert latencies.unanswered_s("b", now=20) == 8
