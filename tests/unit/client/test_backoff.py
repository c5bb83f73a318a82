"""Delays between attempts."""

from random import Random

from wherry.client.backoff import Backoff, exponential_s


def test_without_a_random_source_the_delays_are_exact():
    backoff = Backoff(None, first_s=1, most_s=5)
    assert [backoff.next_s() for _ in range(5)] == [1, 2, 4, 5, 5]
    backoff.reset()
    assert backoff.next_s() == 1


def test_jitter_stretches_a_delay_by_at_most_half():
    backoff = Backoff(Random(0), first_s=2, most_s=2)
    assert all(2 < backoff.next_s() <= 3 for _ in range(20))


def test_the_delay_is_capped_after_any_number_of_failures():
    delays = [exponential_s(n, first_s=1, most_s=5) for n in (0, 1, 2, 3, 10_000)]
    assert delays == [1, 2, 4, 5, 5]
