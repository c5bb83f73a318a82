"""What a master reports about the others, and when a restore or a recovery is refused."""

from pathlib import Path

import pytest

from wherry.machine.masters.peer_check import peer_problem
from wherry.machine.pki_layout import ClusterHost
from wherry.store.members.membership import MemberInfo
from wherry.store.rpc import messages
from wherry.store.rpc.probe import ProbedStore, ProbeFailure
from wherry.store.tools.old_cluster import describe_running_quorum

VOTERS = tuple(MemberInfo(n, f"m{n}", f"10.0.0.{n}:2380") for n in (1, 2, 3))
LEARNER = MemberInfo(0xAB, "m1", "10.0.0.1:2380", learner=True)
SILENT = ProbeFailure.SILENT
FOREIGN = ProbeFailure.OTHER_AUTHORITY
REFUSED = ProbeFailure.REFUSED


def store(
    name: str, cluster: str = "a", *, ready: bool = False, members: tuple[MemberInfo, ...] = VOTERS
) -> ProbedStore:
    return ProbedStore(messages.Member(0, name, cluster, "", [], 1, 1, 1, 1, 0, 1, ready), members)


@pytest.mark.parametrize(
    ("answer", "member", "said"),
    [
        (store("m1"), VOTERS[0], ""),
        (store("m1"), LEARNER, ""),
        (SILENT, VOTERS[0], ""),  # `wherry status` counts the voters
        (REFUSED, VOTERS[0], ""),  # a clock, which has a problem of its own
        (store("m1", "b"), VOTERS[0], "its cluster id is b and not a"),
        (store("m1", "b"), None, "its cluster id is b and not a"),
        (FOREIGN, VOTERS[0], "from another CA"),
        (SILENT, LEARNER, "wherry store member remove ab --socket '/my dir/store.sock'"),
    ],
)
def test_peer_master_problems_are_derived_from_its_status(
    answer: ProbedStore | ProbeFailure, member: MemberInfo | None, said: str
) -> None:
    why = peer_problem(
        ClusterHost("m1", "10.0.0.1"), answer, "a", member, Path("/my dir/store.sock")
    )
    assert said in why
    assert bool(why) == bool(said)


@pytest.mark.parametrize(
    ("answers", "said"),
    [
        pytest.param([SILENT, SILENT, SILENT], "", id="all stopped"),
        pytest.param([SILENT, SILENT, store("m3")], "", id="a minority"),
        pytest.param([SILENT, store("m2"), store("m3")], "answers: m2, m3", id="an election"),
        pytest.param([SILENT, SILENT, store("m3", ready=True)], "answers: m3", id="others moved"),
        pytest.param([SILENT, store("m2", "b"), store("m3")], "", id="two minorities"),
        pytest.param(
            [store(name, members=(LEARNER, *VOTERS[1:])) for name in ("m1", "m2")],
            "",
            id="a learner does not count",
        ),
        pytest.param([FOREIGN, FOREIGN, SILENT], "rotate ca", id="they have a newer authority"),
        pytest.param([REFUSED, REFUSED, SILENT], "may still have", id="expired certificates"),
        pytest.param([REFUSED, SILENT, SILENT], "", id="one does not say"),
    ],
)
def test_running_quorum_of_other_masters_is_detected(
    answers: list[ProbedStore | ProbeFailure], said: str
) -> None:
    why = describe_running_quorum({f"10.0.0.{n}:2381": one for n, one in enumerate(answers, 1)}, 3)
    assert said in why
    assert bool(why) == bool(said)
