"""Bugs of SCP: shortcuts in federated voting, and rules of nomination and ballots that were left out."""

from collections.abc import Container, Iterable
from functools import partial

from quorate.lab.museum.bug import exhibit
from quorate.protocols.scp.slot import Slot

_exhibit = partial(
    exhibit,
    layer="scp",
    design="scp",
    level="core",
    caught_by=("invariant", "not linearizable", "no progress"),
    conditions={"node_count": 4, "lose_share": 0.25},
)


@_exhibit(
    name="scp-commits-a-nomination",
    story="A node commits its first candidate without ballots. Nomination converges, but no node knows when it has.",
    source="Mazières 2016, section 6.1",
)
class CommitsNomination(Slot):
    """Skips the ballot protocol."""

    def advance(self) -> None:
        """Commit the candidate."""
        if self.candidate:
            self.commits.setdefault(self.node, self.candidate)


@_exhibit(
    name="scp-ignores-blocking-sets",
    first_seed=9,
    is_slow=True,
    story="A node accepts only what a quorum has voted for. If it voted for something else, it never joins the others.",
    source="Mazières 2016, section 5.3",
)
class IgnoresBlockingSets(Slot):
    """Has only the first half of the rule for accepting."""

    def _can_accept(self, voted: set[str], accepted: set[str]) -> bool:
        return self.trust.has_quorum(self.node, voted | accepted)


@_exhibit(
    name="scp-follows-one-leader",
    first_seed=9,
    is_slow=True,
    story="A node repeats only the votes of the first leader. If that node is down, no value gets a quorum.",
    source="Mazières 2016, section 6.1.1: every round adds a leader",
)
class FollowsOneLeader(Slot):
    """Ignores the leaders of later rounds."""

    def nominate(self, leaders: Iterable[str], valid: Container[bytes], own_value: bytes) -> None:
        """Nominate with the first leader."""
        super().nominate(list(leaders)[:1], valid, own_value)
