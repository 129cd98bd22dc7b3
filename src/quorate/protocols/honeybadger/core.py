"""The machine of HoneyBadgerBFT: one common subset for each block."""

from collections.abc import Sequence
from contextlib import suppress
from random import Random
from typing import Any, Final

import msgspec

from quorate.base.crypto import Signed, digest_of, quorum_of, threshold, tolerated_by
from quorate.kernel import Codec, Malformed, NodeId, Record, Send
from quorate.kernel.errors import ConfigError
from quorate.protocols.byzantine import Block, Commit, Decided, Ledger, Request, Status
from quorate.protocols.honeybadger.messages import MESSAGES, RECORDS, Heard, Offered, Parts
from quorate.protocols.honeybadger.subset import Subset
from quorate.protocols.ordering import Options, Promises, Settings

_BLOCKS: Final[Codec[Block]] = Codec(Block)


class Instance(msgspec.Struct):
    """The work on one block (an epoch in the paper)."""

    subset: Subset
    inputs: list[Offered | Heard] = []
    # How many of the inputs are persisted, and how many parts of the subset are sent.
    persisted_count: int = 0
    sent_count: int = 0
    block: Block | None = None
    commits: dict[NodeId, Signed[Commit]] = {}


class HoneyBadger(Ledger):
    """One node of HoneyBadgerBFT; see the package."""

    MESSAGES = MESSAGES
    RECORDS = RECORDS

    def __init__(self, settings: Settings, records: Sequence[Record], rng: Random) -> None:
        super().__init__(settings, records, rng)
        if settings.keys is None:
            needed_count = tolerated_by(len(self.members)) + 1
            self._key = threshold.deal(threshold.SimulatedGroup(), self.members, needed_count, b"")[self.node]
        elif settings.keys.shared is None:
            raise ConfigError(
                "honeybadger needs signing.share and signing.shares; `quorate security keys deal` makes them"
            )
        else:
            self._key = settings.keys.shared
        self.instances: dict[int, Instance] = {}
        for record in records:
            if isinstance(record, Offered | Heard) and self._is_undecided(record.sequence):
                self._feed(record)
                self.instances[record.sequence].persisted_count += 1

    @classmethod
    def promises(cls, nodes: tuple[NodeId, ...], options: Options, /) -> Promises:
        """Return the claims for a block whose agreements all end in their first round."""
        count, faulty_count = len(nodes), cls.tolerated(nodes, options)
        # Per pair of nodes: Value, Decryption and Commit, and for each proposal Echo, Ready, Estimate and Aux, of which
        # one Echo travels with the Value. The other nodes propose one delay after the first.
        message_count = count * (count - 1) * (4 * count + 2)
        return Promises(
            crash_count=faulty_count,
            byzantine_count=faulty_count,
            copy_count=quorum_of(count),
            write_delay_count=8,
            write_message_count=message_count,
            read_delay_count=8,
            read_message_count=message_count,
            sync_count=9,
            is_forwarding=False,
        )

    @property
    def role_name(self) -> str:
        """All nodes have the same role."""
        return "member"

    def recovery_records(self) -> tuple[Record, ...]:
        """Return the durable state as records."""
        inputs = [record for one in self.instances.values() for record in one.inputs[: one.persisted_count]]
        return (*super().recovery_records(), *inputs)

    def _instance(self, sequence: int) -> Instance:
        if sequence not in self.instances:
            name = b"%d " % sequence + self.signer.keys.context
            self.instances[sequence] = Instance(Subset(self.node, self._key, name))
        return self.instances[sequence]

    def _feed(self, record: Offered | Heard) -> None:
        instance = self._instance(record.sequence)
        instance.inputs.append(record)
        if isinstance(record, Offered):
            instance.subset.propose(_BLOCKS.encode(record.requests))
        else:
            instance.subset.take(record.sender, record.part)

    def _on_signed(self, sender: NodeId, signed: Signed[Any]) -> None:
        statement = signed.statement
        if not isinstance(statement, Parts | Commit):
            super()._on_signed(sender, signed)
            return
        is_current = self._is_undecided(statement.sequence) and statement.sequence <= self.executed.sequence + 2
        if not is_current or signed.signer == self.node or not self.signer.is_authentic(signed):
            return
        instance = self._instance(statement.sequence)
        if isinstance(statement, Commit):
            instance.commits[signed.signer] = signed
            return
        for part in statement.parts:
            if instance.subset.is_wanted(signed.signer, part):
                self._feed(Heard(statement.sequence, signed.signer, part))

    def _advance(self) -> None:
        sequence = self.executed.sequence + 1
        while (self.pending or sequence in self.instances) and self._maybe_decide(sequence):
            sequence = self.executed.sequence + 1
        for old in [at for at in self.instances if at < sequence]:
            del self.instances[old]

    def _maybe_decide(self, sequence: int) -> bool:
        instance = self._instance(sequence)
        subset, is_first = instance.subset, not instance.subset.values
        if is_first:
            self._feed(Offered(sequence, self._sample()))
        if parts := tuple(subset.sent[instance.sent_count :]):
            if unwritten := instance.inputs[instance.persisted_count :]:
                self._persist(*unwritten)
            instance.persisted_count, instance.sent_count = len(instance.inputs), len(subset.sent)
            if is_first:
                for peer in self.peers:
                    self._send_all(peer, sequence)
            else:
                self._broadcast(self.signer.sign(Parts(sequence, parts)))
        if subset.proposals is None:
            return False
        if instance.block is None:
            instance.block = self._union(subset.proposals)
            instance.commits[self.node] = self.signer.sign(Commit(0, sequence, digest_of(instance.block)))
            self._broadcast(instance.commits[self.node])
        # A node leaves the instance only with a certificate, which it can show to those that are still in it.
        certificate = self.signer.certify(instance.commits[self.node].statement, instance.commits.values())
        if certificate:
            self._decide(Decided(certificate, instance.block))
        return certificate is not None

    def _sample(self) -> Block:
        """Return this node's request and a random other one, so that no node depends on its own proposal."""
        others = [request for request in self.pending.values() if request.signer != self.node]
        own = [self.pending[self.node]] if self.node in self.pending else []
        return (*own, *self.rng.sample(others, min(1, len(others))))

    def _union(self, proposals: list[bytes]) -> Block:
        """Return the newest request of each member in the valid proposals."""
        requests: list[Signed[Request]] = []
        for data in proposals:
            with suppress(Malformed):
                block = _BLOCKS.decode(data)
                requests += block if self._is_block(block) else ()
        return tuple({one.signer: one for one in sorted(requests, key=lambda one: one.statement.number)}.values())

    def _repeat(self, peer: NodeId, status: Status) -> None:
        if status.sequence == self.executed.sequence and status.sequence + 1 in self.instances:
            self._send_all(peer, status.sequence + 1)

    def _send_all(self, peer: NodeId, sequence: int) -> None:
        instance = self.instances[sequence]
        self._emit(Send(peer, self.signer.sign(Parts(sequence, (instance.subset.values[peer], *instance.subset.sent)))))
        if self.node in instance.commits:
            self._emit(Send(peer, instance.commits[self.node]))
