"""What a leader concludes from a follower's acknowledgements, and when it pings."""

import pytest

from wherry.store.members.membership import MemberInfo
from wherry.store.raft.message import Ack
from wherry.store.raft.protocol.progress import Progress

B = MemberInfo(2, "b", "")
LAST = 9


@pytest.mark.parametrize(
    ("acknowledged", "match_index", "next_index"),
    [
        pytest.param(5, 5, 7, id="entries under way are not sent again"),
        pytest.param(2, 3, 7, id="a late one changes nothing"),
        pytest.param(8, 8, 9, id="an installed snapshot"),
        pytest.param(20, LAST, LAST + 1, id="not beyond the leader's log"),
    ],
)
def test_success_only_moves_forward(acknowledged, match_index, next_index):
    progress = Progress(B, match_index=3, next_index=7)
    progress.record_success(Ack(1, 0, acknowledged + 1, success=True, reset=False), LAST)
    assert (progress.match_index, progress.next_index) == (match_index, next_index)


@pytest.mark.parametrize(
    ("asks_for", "read", "match_index", "next_index"),
    [
        pytest.param(5, 4, 3, 5, id="a message was lost"),
        pytest.param(5, 3, 3, 7, id="the answer to a message from before the last rewind"),
        pytest.param(2, 4, 1, 2, id="its disk went back"),
    ],
)
def test_rejection_rewinds_once(asks_for, read, match_index, next_index):
    progress = Progress(B, match_index=3, next_index=7, rewound_in=4)
    rewound = progress.record_rejection(Ack(1, read, asks_for, success=False, reset=True), LAST)
    assert (progress.match_index, progress.next_index) == (match_index, next_index)
    assert rewound is (next_index == asks_for)


def test_committed_index_that_a_member_held_outlasts_its_match_index():
    progress = Progress(B, match_index=8)
    assert progress.highest_index_held(commit=6) == 8
    progress.match_index = 0
    assert progress.highest_index_held(commit=9) == 6


@pytest.mark.parametrize(
    ("acknowledged_at", "matched", "now", "is_due"),
    [
        pytest.param(10.0, 7, 10.11, False, id="keeps up"),
        pytest.param(10.0, 7, 10.2, True, id="silent"),
        pytest.param(10.1, 6, 10.11, True, id="acknowledges old messages"),
        pytest.param(0.0, 0, 10.05, False, id="pinged a moment ago"),
    ],
)
def test_follower_is_pinged_when_silent_or_behind(acknowledged_at, matched, now, is_due):
    progress = Progress(B, match_index=matched, acknowledged_at=acknowledged_at)
    progress.is_ping_due(commit=7, heartbeat_s=0.1, now=10.0)
    assert progress.is_ping_due(commit=9, heartbeat_s=0.1, now=now) is is_due
