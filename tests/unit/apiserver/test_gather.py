"""When a watch over gRPC waits for more events."""

import pytest

from wherry.apiserver.grpc.batching import GATHER_S, WatchBatchPolicy


def waits(
    gatherer: WatchBatchPolicy, messages: int, *, apart_s: float, now: float = 0
) -> list[bool]:
    waited = []
    for _ in range(messages):
        waited.append(gatherer.should_wait_after_send(1, now))
        now += GATHER_S if waited[-1] else apart_s
    return waited


@pytest.mark.parametrize(("events", "expected"), [(1, False), (3, False), (4, True)])
def test_watch_batches_events_after_a_burst(events: int, expected: bool) -> None:
    assert WatchBatchPolicy().should_wait_after_send(events, 0) is expected


def test_a_watch_with_few_events_never_waits() -> None:
    assert not any(waits(WatchBatchPolicy(), 1000, apart_s=0.025))


def test_sustained_event_stream_is_batched_until_a_pause() -> None:
    gatherer = WatchBatchPolicy()
    waited = waits(gatherer, 1000, apart_s=0.0013)
    assert not any(waited[:20])
    assert all(waited[25:])
    assert not any(waits(gatherer, 20, apart_s=0.0013, now=1000 * GATHER_S + 0.1))
