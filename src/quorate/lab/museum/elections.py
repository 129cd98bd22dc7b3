"""Bugs in elections: two leaders in one term, or a leader without all committed entries."""

from functools import partial
from typing import Any

from quorate.kernel import Message, NodeId, Record, Send
from quorate.lab.museum.bug import exhibit
from quorate.protocols.raft import Candidate, HardState, Leader, Raft, RequestVote, VoteResult

_exhibit = partial(exhibit, layer="raft", level="core", caught_by=("invariant",))

# A forgotten vote shows only if a voter restarts between the requests of two candidates of one term.
REVOLT = {
    "aims": {"cut a voter, then its candidate": 0.8, "cut the power of a voter": 0.3},
    "has_random_faults": True,
    "pre_vote": False,
    "lease_reads": False,
}


@_exhibit(
    name="vote-not-persisted",
    story="""A voter keeps its vote in memory and persists only the term.
After a restart it votes again in the same term: two leaders in one term, and acknowledged writes are lost.""",
    source="PySyncObj (the vote is a field of the object, never of the journal); Raft, Figure 2, persistent state",
    first_seed=35,
    conditions={
        "aims": {"restart a voter at once": 0.9, "isolate a new leader": 0.6, "crash a proposing leader": 0.3},
        "latency_ms": 30,
        "pre_vote": False,
        "lease_reads": False,
        "down_max": 2,
    },
    seeds_max=80,
)
class VoteNotPersisted(Raft):
    """Persists the term without the vote."""

    def _persist_hard_state(self) -> tuple[Record, ...]:
        return (HardState(self.term, None),)


@_exhibit(
    name="term-not-persisted",
    story="""Neither term nor vote is persisted: only the log survives a restart.
A restarted node starts with an old term and votes again in terms in which it has already voted.""",
    source="Raft, Figure 2: currentTerm must be on stable storage before a node answers",
    caught_by=("invariant", "node stopped"),
    conditions=REVOLT,
    first_seed=2,
    seeds_max=150,
)
class TermNotPersisted(Raft):
    """Persists neither term nor vote."""

    def _persist_hard_state(self) -> tuple[Record, ...]:
        return ()


@_exhibit(
    name="votes-for-every-candidate",
    story="""A voter grants its vote to every candidate of its term whose log is up to date, without checking
whether it has already voted in this term.""",
    source="Raft §5.2: at most one candidate in a term, first come, first served",
    conditions={"pre_vote": False, "lease_reads": False},
    first_seed=5,
    seeds_max=80,
)
class VotesForEverybody(Raft):
    """Does not check whether it has voted."""

    def _may_vote_for(self, candidate: NodeId) -> bool:
        return self.leader is None and self.node != candidate


@_exhibit(
    name="no-up-to-date-check",
    story="""A voter grants its vote without comparing logs.
A candidate that lacks committed entries is elected and overwrites them.""",
    source="Raft §5.4.1, the election restriction",
    conditions={"aims": {"isolate a proposing leader": 0.4, "crash a proposing leader": 0.3}},
    seeds_max=25,
)
class NoUpToDateCheck(Raft):
    """Accepts any candidate's log."""

    def _is_up_to_date(self, message: RequestVote) -> bool:
        return True


@_exhibit(
    name="repeated-votes-counted",
    story="""A candidate counts responses, not voters: a duplicated message counts as a second vote.
Two candidates can both count a majority.""",
    source="common in first implementations that trust the network to deliver once",
    conditions={"node_count": 5, "pre_vote": False, "lease_reads": False, "repeat_share": 0.5},
    seeds_max=60,
)
class RepeatedVotesCounted(Raft):
    """Counts a second response of one voter as another voter's."""

    def _on_vote_result(self, sender: NodeId, message: VoteResult) -> None:
        role = self.role
        if isinstance(role, Candidate) and message.granted and not message.pre and role.votes.get(sender):
            silent = [voter for voter in self.quorum.voters if voter not in role.votes]
            if silent and message.term == self.term:
                role.votes[silent[0]] = True
                self._tally_votes(role)
                return
        super()._on_vote_result(sender, message)


@_exhibit(
    name="promises-before-the-write",
    story="""Votes and acknowledgements are sent before they are persisted.
A power cut in between loses state on which other nodes already rely.""",
    source="Raft, Figure 2: persistent state is updated on stable storage before responding",
    caught_by=("invariant", "not linearizable"),
    conditions={
        "aims": {
            "cut a voter, then its candidate": 0.5,
            "cut a follower, then isolate the leader": 0.5,
            "black out": 0.3,
        },
        "lease_reads": False,
        "down_max": 3,
        "node_count": 3,
    },
    first_seed=3,
    seeds_max=30,
)
class PromisesBeforeTheWrite(Raft):
    """Sends before it writes."""

    def _send(self, to: NodeId, message: Message) -> None:
        self._flush_hard_state()
        self._emit(Send(to, message, eager=True))


@_exhibit(
    name="obeys-deposed-leaders",
    story="""A follower accepts entries without comparing the leader's term with its own.
A deposed leader that returns from a partition overwrites entries that the current leader has committed.""",
    source="Raft §5.1: a server that receives a request with a stale term rejects it",
    caught_by=("invariant", "node stopped", "not linearizable"),
    conditions={"aims": {"isolate a proposing leader": 0.5, "isolate a new leader": 0.3}},
    first_seed=5,
    seeds_max=200,
)
class ObeysDeposedLeaders(Raft):
    """Accepts entries from any leader."""

    def _on_append_entries(self, sender: NodeId, message: Any) -> None:
        if message.term < self.term and not isinstance(self.role, Leader):
            # As if it had no term of its own, so the sender is not informed of the newer term.
            term, self.term = self.term, message.term
            try:
                self._take_entries(sender, message)
            finally:
                self.term = term
            return
        super()._on_append_entries(sender, message)
