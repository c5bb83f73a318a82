"""When a member campaigns, for whom it votes, and when it has won.

    follower --timeout--> pre-vote --a majority would vote--> candidate --votes--> leader
        `------------------ the leader's `TimeoutNow` -------------^

A member raises its term only after a majority has said that it would vote for it (pre-vote), and
members do not say so while they hear a leader. So a member that was cut off, or that receives
nothing, does not disturb the others when it comes back. The vote itself does not ask whether a
leader is heard, because the candidate may be that leader's chosen successor.

A campaign begins inside the handler of the message that allows it, so no permission stays pending.

A member is *fresh* (`wal.py`) while its disk is new or was rolled back. It may have acknowledged
entries, or voted, and forgotten it. Its vote counts only if all members vote, because then no
member can have more entries than the candidate. The first leader of a new cluster is elected in
this way, because all members are fresh. "All members" includes those that the fresh member learned
of when it joined (`Wal.base`), since a candidate's log may be old and list fewer. Example: b and c
of a, b, c get new disks, and a is down. If b and c alone could elect a leader, an entry that a and
b had acknowledged would be lost; so they wait for a.
"""

import math
from typing import Final

from wherry.store.raft import message as msg
from wherry.store.raft.protocol.member import Member
from wherry.store.raft.protocol.membership import Membership
from wherry.store.raft.protocol.rollback_guard import RollbackGuard

_ABSTENTION_TIMEOUTS: Final = 3

ElectionMessage = (
    msg.PreVote | msg.PreVoteGranted | msg.RequestVote | msg.Vote | msg.TimeoutNow | msg.StaleTerm
)


class Election:
    """One member's election timer, pre-votes and votes.

    Attributes:
        deadline: When the member asks for pre-votes, unless it hears a leader before.
        heard_at: When it last heard its leader.
    """

    def __init__(self, member: Member, membership: Membership) -> None:
        self._member = member
        self._membership = membership
        self._terms = member.terms
        self._wal = member.wal
        self.guard = RollbackGuard(member.config.election_min_s, member.config.election_max_s)
        self.heard_at = -math.inf
        self._abstains_until = -math.inf
        self._pre_term = 0  # for which pre-votes are being collected; 0: for none
        self._grants: dict[str, msg.PreVoteGranted] = {}
        self._votes: set[str] = set()
        self._needs_all_votes = False
        self.postpone()

    # ---- the timer

    def tick(self, now: float) -> None:
        """Ask for pre-votes if the deadline has passed. The only voter campaigns at once."""
        self.guard.record_tick(now)
        is_alone = not self._membership.voters
        if self._terms.is_leader or (now < self.deadline and not is_alone):
            return
        if not self._may_campaign:
            self.postpone()
        elif is_alone:
            self._campaign(needs_all_votes=False)
        else:
            self._start_pre_vote()

    def postpone(self) -> None:
        member = self._member
        timeout_s = member.rng.uniform(member.election_min_s, member.election_max_s)
        self.deadline = member.now() + timeout_s

    def on_leader_contact(self) -> None:
        self.heard_at = self._member.now()
        self._abstains_until = -math.inf
        self._pre_term = 0
        self.postpone()

    def on_leader_closed(self) -> None:
        """Campaign soon: a leader that closes its connection is dead, or has resigned."""
        self.heard_at = -math.inf
        soon_s = self._member.rng.uniform(0.1, 0.5) * self._member.election_min_s
        self.deadline = min(self.deadline, self._member.now() + soon_s)

    def abstain(self) -> None:
        """Leave the next election to the others. A leader that resigns has the longest log."""
        member = self._member
        self._abstains_until = member.now() + _ABSTENTION_TIMEOUTS * member.election_min_s

    @property
    def _may_campaign(self) -> bool:
        membership = self._membership
        if self._wal.fresh and (
            not membership.voters or membership.lacks_original_voter(membership.known_ids)
        ):
            return False  # the configuration is old: this member has not caught up
        is_abstaining = self._member.now() < self._abstains_until
        return membership.is_voter and not is_abstaining and not self._member.is_disk_hung

    def receive(self, name: str, message: ElectionMessage) -> None:
        match message:
            case msg.PreVote():
                self._on_pre_vote(name, message)
            case msg.PreVoteGranted():
                self._on_pre_vote_granted(name, message)
            case msg.RequestVote():
                self._on_request_vote(name, message)
            case msg.Vote():
                self._on_vote(name, message)
            case msg.TimeoutNow(term):
                if (name, term) == (self._terms.leader, self._terms.term) and self._may_campaign:
                    self._campaign(needs_all_votes=self._wal.fresh)
            case msg.StaleTerm(term):
                if term > self._terms.term:
                    self._terms.step_down(term)
                    self.postpone()

    # ---- pre-vote

    def _start_pre_vote(self) -> None:
        member = self._member
        self.deadline = member.now() + member.rng.uniform(0.2, 0.5) * member.election_min_s
        self._pre_term = self._terms.term + 1
        self._grants = {}
        request = msg.PreVote(
            self._pre_term,
            self._wal.last_index,
            self._wal.last_term,
            self._membership.member_id,
            self._longest_election_s,
        )
        for name in self._membership.voters:
            member.link.send(name, request)

    def _on_pre_vote(self, name: str, request: msg.PreVote) -> None:
        member = self._member
        self.guard.record_told_timeout(request.longest_election_s)
        if self._membership.notify_if_removed(name, request.id):
            return
        if request.term <= self._terms.term:
            member.link.send(name, msg.StaleTerm(self._terms.term))
            return
        if self._terms.is_leader or member.now() - self.heard_at < member.election_min_s:
            return
        if (request.last_term, request.last_index) >= (self._wal.last_term, self._wal.last_index):
            # Give way. If both went on, one slow member's grants could reach both at once, and the
            # split vote would cost a whole election timeout.
            self._pre_term = 0
            member.link.send(name, self._grant(request.term))
        elif not self._pre_term:
            self.deadline = member.now()  # an election is due, and this log is the better one

    def _grant(self, term: int) -> msg.PreVoteGranted:
        longest_s = self._longest_election_s
        is_unchecked = self.guard.is_unchecked(longest_s, self._member.now())
        return msg.PreVoteGranted(term, self._wal.fresh, is_unchecked, longest_s)

    def _on_pre_vote_granted(self, name: str, grant: msg.PreVoteGranted) -> None:
        """Campaign with a majority of members whose disks can be trusted, or with all members."""
        self.guard.record_told_timeout(grant.longest_election_s)
        voters = self._membership.voters
        quorum = self._membership.quorum
        if name not in voters or not grant.term == self._pre_term == self._terms.term + 1:
            return
        self._grants[name] = grant
        grants = (*self._grants.values(), self._grant(grant.term))
        not_fresh = [one for one in grants if not one.fresh]
        if len(not_fresh) >= quorum and self._wal.fresh and not self._wal.member_id:
            # This disk has no member id yet. The others can elect one of themselves, and that
            # leader then gives this member an id.
            return
        # A member that has just started is `unchecked`: its disk may be an older copy, which no
        # leader has had the time to notice (`RollbackGuard`). Its grant counts like a fresh one.
        has_majority = sum(not one.unchecked for one in not_fresh) >= quorum
        if (has_majority or self._grants.keys() >= voters.keys()) and self._may_campaign:
            self._campaign(needs_all_votes=not has_majority)

    # ---- vote

    def _campaign(self, *, needs_all_votes: bool) -> None:
        wal = self._wal
        self.postpone()
        self._pre_term = 0
        self._votes = set()
        self._needs_all_votes = needs_all_votes
        asked = self._terms.campaign(self._membership.voters)
        known_ids = self._membership.known_ids if needs_all_votes else ()
        request = msg.RequestVote(
            self._terms.term, wal.last_index, wal.last_term, needs_all_votes, known_ids
        )
        if asked:
            self._claim_disk(request)
        for name in asked:
            self._member.link.send(name, request)
        self._lead_if_elected()

    def _on_request_vote(self, name: str, request: msg.RequestVote) -> None:
        if self._wal.fresh and (
            not request.unanimous or self._membership.lacks_original_voter(request.known)
        ):
            return
        if self._terms.vote(name, request.term, request.last_index, request.last_term):
            self.postpone()
            self._claim_disk(request)
            self._member.link.send(name, msg.Vote(request.term))

    def _claim_disk(self, request: msg.RequestVote) -> None:
        """Store this member's id of the initial configuration, before its first vote leaves.

        A fresh member does so only if its log and the candidate's hold nothing but the same first
        entry. Otherwise an older disk of this member may have had that id, and the leader must give
        a new one.
        """
        wal = self._wal
        is_same_end = (wal.last_index, wal.last_term) == (request.last_index, request.last_term)
        if not wal.fresh or (len(wal.entries) == 1 and is_same_end):
            self._membership.adopt_configured_id()
        wal.sync()

    def _on_vote(self, name: str, vote: msg.Vote) -> None:
        is_new = name in self._membership.voters and name not in self._votes
        if is_new and vote.term == self._terms.term:
            self._votes.add(name)
            self._terms.count_vote(name)
            self._lead_if_elected()

    def _lead_if_elected(self) -> None:
        """Lead with a majority, unless a fresh disk would have decided the election.

        The majority includes this member's own vote. If this disk is fresh, the old one may have
        acknowledged entries that none of the other voters has. The member then needs a majority
        without itself, or all votes.
        """
        needed = 0
        if self._needs_all_votes:
            needed = len(self._membership.voters)
        elif self._wal.fresh:
            needed = self._membership.quorum
        if self._terms.has_majority and len(self._votes) >= needed:
            self._pre_term = 0
            self._terms.lead()
            self.guard.is_caught_up = True
            self._membership.adopt_configured_id()  # no member has more entries than this one

    # ---- the guard against a rolled-back disk

    @property
    def _longest_election_s(self) -> float:
        """Return the longest election timeout that any voter may have.

        That is the measured one or the one stored in the log, whichever is longer. The stored one
        covers the time after a start, when nothing has been measured yet.
        """
        measured_s = self._member.latencies.longest_election_s(self._membership.voters)
        return max(measured_s, self._wal.election_s)

    def store_longest_timeout(self, now: float) -> None:
        measured_s = self._member.latencies.longest_election_s(self._membership.voters)
        wanted_s = self.guard.timeout_to_store(measured_s, self._wal.election_s, now)
        if wanted_s != self._wal.election_s:
            self._wal.set_election_timeout(wanted_s)
