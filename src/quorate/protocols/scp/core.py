"""The Stellar Consensus Protocol as a log: one `Slot` after another decides the blocks of a `Ledger`.

Theory. Each node names the sets of nodes that it trusts, its slices. A quorum contains a slice of each of its members.
A node accepts a statement when a quorum has voted for it, or when a member of each of its slices has accepted it. It
confirms a statement that a quorum has accepted. Nomination uses this to converge on a value. Ballots then commit it,
after they have aborted all lower ballots with other values, as in Paxos. Nodes agree as long as any two quorums share
an honest node.

Persists    Its own statements and all offers of the current slot (Stated), and the records of the ledger.
Source      Mazières 2016, "The Stellar Consensus Protocol: a federated model for internet-level consensus".
Deviations  docs/protocols/scp.md has those that users notice. The others follow.

- One signed `Commit` without counters replaces CONFIRM and EXTERNALIZE, and with them steps 5 and 6. A quorum of
  signatures decides a slot.
- Votes to commit start at h, not at the lowest permitted ballot. The greatest candidate wins; candidates are not
  merged.
- Leaders are drawn without weights. A slot whose first leader is down waits one heartbeat interval.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from random import Random
from typing import Any, ClassVar, Final, TypeVar

import msgspec

from quorate.base.crypto import Certificate, Signed, Signer, digest_of, quorum_of
from quorate.kernel import CancelTimer, Duration, Message, NodeId, Record, Send, SetTimer, marks
from quorate.kernel.errors import ConfigError
from quorate.protocols.byzantine import Commit, Decided, Ledger, Request, Status
from quorate.protocols.ordering import InvariantBroken, Options, Promises, Settings
from quorate.protocols.scp.messages import MESSAGES, RECORDS, Offer, Stated, Statement
from quorate.protocols.scp.slot import Slot
from quorate.protocols.scp.trust import Trust, TrustSearch

S = TypeVar("S", bound=Message)

NOMINATION: Final = "nomination"
"""Timer: a node without a candidate follows one more leader."""
BALLOT: Final = "ballot"
"""Timer: a node gives up its ballot."""
_TIMEOUT_FACTOR_MAX: Final = 16


def _trust_of(text: str, nodes: tuple[NodeId, ...]) -> Trust:
    names = list(map(str, nodes))
    rules = dict.fromkeys(names, f"{quorum_of(len(nodes))} of ({' '.join(names)})")
    for part in filter(str.strip, text.split(";")):
        owners, _, rule = part.rpartition(":")
        if not set(owners.split()) <= set(names):
            raise ConfigError(f"trust may have rules only for the nodes {' '.join(names)}, got {part.strip()!r}")
        rules |= dict.fromkeys(owners.split() or names, rule)
    return Trust(rules)


@lru_cache(maxsize=16)
def _tolerated_by(text: str, nodes: tuple[NodeId, ...]) -> tuple[int, int]:
    """Return how many arbitrary nodes may crash, and how many may lie; raise ConfigError for disjoint quorums."""
    search = TrustSearch(_trust_of(text, nodes))
    if split := search.split():
        one, other = (" ".join(sorted(quorum)) for quorum in split)
        raise ConfigError(f"trust: the quorums ({one}) and ({other}) do not intersect; raise the thresholds")
    crash_count = len(search.fewest_crashes()) - 1
    return crash_count, min(crash_count, len(search.fewest_liars()) - 1)


class _FederatedSigner(Signer):
    """Its certificates need a quorum by the slices, instead of a number of signatures."""

    def __init__(self, plain: Signer, trust: Trust) -> None:
        super().__init__(plain.node, plain.members, plain.keys)
        self.quorum = 1
        self.trust = trust

    def certify(self, statement: S, votes: Iterable[Signed[S]]) -> Certificate[S] | None:
        """Return a certificate if a quorum made the statement."""
        signatures = sorted((vote.signer, vote.signature) for vote in votes if vote.statement == statement)
        certificate = Certificate(statement, tuple(signatures))
        return certificate if self._has_quorum(certificate) else None

    def is_certified(self, certificate: Certificate[Message]) -> bool:
        """Return whether a quorum has signed."""
        return super().is_certified(certificate) and self._has_quorum(certificate)

    def _has_quorum(self, certificate: Certificate[Message]) -> bool:
        return bool(self.trust.quorum_in(str(node) for node, _signature in certificate.signatures))


class _OpenSlot(msgspec.Struct):
    """A slot that is not decided yet."""

    voting: Slot
    # This node's newest statement of each type, by the type's name.
    stated: dict[str, Signed[Statement]] = {}
    # The first offer of each node with its value, and its commit.
    offers: dict[NodeId, tuple[bytes, Signed[Offer]]] = {}
    commits: dict[NodeId, Signed[Commit]] = {}
    # The nodes whose votes this node repeats, and the last counter whose timer has started.
    leaders: list[str] = []
    timed_counter: int = 0


class SCP(Ledger):
    """One node of SCP."""

    MESSAGES = MESSAGES
    RECORDS = RECORDS
    # trust: rules such as "3 of (1 2 3 4); 5 6: 2 of (1 2 3 4)". A rule without nodes before a colon is for all nodes,
    # and later rules replace earlier ones. Default: more than two thirds of all nodes.
    OPTIONS: ClassVar[Options] = {**Ledger.OPTIONS, "trust": ""}

    def __init__(self, settings: Settings, records: Sequence[Record], rng: Random) -> None:
        self.trust = _trust_of(str(settings.options["trust"]), settings.configuration.members)
        self.slots: dict[int, _OpenSlot] = {}
        # What the rules were last applied to: the slot, and whether requests were pending. None after any other news.
        self._settled: tuple[int, bool] | None = None
        super().__init__(settings, records, rng)
        self.signer = _FederatedSigner(self.signer, self.trust)

    @classmethod
    def promises(cls, nodes: tuple[NodeId, ...], options: Options) -> Promises:
        """Return the claims. A request, an offer and six statements of each node go to all peers."""
        crash_count = byzantine_count = cls.tolerated(nodes, options)
        if options["trust"]:
            crash_count, byzantine_count = _tolerated_by(str(options["trust"]), nodes)
        message_count = (2 + 6 * len(nodes)) * (len(nodes) - 1)
        return Promises(
            crash_count=crash_count,
            byzantine_count=byzantine_count,
            copy_count=len(nodes) - crash_count,
            write_delay_count=8,
            write_message_count=message_count,
            read_delay_count=8,
            read_message_count=message_count,
            sync_count=8,
            is_forwarding=False,
        )

    @classmethod
    def checker(cls) -> Callable[[Sequence[Any]], None]:
        """Return a check that honest nodes accept the commit of only one value per slot."""
        accepted: dict[int, bytes] = {}

        def check(machines: Sequence[SCP]) -> None:
            for machine in machines:
                for sequence, slot in machine.slots.items():
                    value = slot.voting.commits.get(slot.voting.node)
                    if value and accepted.setdefault(sequence, value) != value:
                        raise InvariantBroken(f"node {machine.node} accepts a second value for slot {sequence}")

        return check

    @property
    def role_name(self) -> str:
        """Always validator: all nodes have the same role."""
        return "validator"

    def lacks_quorum(self, reachable: Sequence[NodeId]) -> bool:
        """Return whether these nodes contain no quorum by the slices."""
        return not self.trust.quorum_in(map(str, reachable))

    def recovery_records(self) -> tuple[Record, ...]:
        """Return the ledger's records, and those of the open slots."""
        offers = [offer for slot in self.slots.values() for _value, offer in slot.offers.values()]
        stated = [signed for slot in self.slots.values() for signed in slot.stated.values()]
        return (*super().recovery_records(), *map(Stated, offers), *map(Stated, stated))

    def _slot(self, sequence: int) -> _OpenSlot:
        if sequence not in self.slots:
            self.slots[sequence] = _OpenSlot(Slot(self.trust, str(self.node), sequence))
        return self.slots[sequence]

    def _apply(self, record: Record) -> None:
        if isinstance(record, Stated):
            self._hear(record.signed)
        else:
            super()._apply(record)

    def _hear(self, signed: Signed[Any]) -> None:
        statement, slot = signed.statement, self._slot(signed.statement.sequence)
        if signed.signer == self.node:
            slot.stated[type(statement).__name__] = signed
        if isinstance(statement, Offer):
            slot.offers[signed.signer] = (digest_of(statement.block), signed)
            return
        slot.voting.hear(str(signed.signer), statement)
        if isinstance(statement, Commit):
            slot.commits.setdefault(signed.signer, signed)

    def _on_signed(self, sender: NodeId, signed: Signed[Any]) -> None:
        statement = signed.statement
        if not isinstance(statement, Statement):
            super()._on_signed(sender, signed)
            return
        # Faster peers are often one slot ahead.
        is_open = 0 < statement.sequence - self.executed.sequence <= 2
        if not is_open or signed.signer == self.node or not self.signer.is_authentic(signed):
            return
        self._settled = None
        if not isinstance(statement, Offer):
            self._hear(signed)
        elif signed.signer not in self._slot(statement.sequence).offers and self._is_block(statement.block):
            self._record(Stated(signed))
            for request in statement.block:
                self._add_request(request)

    def _on_timer(self, timer: str) -> None:
        if timer not in (NOMINATION, BALLOT):
            super()._on_timer(timer)
            return
        self._settled, slot = None, self._slot(self.executed.sequence + 1)
        if timer == NOMINATION and not slot.voting.candidate:
            marks.hit("scp: a nomination round timed out")
            self._add_leader(slot)
        elif timer == BALLOT and slot.timed_counter == slot.voting.own.ballot[0]:
            marks.hit("scp: a ballot timed out")
            slot.voting.move_to(slot.timed_counter + 1)

    def _submit(self, request: Signed[Request]) -> None:
        self._broadcast(request)

    def _repeat(self, peer: NodeId, status: Status) -> None:
        if slot := self.slots.get(status.sequence + 1):
            for signed in slot.stated.values():
                self._emit(Send(peer, signed))

    def _state(self, statement: Statement) -> None:
        signed = self.signer.sign(statement)
        self._record(Stated(signed))
        self._broadcast(signed)

    def _add_leader(self, slot: _OpenSlot) -> None:
        """Follow the next trusted node, in an order that is the same on all nodes and differs from slot to slot."""
        node, sequence = slot.voting.node, slot.voting.own.sequence
        if rest := {node, *self.trust.rules[node].nodes} - set(slot.leaders):
            slot.leaders.append(max(rest, key=lambda name: digest_of((sequence, name))))
            self._emit(SetTimer(NOMINATION, Duration(len(slot.leaders) * self.settings.heartbeat_interval)))

    def _advance(self) -> None:
        while self._settled != (now := (self.executed.sequence + 1, bool(self.pending))):
            self._settled, sequence = now, now[0]
            if min(self.slots, default=sequence) < sequence:
                self.slots = {at: slot for at, slot in self.slots.items() if at >= sequence}
                self._emit(CancelTimer(NOMINATION))
                self._emit(CancelTimer(BALLOT))
            self._advance_slot(sequence, self._slot(sequence))

    def _advance_slot(self, sequence: int, slot: _OpenSlot) -> None:
        voting = slot.voting
        if self.pending and not slot.leaders:
            self._add_leader(slot)
        if self.pending and voting.node in slot.leaders and self.node not in slot.offers:
            self._state(Offer(sequence, tuple(self.pending.values())))
        blocks = {value: offer.statement.block for value, offer in slot.offers.values()}
        voting.nominate(slot.leaders, blocks, slot.offers[self.node][0] if self.node in slot.offers else b"")
        voting.advance()
        for statement in voting.statements():
            if all(statement != signed.statement for signed in slot.stated.values()):
                self._state(statement)
        if own := slot.commits.get(self.node):
            certificate = self.signer.certify(own.statement, slot.commits.values())
            # Without the block, this node waits for the decision of a node that has voted for it.
            if certificate and own.statement.digest in blocks:
                self._decide(Decided(certificate, blocks[own.statement.digest]))
        elif slot.timed_counter < voting.own.ballot[0] and voting.has_quorum_at_ballot:
            slot.timed_counter = voting.own.ballot[0]
            factor = min(slot.timed_counter, _TIMEOUT_FACTOR_MAX)
            self._emit(SetTimer(BALLOT, Duration(factor * self.settings.election_timeout // 2)))
