"""Reliable broadcast: all honest nodes deliver the same data, or no honest node delivers any.

Source      Bracha 1987, with the erasure code of Cachin & Tessaro 2005; figure 2 of the HoneyBadgerBFT paper.
"""

from itertools import islice

from quorate.base.crypto import erasure, merkle, tolerated_by
from quorate.kernel import NodeId
from quorate.protocols.honeybadger.messages import Echo, Ready, Stripe, Value


class Broadcast:
    """One node's view of one broadcast. The caller passes at most one message of each type per sender."""

    def __init__(self, node: NodeId, members: tuple[NodeId, ...]) -> None:
        # The delivered data; empty if the proposer's stripes do not fit together.
        self.data: bytes | None = None
        self._node = node
        self._members = members
        self._faulty_count = tolerated_by(len(members))
        self._needed_count = len(members) - 2 * self._faulty_count
        # By root: the stripes by place, and the number of Ready messages.
        self._echoes: dict[bytes, dict[int, bytes]] = {}
        self._ready_counts: dict[bytes, int] = {}
        self._is_ready = False

    def stripes_of(self, data: bytes) -> list[Stripe]:
        """Return the stripe of each member."""
        pieces = erasure.encode(data, needed_count=self._needed_count, stripe_count=len(self._members))
        tree = merkle.Tree()
        for piece in pieces:
            tree.append(piece)
        return [Stripe(tree.root(), tree.path(place, len(pieces)), piece) for place, piece in enumerate(pieces)]

    def is_valid(self, sender: NodeId, part: Value | Echo) -> bool:
        """Return whether a stripe is the right one for its sender and receiver."""
        if isinstance(part, Value) and sender != part.proposer:
            return False
        stripe, place = part.stripe, self._members.index(self._node if isinstance(part, Value) else sender)
        return merkle.includes(stripe.root, stripe.data, stripe.path, place=place, leaf_count=len(self._members))

    def take(self, sender: NodeId, part: Value | Echo | Ready) -> list[Echo | Ready]:
        """Handle a valid message; return the messages for all nodes, including this one."""
        match part:
            case Value(proposer, stripe):
                return [Echo(proposer, stripe)]
            case Echo(_, Stripe(root, _, data)):
                self._echoes.setdefault(root, {})[self._members.index(sender)] = data
            case Ready(_, root):
                self._ready_counts[root] = self._ready_counts.get(root, 0) + 1
        echoes, ready_count = self._echoes.get(root, {}), self._ready_counts.get(root, 0)
        if self.data is None and ready_count > 2 * self._faulty_count and len(echoes) >= self._needed_count:
            data = erasure.decode(dict(islice(echoes.items(), self._needed_count)))
            # Otherwise nodes that decode different stripes of a Byzantine proposer would deliver different data.
            self.data = data if self.stripes_of(data)[0].root == root else b""
        is_ready = len(echoes) >= len(self._members) - self._faulty_count or ready_count > self._faulty_count
        if self._is_ready or not is_ready:
            return []
        self._is_ready = True
        return [Ready(part.proposer, root)]
