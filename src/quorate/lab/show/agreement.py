"""Two known bugs of HoneyBadgerBFT's binary agreement, under an adversary that has node 4 and controls the network."""

from collections.abc import Callable, Iterator
from typing import Final

from quorate.base.crypto import threshold
from quorate.kernel import NodeId
from quorate.lab.museum.byzantine import ConfOfAllValues, WithoutConf
from quorate.protocols.honeybadger import FIXED_COINS, Agreement, Aux, Coin, Conf, Estimate, Vote

_A, _B, _VICTIM, _LIAR = _NODES = tuple(map(NodeId, (1, 2, 3, 4)))
_ROUND_COUNT: Final = 16


class _Adversary:
    def __init__(self, kind: type[Agreement], name: bytes = b"") -> None:
        keys = threshold.deal(threshold.SimulatedGroup(), _NODES, 2, b"")
        self.nodes = {node: kind(_A, keys[node], name) for node in (_A, _B, _VICTIM)}
        self.round = 0
        self._wire: list[tuple[NodeId, NodeId, Vote]] = []
        for node, agreement in self.nodes.items():
            self._send(node, agreement.start(value=node == _VICTIM))

    def _send(self, sender: NodeId, votes: list[Vote]) -> None:
        self._wire += [(sender, to, vote) for vote in votes for to in self.nodes]

    def _deliver(self, is_chosen: Callable[[NodeId, Vote], bool]) -> None:
        while chosen := [one for one in self._wire if one[2].round <= self.round and is_chosen(*one[1:])]:
            for sender, to, vote in chosen:
                self._wire.remove((sender, to, vote))
                self._send(to, self.nodes[to].take(sender, vote))

    def _estimates(self, node: NodeId, *, value: bool) -> None:
        self._deliver(lambda to, vote: to == node and vote == Estimate(_A, self.round, value))

    def _begin(self) -> bool:
        self._send(_LIAR, [Estimate(_A, self.round, value) for value in (False, True)])
        return bool(self.nodes[_A].estimate)

    def _end(self) -> None:
        self._deliver(lambda _to, _vote: True)
        self.round += 1

    def split(self) -> None:
        """Give two nodes both values, so that they reveal and take the coin; then give the third the other value."""
        value = self._begin()
        self._estimates(_A, value=not value)
        self._estimates(_B, value=value)
        for node in (_A, _B):
            self._wire += [(_LIAR, node, Aux(_A, self.round, value)), (_LIAR, node, Conf(_A, self.round, None))]
        self._deliver(lambda to, _vote: to != _VICTIM)
        other = not self.nodes[_A].coin(self.round)
        self._wire += [(_LIAR, _VICTIM, Aux(_A, self.round, other)), (_LIAR, _VICTIM, Conf(_A, self.round, other))]
        self._deliver(lambda _to, vote: isinstance(vote, Coin) or vote.value == other)
        self._end()

    def delay_aux(self) -> None:
        """Make all nodes send the same Aux, but deliver it only when they support both values."""
        first = self._begin()
        for value in (first, not first):
            for node in (*self.nodes, *self.nodes):
                self._estimates(node, value=value)
        self._end()


def coin_attack() -> Iterator[str]:
    """Yield the estimates of the honest nodes in each round, with and without each bug."""
    yield "Three honest nodes start with 0, 0 and 1. A liar controls the network, and sees each coin at once."
    yield "Each group of three bits shows their values after one round."
    for title, kind in (("without Conf", WithoutConf), ("with Conf", Agreement)):
        adversary, rounds = _Adversary(kind), list[str]()
        nodes = adversary.nodes.values()
        while len(rounds) < _ROUND_COUNT and any(node.decision is None for node in nodes):
            adversary.split()
            rounds.append("".join("1" if node.estimate else "0" for node in nodes))
        yield f"  {title:13} {' '.join(rounds)}  {sum(node.decision is not None for node in nodes)} of 3 decide"
    yield "Now all Aux messages of a round have one value, so the nodes should decide whenever the coin shows it."
    for title, kind in (("all supported values", ConfOfAllValues), ("the values of Aux", Agreement)):
        adversaries = [_Adversary(kind, b"%d" % number) for number in range(20)]
        for adversary in adversaries:
            for _ in FIXED_COINS:
                adversary.split()
            adversary.delay_aux()
        count = sum(adversary.nodes[_A].decision is not None for adversary in adversaries)
        yield f"  Conf with {title}: {count} of {len(adversaries)} agreements decide in that round"
