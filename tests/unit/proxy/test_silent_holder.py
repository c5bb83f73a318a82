"""When a standby asks a silent holder's kernel, and when a master stops being a candidate."""

from ipaddress import IPv4Address

import pytest

from wherry.machine.up.floating_api_address import Readiness
from wherry.proxy.balancer.arp import REQUEST, Arp
from wherry.proxy.balancer.silent_holder import PATIENCE_S, SilentHolder, resignation

ADDRESS = IPv4Address("192.0.2.10")
ANNOUNCEMENT = Arp(REQUEST, b"holder", ADDRESS, bytes(6), ADDRESS)


@pytest.mark.parametrize(
    ("received", "silence_s", "is_asked"),
    [
        ([], 1, False),
        ([ANNOUNCEMENT], 1, True),
        ([ANNOUNCEMENT], PATIENCE_S, False),
        ([ANNOUNCEMENT._replace(sender_mac=b"myself")], 1, False),
        ([ANNOUNCEMENT, resignation(ADDRESS, b"holder")], 1, False),
        ([ANNOUNCEMENT, resignation(ADDRESS, b"former")], 1, True),
        ([ANNOUNCEMENT, resignation(ADDRESS, b"holder"), ANNOUNCEMENT], 1, True),
    ],
)
def test_only_a_recent_holder_that_has_not_resigned_is_asked(
    received: list[Arp], silence_s: float, is_asked: bool
) -> None:
    holder = SilentHolder(ADDRESS, b"myself")
    holder.hear(received, 100)
    assert holder.may_be_busy(100 + silence_s) == is_asked


@pytest.mark.parametrize(
    ("failed_at", "serves"),
    [([], True), ([10], True), ([0.5, 1, 1.5, 2, 2.5], True), ([1.5, 3], False)],
    ids=["ready", "this process was paused", "an election of the store", "the server hangs"],
)
def test_master_stops_serving_only_after_repeated_failures(
    failed_at: list[float], serves: bool
) -> None:
    readiness = Readiness()
    assert not readiness.serves
    readiness.record(0, is_ready=True)
    for now in failed_at:
        readiness.record(now, is_ready=False)
    assert readiness.serves == serves
