"""Paxos as Lamport specifies it, and the machines of Paxos and Multi-Paxos."""

from collections import Counter
from collections.abc import Sequence
from itertools import combinations
from typing import Final, NamedTuple

from quorate.check import explore as x
from quorate.kernel import NodeId, Record
from quorate.lab.explore.catalogue import campaigns, explorable, nodes_of, scope_of
from quorate.lab.explore.options import Explorable, ExploreOptions
from quorate.lab.explore.ordered import ordered
from quorate.protocols.multipaxos import ELECTION, SILENCE
from quorate.protocols.paxos import RETRY, Decide, Paxos

_BALLOTS: Final = (0, 1)


class Sent(NamedTuple):
    """A message of the specification."""

    phase: str
    ballot: int
    acceptor: int = 0
    # In 1b, the ballot of the acceptor's last vote.
    voted: int = -1
    value: str = ""


class PublishedPaxos(x.System[tuple[Sent, ...], Sent]):
    """Lamport's Paxos.tla with two ballots. A state is the set of sent messages, which determines all other variables.

    Args:
        values: one letter per value.
        elect: size of the quorums of phase 1.
        write: size of the quorums of phase 2.
    """

    def __init__(self, acceptor_count: int, values: str, *, elect: int, write: int) -> None:
        self.acceptors, self.values, self.elect, self.write = range(1, acceptor_count + 1), values, elect, write

    def initial(self) -> Sequence[tuple[Sent, ...]]:
        """Return the state without messages."""
        return [()]

    def choices(self, state: tuple[Sent, ...]) -> Sequence[Sent]:
        """Return the new messages that may be sent."""
        found = [Sent("1a", ballot) for ballot in _BALLOTS]
        for ballot in _BALLOTS:
            if not any(sent[:2] == ("2a", ballot) for sent in state):
                for quorum in combinations([sent for sent in state if sent[:2] == ("1b", ballot)], self.elect):
                    reported = max(quorum, key=lambda sent: sent.voted).value
                    found += [Sent("2a", ballot, value=value) for value in reported or self.values]
        for acceptor in self.acceptors:
            own = [sent for sent in state if sent.acceptor == acceptor]
            promised = max([sent.ballot for sent in own], default=-1)
            vote = max([(sent.ballot, sent.value) for sent in own if sent.phase == "2b"], default=(-1, ""))
            for sent in state:
                if sent.phase == "1a" and sent.ballot > promised:
                    found.append(Sent("1b", sent.ballot, acceptor, *vote))
                elif sent.phase == "2a" and sent.ballot >= promised:
                    found.append(Sent("2b", sent.ballot, acceptor, value=sent.value))
        return sorted(set(found) - set(state))

    def take(self, state: tuple[Sent, ...], choice: Sent) -> tuple[Sent, ...]:
        """Return the state with one more message."""
        return tuple(sorted((*state, choice)))

    def agrees(self, state: tuple[Sent, ...]) -> bool:
        """Return whether at most one value is chosen."""
        votes = Counter((sent.ballot, sent.value) for sent in state if sent.phase == "2b")
        return len({value for (_ballot, value), count in votes.items() if count >= self.write}) < 2


@explorable("paxos-published", "Paxos as published: 3 acceptors, 2 values and 2 ballots", states=3_921)
def published_paxos(options: ExploreOptions) -> Explorable:
    """Return the specification with majorities."""
    count = len(nodes_of(options))
    system = PublishedPaxos(count, "xy", elect=count // 2 + 1, write=count // 2 + 1)
    return Explorable(system, (x.always("one value is chosen", system.agrees),))


@explorable(
    "paxos", "single-decree Paxos with competing proposers", states=505, machines=(Paxos,), node_count=2,
    proposal_count=2, campaign_count=0, crash_count=1,
)  # fmt: skip
def paxos(options: ExploreOptions) -> Explorable:
    """Return machines of which node 1 proposes A, node 2 proposes B, and so on."""
    nodes = nodes_of(options)

    def make(node: NodeId, records: tuple[Record, ...]) -> Paxos:
        return Paxos(node, nodes, records, x.Still())

    calls = tuple((node, Decide(bytes([ord("A") + node - 1]))) for node in nodes[: options.proposal_count])
    scope = scope_of(options, timers=((RETRY, campaigns(options)),), calls=calls)
    claims = (
        x.always("one value is chosen", lambda state: len({seen for node in state.nodes for seen in node.seen}) < 2),
        x.sometimes("all nodes decide", lambda state: all(node.seen for node in state.nodes)),
    )
    return Explorable(x.Cluster(make, scope, observe=lambda _node, output: output, ignore=("now", "rng")), claims)


ordered(
    "multipaxos",
    "Multi-Paxos with two candidates",
    states=567,
    timers=(ELECTION, SILENCE),
    node_count=2,
    proposal_count=1,
)
