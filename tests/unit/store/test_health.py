"""When a leader hands over, and when a member is ready."""

import math

import pytest

from wherry.store.raft.health import (
    CommitEvidence,
    DiskHealth,
    LinkHealth,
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
    health = DiskHealth(election_s, 0.0)
    quorum = (len(followers_s) + 1) // 2 + 1
    names = "bcde"[: len(followers_s)]
    reaches = set(names) if reached else ()
    began = 0.0
    for index, own_s in enumerate(leader_s, 1):
        for step in range(round(min(own_s, 60) / STEP_S) + 1):
            waited_s = step * STEP_S
            voters = [
                Voter(name, index if waited_s >= took_s else index - 1, 0.0, reaches)
                if name not in silent
                else Voter(name, 0, 5.0)
                for name, took_s in zip(names, followers_s, strict=True)
            ]
            now = began + waited_s
            if health.judge(voters, quorum, last=index, durable=index - 1, now=now):
                return round(now, 1)
        began += own_s + pause_s
        assert not health.judge(voters, quorum, last=index, durable=index, now=began)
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


@pytest.mark.parametrize(
    ("probes_s", "bytes_ahead", "trial_s", "seems_slow", "resigns"),
    [
        pytest.param([0.6, 0.6], 0, 0.003, True, True, id="slow link or CPU"),
        pytest.param([HANGS, HANGS], 0, 0.003, True, True, id="no answer yet"),
        pytest.param([0.3, 0.3], 0, 0.003, False, False, id="distant leader"),
        pytest.param([0.001, 1.5], 0, 0.003, True, False, id="one pause"),
        pytest.param([1, 0, 0, 1], 0, 0.003, True, True, id="behind each large write"),
        pytest.param([1, 1, 0, 0, 0, 0, 0], 0, 0.003, False, False, id="fast again"),
        pytest.param([1, 1], 0, 1, True, False, id="all equally distant"),
        pytest.param([7] * 4, 900_000, 0.003, True, True, id="only its link is narrow"),
        pytest.param([7] * 4, 900_000, 0.26, True, False, id="all equally narrow"),
        pytest.param([2, 2], 0, None, True, False, id="no trial yet"),
        pytest.param([], 0, 0.003, False, False, id="no probe yet"),
    ],
)
def test_leader_resigns_when_its_link_is_much_slower(
    probes_s, bytes_ahead, trial_s, seems_slow, resigns
):
    """The follower c never answers, which does not matter: b and the leader are a quorum."""
    health = LinkHealth(0.5)
    now = 2.0 * len(probes_s)
    for number, took_s in enumerate(probes_s):
        health.record_probe(bytes_ahead, 2 * number)
        if 2 * number + took_s <= now:
            health.record_answer("b", 2 * number, 2 * number + took_s)
    voters = [Voter("b", trials_s=[trial_s] if trial_s else []), Voter("c")]
    assert health.seems_slow(voters, 2, now) is seems_slow
    assert bool(health.judge(voters, 2, now)) is resigns


@pytest.mark.parametrize(("late_s", "resigns"), [(2.7, True), (0.01, False), (-0.05, False)])
def test_leader_resigns_when_it_gets_the_cpu_in_rare_slices(late_s, resigns):
    health = LinkHealth(0.5)
    for now in (10, 13):
        health.record_probe(0, now, heartbeat_at=now - late_s)
        health.record_answer("b", now, now + 0.01)
    why = health.judge([Voter("b", trials_s=[0.003]), Voter("c")], 2, 13.1)
    assert bool(why) is resigns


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
