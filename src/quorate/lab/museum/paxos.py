"""Bugs of Multi-Paxos: wrong quorums, incomplete promises, and commands that take effect after a definite error."""

from functools import partial

from quorate.kernel import NodeId
from quorate.lab.museum.bug import Bug, add, exhibit
from quorate.protocols.multipaxos import MultiPaxos
from quorate.protocols.multipaxos.core import Proposal
from quorate.protocols.multipaxos.messages import Accept, Prepare, Vote
from quorate.protocols.ordering import COMMAND, Entry, in_primary_order

_LEADERS_FALL = {
    "node_count": 3,
    "lose_share": 0.25,
    "has_random_faults": False,
    "worker_count": 12,
    "down_max": 3,
    "append_bytes_max": 1,
    "aims": {
        "cut the power of a proposing leader": 0.9,
        "cut the power of a new leader": 0.5,
    },
}
_exhibit = partial(
    exhibit,
    layer="multipaxos",
    design="multipaxos",
    level="core",
    caught_by=("invariant", "not linearizable"),
    conditions=_LEADERS_FALL,
)


@_exhibit(
    name="paxos-ignores-reported-votes",
    first_seed=3,
    story="A new leader proposes only its own votes again, and overwrites entries that others have chosen.",
    source="Lamport 2001, P2c",
)
class IgnoresReportedVotes(MultiPaxos):
    """Uses promises only to count them."""

    def _safe_entries(self, votes: list[Vote]) -> dict[int, Entry]:
        return super()._safe_entries(list(self.votes.values()))


@_exhibit(
    name="paxos-promise-omits-chosen-slots",
    first_seed=2,
    story="A promise reports only open slots, so a leader that is behind puts a new entry into a chosen slot.",
    source="paxi, HandleP1a",
)
class OmitsChosenSlots(MultiPaxos):
    """Promises to candidates that are behind."""

    def _on_prepare(self, sender: NodeId, message: Prepare) -> None:
        commit_index, self.commit_index = self.commit_index, message.commit_index
        super()._on_prepare(sender, message)
        self.commit_index = commit_index


@_exhibit(
    name="paxos-commits-an-old-vote",
    first_seed=4,
    story="A follower takes the leader's commit index as proof of its own votes, although some are from a lost ballot.",
    source="Lamport 2001, section 2.3: a learner must know which proposal was chosen",
)
class CommitsOldVotes(MultiPaxos):
    """Commits votes of any ballot."""

    def _learn_from(self, message: Accept) -> None:
        while self.commit_index < message.commit_index and self.commit_index + 1 in self.votes:
            self._learn(self.commit_index + 1)


@_exhibit(
    name="paxos-quorums-do-not-overlap",
    first_seed=3,
    story="The write quorum is made smaller, but the election quorum stays the same. A new leader misses a write.",
    source="Howard, Malkhi & Spiegelman 2016, section 3",
)
class SmallWriteQuorum(MultiPaxos):
    """Needs one vote fewer."""

    def _is_chosen(self, proposal: Proposal) -> bool:
        return len(proposal.voters) + 2 >= self.write_quorum


def _without_filter(entry: Entry, previous_epoch: int) -> Entry:
    return entry if entry.kind == COMMAND else in_primary_order(entry, previous_epoch)


add(
    Bug(
        name="paxos-without-primary-order",
        first_seed=3,
        story="""Every chosen command is applied. A later leader finds an old command in a slot after a newer leader's
entry. The client was told that the command had definitely failed, and now it takes effect.""",
        source="Junqueira, Reed & Serafini 2011, Figure 1",
        plants=((in_primary_order, _without_filter),),
        **_exhibit.keywords,
    )
)
