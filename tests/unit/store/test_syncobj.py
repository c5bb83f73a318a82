"""PySyncObj as `Terms` calls it: terms, votes and roles, on Wherry's log."""

import inspect
import re
import socket
from random import Random

import pytest
from pysyncobj.syncobj import SyncObj

from support.store.sim import SimDisk
from wherry.store.raft.entry import NOOP
from wherry.store.raft.protocol import syncobj
from wherry.store.raft.protocol.syncobj import Terms
from wherry.store.raft.wal import Wal


@pytest.fixture
def disk():
    """A disk whose log ends with entry 2 of term 3."""
    disk = SimDisk(Random(1))
    wal = Wal(disk, cluster="c", member="a", fresh=False)
    wal.append(NOOP, 1, 0)
    wal.append(NOOP, 2, 3)
    wal.sync()
    return disk


def restarted(disk):
    disk.crash()
    return Terms("a", Wal(disk, cluster="c", member="a"))


def test_campaign_raises_the_term_and_uses_up_the_own_vote(disk):
    assert restarted(disk).campaign(["c", "b"]) == ["b", "c"]
    terms = restarted(disk)
    assert terms.term == 4
    assert not terms.vote("b", 4, last_index=9, last_term=3)


@pytest.mark.parametrize(("others", "needed"), [("", 0), ("b", 1), ("bc", 1), ("bcde", 2)])
def test_candidate_needs_a_majority_and_leads_only_when_told(disk, others, needed):
    terms = restarted(disk)
    terms.campaign(others)
    for voter in others[:needed]:
        assert not terms.has_majority
        terms.count_vote(voter)
    assert terms.has_majority
    assert not terms.is_leader
    terms.lead()
    assert (terms.is_leader, terms.leader) == (True, "a")


def test_majority_ends_with_the_candidacy(disk):
    terms = restarted(disk)
    terms.campaign("bc")
    terms.count_vote("b")
    terms.follow("c", terms.term)
    assert (terms.has_majority, terms.leader) == (False, "c")
    terms.campaign("bc")
    assert (terms.has_majority, terms.leader) == (False, None)


@pytest.mark.parametrize(
    ("term", "last_index", "last_term", "is_granted"),
    [(4, 2, 3, True), (5, 1, 4, True), (4, 1, 3, False), (4, 9, 2, False), (2, 9, 9, False)],
)
def test_vote_goes_to_a_log_that_is_as_up_to_date(disk, term, last_index, last_term, is_granted):
    assert restarted(disk).vote("b", term, last_index, last_term) is is_granted


def test_every_private_name_that_is_used_exists_in_the_library():
    """A misspelt field would be set without an error, and have no effect."""
    used = set(re.findall(r"_SyncObj__\w\w+", inspect.getsource(syncobj)))
    assert used
    assert used <= {*vars(SyncObj), *SyncObj.__init__.__code__.co_names}


def test_importing_pysyncobj_does_not_break_inet_ntop():
    assert socket.inet_ntop(socket.AF_INET, bytes((10, 0, 0, 1))) == "10.0.0.1"
