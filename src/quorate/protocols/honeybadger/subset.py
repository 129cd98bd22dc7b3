"""The common subset of encrypted proposals, and its decryption (figures 4 and 1 of the paper)."""

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from quorate.base.crypto import threshold, tolerated_by
from quorate.kernel import Codec, Malformed, NodeId
from quorate.protocols.honeybadger.agreement import Agreement
from quorate.protocols.honeybadger.broadcast import Broadcast
from quorate.protocols.honeybadger.messages import Decryption, Echo, Estimate, Part, Ready, Value, Vote

_CIPHERTEXTS: Final[Codec[threshold.Ciphertext]] = Codec(threshold.Ciphertext)
# Votes for later rounds are dropped; their sender repeats them.
_ROUNDS_AHEAD_MAX: Final = 4


class Subset:
    """One node's view of the proposals for one block. It is deterministic, so replaying its inputs restores it."""

    def __init__(self, node: NodeId, key: threshold.ThresholdKey, name: bytes) -> None:
        self.members = tuple(sorted(key.public))
        # All that this node has sent: to every node, and to single ones.
        self.sent: list[Part] = []
        self.values: dict[NodeId, Value] = {}
        # The valid proposals of the subset in the order of their nodes, when all are decrypted.
        self.proposals: list[bytes] | None = None
        self._node = node
        self._key = key
        self._faulty_count = tolerated_by(len(self.members))
        self._labels = {member: b"%d " % member + name for member in self.members}
        self._broadcasts = {member: Broadcast(node, self.members) for member in self.members}
        self._agreements = {member: Agreement(member, key, label) for member, label in self._labels.items()}
        self._seen: set[tuple[object, ...]] = set()
        # By proposer: the ciphertexts of the subset once it is known, unchecked shares, and the points of valid ones.
        self._texts: dict[NodeId, threshold.Ciphertext] | None = None
        self._shares: dict[NodeId, dict[NodeId, threshold.Share]] = {member: {} for member in self.members}
        self._points: dict[NodeId, dict[NodeId, bytes]] = {member: {} for member in self.members}

    def propose(self, data: bytes) -> None:
        """Encrypt this node's proposal and begin its broadcast."""
        text = _CIPHERTEXTS.encode(self._key.encrypt(data, self._labels[self._node]))
        stripes = zip(self.members, self._broadcasts[self._node].stripes_of(text), strict=True)
        self.values = {member: Value(self._node, stripe) for member, stripe in stripes}
        self.take(self._node, self.values[self._node])

    def is_wanted(self, sender: NodeId, part: Part) -> bool:
        """Return whether a part is new and within the limits."""
        if part.proposer not in self.members or _key_of(sender, part) in self._seen:
            return False
        if isinstance(part, Value | Echo):
            return self._broadcasts[part.proposer].is_valid(sender, part)
        return not isinstance(part, Vote) or part.round <= self._agreements[part.proposer].round + _ROUNDS_AHEAD_MAX

    def take(self, sender: NodeId, part: Part) -> None:
        """Handle a wanted part, and then this node's own reactions to it."""
        self._seen.add(_key_of(sender, part))
        own = deque(self._handle(sender, part))
        while own:
            self.sent.append(own.popleft())
            own += self._handle(self._node, self.sent[-1])

    def _handle(self, sender: NodeId, part: Part) -> Iterable[Part]:
        broadcast, agreement = self._broadcasts[part.proposer], self._agreements[part.proposer]
        if isinstance(part, Decryption):
            self._shares[part.proposer][sender] = part.share
        elif isinstance(part, Value | Echo | Ready):
            yield from broadcast.take(sender, part)
            if broadcast.data is not None:
                yield from agreement.start(value=True)
        else:
            yield from agreement.take(sender, part)
        if self._texts is None and agreement.decision is not None:
            yield from self._close()
        if self._texts is not None and self.proposals is None:
            self._decrypt(self._texts)

    def _included(self) -> list[NodeId]:
        return [member for member, agreement in self._agreements.items() if agreement.decision]

    def _close(self) -> Iterable[Part]:
        """Vote against the missing proposals once n-f are included; reveal shares when the subset is complete."""
        if len(self._included()) >= len(self.members) - self._faulty_count:
            for agreement in self._agreements.values():
                yield from agreement.start(value=False)
        delivered = {member: self._broadcasts[member].data for member in self._included()}
        if None in delivered.values() or any(one.decision is None for one in self._agreements.values()):
            return
        self._texts = {}
        for member, data in delivered.items():
            with suppress(Malformed):  # all honest nodes have the same data, and skip it
                text = _CIPHERTEXTS.decode(data or b"")
                if self._key.is_ciphertext(text, self._labels[member]):
                    self._texts[member] = text
        yield from [Decryption(member, self._key.share(text.point)) for member, text in self._texts.items()]

    def _decrypt(self, texts: dict[NodeId, threshold.Ciphertext]) -> None:
        for member, text in texts.items():
            shares, points = self._shares[member], self._points[member]
            while shares and len(points) <= self._faulty_count:
                sender, share = shares.popitem()
                if self._is_share(sender, text, share):
                    points[sender] = share.point
        if all(len(self._points[member]) > self._faulty_count for member in texts):
            self.proposals = [self._key.decrypt(text, self._points[member]) for member, text in texts.items()]

    def _is_share(self, sender: NodeId, text: threshold.Ciphertext, share: threshold.Share) -> bool:
        return sender == self._node or self._key.is_share(sender, text.point, share)


def _key_of(sender: NodeId, part: Part) -> tuple[object, ...]:
    """Return what an honest node sends only once."""
    number = part.round if isinstance(part, Vote) else 0
    return sender, type(part).__name__, part.proposer, number, isinstance(part, Estimate) and part.value
