"""When a leader hands over, and when a member is ready."""

import math

import pytest

from wherry.store.raft.health import (
    CommitEvidence,
    LeaderHealth,
    NotReady,
    Voter,
    judge_follower,
    judge_leader,
)

STEP_S = 0.05
HANGS = 1000.0


def handover_time(leader_s, followers_s, *, pause_s=0.0, silent=(), reached=True, election_s=0.5):
    """Write one entry after another; return when the leader hands over, or None.

    `leader_s` has the time of each of the leader's fsyncs, and `followers_s` one for each follower.
    """
    health, quorum = LeaderHealth(election_s, 0.0), (len(followers_s) + 1) // 2 + 1
    names = "bcde"[: len(followers_s)]
    reaches = dict.fromkeys(names, 0.001) if reached else {}
    began = 0.0
    for index, own_s in enumerate(leader_s, 1):
        for step in range(round(min(own_s, 60) / STEP_S) + 1):
            waited_s = step * STEP_S
            voters = [
                Voter(name, index if waited_s >= took_s else index - 1, 0.0, 0.001, reaches)
                if name not in silent
                else Voter(name, 0, 5.0)
                for name, took_s in zip(names, followers_s, strict=True)
            ]
            now = began + waited_s
            if health.judge_disk(voters, quorum, last=index, durable=index - 1, now=now):
                return round(now, 1)
        began += own_s + pause_s
        assert not health.judge_disk(voters, quorum, last=index, durable=index, now=began)
    return None


@pytest.mark.parametrize(
    ("leader_s", "followers_s", "options", "expected"),
    [
        pytest.param([HANGS], [0, 0], {}, 1.6, id="hangs"),
        pytest.param([1.2], [0, 0], {}, None, id="one stall"),
        pytest.param([1.2] * 5, [0, 0], {"pause_s": 60}, None, id="a stall each minute"),
        pytest.param([1] * 5, [0, 0], {}, 1.7, id="1 s"),
        pytest.param([0.25] * 50, [0, 0], {}, 2.7, id="0.25 s"),
        pytest.param([0.05] * 200, [0, 0], {}, None, id="slower, but not slow"),
        pytest.param([3] * 9, [3, 3], {}, None, id="all equally slow"),
        pytest.param([6] * 9, [3, 3], {}, None, id="equally slow, behind another write"),
        pytest.param([3], [0.3, 0.3], {}, None, id="an election would cost more"),
        pytest.param([3] * 3, [0.3, 0.3], {}, 5.1, id="slow followers, much slower leader"),
        pytest.param([3] * 9, [0, 3], {}, None, id="the quorum needs a slow disk"),
        pytest.param([3] * 9, [0], {}, None, id="two members"),
        pytest.param([3], [0, 0, 0, HANGS], {}, 1.6, id="three of five are fast"),
        pytest.param([3] * 9, [0, 0, 3, 3], {}, None, id="two of five are fast"),
        pytest.param([3], [0, 0], {"silent": "c"}, 1.6, id="only a follower reaches the third"),
        pytest.param([3] * 9, [0, 0], {"silent": "c", "reached": False}, None, id="third is dead"),
        pytest.param([HANGS], [0, 0], {"election_s": 3}, 9.1, id="configured timeout"),
    ],
)
def test_leader_hands_over_when_its_disk_is_much_slower(leader_s, followers_s, options, expected):
    assert handover_time(leader_s, followers_s, **options) == pytest.approx(expected, abs=0.11)


def linked(to_b_s, to_c_s, between_s):
    if between_s is None:
        return [Voter("b", round_trip_s=to_b_s), Voter("c", round_trip_s=to_c_s)]
    return [
        Voter("b", round_trip_s=to_b_s, reaches={"c": between_s}),
        Voter("c", round_trip_s=to_c_s, reaches={"b": between_s * 1.1}),
    ]


@pytest.mark.parametrize(
    ("voters", "successor"),
    [
        pytest.param(linked(0.6, 0.6, 0.001), "b", id="slow leader"),
        pytest.param(linked(0.3, 0.3, 0.001), None, id="distant leader"),
        pytest.param(linked(0.001, 2, 2), None, id="slow follower"),
        pytest.param(linked(1, 1, 1), None, id="all equally slow"),
        pytest.param(linked(2, 2, None), None, id="followers tell nothing"),
        pytest.param(linked(math.inf, math.inf, 0.001), None, id="not measured yet"),
        pytest.param([], None, id="alone"),
    ],
)
def test_leader_hands_over_when_its_round_trips_are_much_longer(voters, successor):
    handover = LeaderHealth(0.5, 0.0).judge_links(voters, 2, 10.0)
    assert (handover and handover.to) == successor


@pytest.mark.parametrize(
    ("sent_bytes", "times"), [(0, [6, 12, 18, 24, 30]), (1_000_000, [20, 26]), (10**9, [])]
)
def test_round_trips_count_neither_under_the_leaders_own_load_nor_twice(sent_bytes, times):
    health, voters = LeaderHealth(0.5, 0.0), linked(2, 2, 0.001)
    health.sent_bytes += sent_bytes
    assert [now for now in range(2, 32, 2) if health.judge_links(voters, 2, now)] == times


@pytest.mark.parametrize(
    ("announced", "applied", "current_at"),
    [
        pytest.param([], 9, -math.inf, id="just started"),
        pytest.param([(7, 10), (9, 11)], 6, -math.inf, id="behind"),
        pytest.param([(7, 10), (9, 11)], 8, 10, id="between two"),
        pytest.param([(7, 10), (9, 11)], 9, 11, id="has everything"),
        pytest.param([(9, 10), (7, 11)], 8, -math.inf, id="a ping overtook an old message"),
        pytest.param([(7, 10), (9, 14)], 8, -math.inf, id="too old to keep"),
    ],
)
def test_follower_is_as_current_as_the_last_announcement_it_applied(announced, applied, current_at):
    evidence = CommitEvidence(3.0)
    for commit, now in announced:
        evidence.record_announcement(commit, 0, now)
    evidence.record_applied(applied)
    assert evidence.current_at == current_at


@pytest.mark.parametrize(
    ("behind_s", "unanswered_s", "why"),
    [(3, 3, None), (3.1, 0, NotReady.CATCHING_UP), (0, 3.1, NotReady.UNANSWERED)],
)
def test_follower_is_ready_on_recent_evidence(behind_s, unanswered_s, why):
    assert judge_follower(behind_s=behind_s, unanswered_s=unanswered_s, evidence_s=3) is why


@pytest.mark.parametrize(
    ("silent_s", "why"), [([], None), ([3, 60], None), ([3.1, 60], NotReady.NO_QUORUM)]
)
def test_leader_is_ready_while_it_hears_a_quorum(silent_s, why):
    voters = [Voter("b", silent_s=seconds) for seconds in silent_s]
    assert judge_leader(voters, (len(voters) + 1) // 2 + 1, 3) is why
