"""A log of certified blocks. A subclass decides which block has each sequence number; this class does the rest.

Requests. No peer can be trusted to forward a proposal, so every node accepts proposals and is its host's `leader`, in
epoch 0. It signs all that have gathered as one request, and repeats it until it is executed. A request is executed only
if its number is above the last one of its signer, so a replay has no effect. Reads wait for the next request.

Repair. Nodes exchange their `Status`, and send each other what has been missing since the previous one. Blocks and
checkpoints carry certificates, so their sender is not trusted. A host's snapshot is not verified: a host that must not
trust its peers keeps an archive of all blocks instead.

Limits      One pending request per member; one window of blocks ahead; one answer to each peer's `Status` per tick.
"""

from abc import abstractmethod
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from random import Random
from typing import Any, ClassVar, Final

from quorate.base.crypto import Certificate, Signed, Signer, SimulatedKeys, digest_of, tolerated_by
from quorate.kernel import Deliver, Event, LogIndex, Message, NodeId, Persisted, Record, Send, SetTimer
from quorate.kernel.errors import ConfigError
from quorate.protocols.byzantine.messages import (
    Block,
    Booted,
    Checkpoint,
    Decided,
    Learned,
    Request,
    SendBlocks,
    Stabilized,
    Status,
    Truncated,
)
from quorate.protocols.ordering import (
    COMMAND,
    EMPTY,
    AuthoredEntry,
    BasicReplicator,
    Entry,
    Options,
    Propose,
    Proposed,
    Read,
    ReadFailed,
    ReadReady,
    SendSnapshot,
    Settings,
)

REQUEST_BYTES_MAX: Final = 2 << 20
MEMBER_COUNT_MAX: Final = 31
"""With the largest request of each member, a block still fits into a frame."""
# Charged for each payload, which limits the number of entries in a request.
_PAYLOAD_OVERHEAD_BYTES: Final = 4096
_REPAIR_BYTES_MAX: Final = 1 << 20
_REQUESTS_PER_BOOT: Final = 1 << 40


def _bytes_of(payloads: tuple[bytes, ...]) -> int:
    return sum(map(len, payloads)) + _PAYLOAD_OVERHEAD_BYTES * len(payloads)


def first_blocks(blocks: Iterable[Decided]) -> Iterator[Decided]:
    """Yield as many blocks as a peer gets for one `Status`."""
    sent_bytes = 0
    for decided in blocks:
        yield decided
        sent_bytes += sum(_bytes_of(request.statement.payloads) for request in decided.block)
        if sent_bytes > _REPAIR_BYTES_MAX:
            return


class Ledger(BasicReplicator):
    """See the module. A subclass sets its own fields before it calls this constructor, which replays the records."""

    # checkpoint: blocks between two checkpoints. Greater: fewer signatures, but more memory and larger view changes.
    OPTIONS: ClassVar[Options] = {"checkpoint": 16}
    NODE_COUNTS = (4, 7)
    SIGNS = True
    HAS_GENESIS = True
    HAS_LEADER = False

    def __init__(self, settings: Settings, records: Sequence[Record], rng: Random) -> None:
        super().__init__(settings, records, rng)
        self.members = settings.configuration.members
        self.signer = Signer(self.node, self.members, settings.keys or SimulatedKeys(self.node))
        self.interval = int(settings.options["checkpoint"])
        self.window = 2 * self.interval
        # Set by a host that keeps all blocks and handles `SendBlocks`; it is never asked for a snapshot.
        self.has_archive = False
        self.executed = Checkpoint(0, 0, (0,) * len(self.members), b"")
        # The initial state; the state before the first block in `blocks`; the newest one that a quorum has reached.
        self.genesis = self.base = self.stable = Certificate(self.executed)
        self.blocks: dict[int, Decided] = {}
        # Authentic requests that are not executed, oldest first.
        self.pending: dict[NodeId, Signed[Request]] = {}
        # Candidates for `base` by sequence number, and the newest checkpoint of each member.
        self._checkpoints: dict[int, Certificate[Checkpoint]] = {}
        self._checkpoint_votes: dict[NodeId, Signed[Checkpoint]] = {}
        # Calls that wait for this node's next request, and the tokens of the reads that wait for its current one.
        self._calls: deque[Propose | Read] = deque()
        self._reads: list[int] = []
        self._boot_count = 0
        # Peer → its last status and ours at that time; and the peers that got an answer in this tick.
        self._statuses: dict[NodeId, tuple[Status, Status]] = {}
        self._answered: set[NodeId] = set()
        for record in records:
            self._apply(record)

    @staticmethod
    def tolerated(nodes: tuple[NodeId, ...], options: Options) -> int:
        """Return f. Raise ConfigError if no Byzantine node is tolerated, or a limit is exceeded."""
        if len(nodes) < 4:
            raise ConfigError(f"tolerating f Byzantine nodes needs 3f+1 nodes, so at least 4, got {len(nodes)}")
        if len(nodes) > MEMBER_COUNT_MAX:
            raise ConfigError(f"at most {MEMBER_COUNT_MAX} nodes are supported, got {len(nodes)}")
        if not 1 <= int(options["checkpoint"]) <= 64:
            raise ConfigError(f"checkpoint must be between 1 and 64 blocks, got {options['checkpoint']}")
        return tolerated_by(len(nodes))

    @property
    def epoch(self) -> int:
        """Always 0: no proposal is lost while its node runs."""
        return 0

    @property
    def leader(self) -> NodeId:
        """This node: every node accepts proposals."""
        return self.node

    def lacks_quorum(self, reachable: Sequence[NodeId]) -> bool:
        """Return whether these nodes cannot certify a block."""
        return len(reachable) < self.signer.quorum

    # -- what a subclass provides --------

    @abstractmethod
    def _advance(self) -> None:
        """Work on the pending requests; called after every event."""

    @abstractmethod
    def _repeat(self, peer: NodeId, status: Status) -> None:
        """Send a peer that makes no progress what it may have missed of undecided blocks."""

    def _submit(self, request: Signed[Request]) -> None:
        """Send this node's new request to those who need it first. All peers get it if it stays pending."""

    def _next_view(self) -> int:
        return 0

    # -- records --------

    def _record(self, *records: Record) -> None:
        self._persist(*records)
        for record in records:
            self._apply(record)

    def _apply(self, record: Record) -> None:
        """Change the durable state, at run time and in recovery."""
        match record:
            case Learned(decided):
                self.blocks[decided.certificate.statement.sequence] = decided
            case Booted(count):
                self._boot_count = count
            case Stabilized(certificate):
                self.stable = self._checkpoints[certificate.statement.sequence] = certificate
            case Truncated(certificate):
                self.base, last = certificate, certificate.statement.sequence
                self.blocks = {at: one for at, one in self.blocks.items() if at > last}
                self._checkpoints = {at: one for at, one in self._checkpoints.items() if at > last}
                if last > self.executed.sequence:
                    self.executed = certificate.statement

    def recovery_records(self) -> tuple[Record, ...]:
        """Return the durable state as records."""
        head = (self.snapshot, Booted(self._boot_count), Truncated(self.base), Stabilized(self.stable))
        return (*head, *map(Learned, self.blocks.values()))

    # -- events --------

    def _on_event(self, event: Event) -> None:
        if type(event) is not Persisted:
            super()._on_event(event)
            self._advance()

    def _on_started(self) -> None:
        self._record(Booted(self._boot_count + 1))
        self._vote_for_checkpoint()
        self._execute()
        self._emit(SetTimer("status", self.settings.heartbeat_interval))

    def _on_timer(self, timer: str) -> None:
        self._answered.clear()
        self._broadcast(self._status())
        self._emit(SetTimer(timer, self.settings.heartbeat_interval))

    def _on_signed(self, _sender: NodeId, signed: Signed[Any]) -> None:
        match signed.statement:
            case Request() if self._is_request(signed):
                self._add_request(signed)
            case Checkpoint(sequence) if sequence > self.stable.statement.sequence and self.signer.is_authentic(signed):
                self._count_checkpoint(signed)

    def _broadcast(self, message: Message) -> None:
        for peer in self.peers:
            self._emit(Send(peer, message))

    # -- requests --------

    def _on_propose(self, call: Propose) -> None:
        if len(self._calls) >= self.settings.inflight_count_max:
            self._refuse(call.token, "overloaded")
        elif _bytes_of(call.payloads) > REQUEST_BYTES_MAX:
            self._refuse(call.token, "too large")
        else:
            self._answer(Proposed(call.token, LogIndex(0), 0))
            self._calls.append(call)
            self._send_request()

    def _on_read(self, call: Read) -> None:
        if len(self._calls) >= self.settings.inflight_count_max:
            self._answer(ReadFailed(call.token))
        else:
            self._calls.append(call)
            self._send_request()

    def _send_request(self) -> None:
        if self.node in self.pending or not self._calls:
            return
        payloads: tuple[bytes, ...] = ()
        while self._calls:
            call = self._calls[0]
            if isinstance(call, Read):
                self._reads.append(call.token)
            elif _bytes_of(payloads + call.payloads) <= REQUEST_BYTES_MAX:
                payloads += call.payloads
            else:
                break
            self._calls.popleft()
        number = max(self._number_of(self.node), self._boot_count * _REQUESTS_PER_BOOT) + 1
        self.pending[self.node] = self.signer.sign(Request(number, payloads))
        self._submit(self.pending[self.node])

    def _number_of(self, member: NodeId) -> int:
        request = self.pending.get(member)
        return request.statement.number if request else self.executed.numbers[self.members.index(member)]

    def _is_request(self, request: Signed[Request]) -> bool:
        if request == self.pending.get(request.signer):
            return True
        return _bytes_of(request.statement.payloads) <= REQUEST_BYTES_MAX and self.signer.is_authentic(request)

    def _is_block(self, block: Block) -> bool:
        return len(block) <= len(self.members) and all(map(self._is_request, block))

    def _add_request(self, request: Signed[Request]) -> None:
        if request.statement.number > self._number_of(request.signer):
            self.pending.pop(request.signer, None)
            self.pending[request.signer] = request

    # -- blocks --------

    def _is_undecided(self, sequence: int) -> bool:
        return sequence > self.executed.sequence and sequence not in self.blocks

    def _on_decided(self, _sender: NodeId, decided: Decided) -> None:
        commit = decided.certificate.statement
        is_needed = self._is_undecided(commit.sequence) and commit.sequence <= self.executed.sequence + self.window
        if is_needed and commit.digest == digest_of(decided.block) and self.signer.is_certified(decided.certificate):
            self._decide(decided)

    def _decide(self, decided: Decided) -> None:
        self._record(Learned(decided))
        self._execute()

    def _execute(self) -> None:
        while decided := self.blocks.get(self.executed.sequence + 1):
            self._execute_block(decided)
            self._vote_for_checkpoint()
        for member, number in zip(self.members, self.executed.numbers, strict=True):
            if member in self.pending and self.pending[member].statement.number <= number:
                del self.pending[member]
        if self.node not in self.pending:
            for token in self._reads:
                self._answer(ReadReady(token, self.commit_index))
            self._reads = []
            self._send_request()

    def _execute_block(self, decided: Decided) -> None:
        before = self.executed
        numbers = dict(zip(self.members, before.numbers, strict=True))
        entries: list[Entry] = []
        for request in decided.block:
            if self._is_fresh(request.statement, numbers[request.signer]):
                numbers[request.signer] = request.statement.number
                for payload in request.statement.payloads:
                    index = LogIndex(before.index + len(entries) + 1)
                    entries.append(AuthoredEntry(index, 0, COMMAND, payload, request.signer))
        # Every block has an entry, so that the host's checkpoints also release blocks without commands.
        entries = entries or [Entry(LogIndex(before.index + 1), 0, EMPTY, b"")]
        digest = digest_of((before.digest, decided.certificate.statement.digest))
        self.executed = Checkpoint(before.sequence + 1, entries[-1].index, tuple(numbers.values()), digest)
        if self.executed.index > self.commit_index:
            self._commit(entries[self.commit_index - before.index :])

    def _is_fresh(self, request: Request, last_number: int) -> bool:
        return request.number > last_number

    # -- checkpoints --------

    def _vote_for_checkpoint(self) -> None:
        sequence = self.executed.sequence
        if sequence % self.interval:
            return
        if self.has_archive:  # then the base is never sent, so it needs no signatures
            self._checkpoints[sequence] = Certificate(self.executed)
        if sequence > self.stable.statement.sequence:
            vote = self.signer.sign(self.executed)
            self._broadcast(vote)
            self._count_checkpoint(vote)

    def _count_checkpoint(self, vote: Signed[Checkpoint]) -> None:
        known = self._checkpoint_votes.get(vote.signer)
        if known is None or known.statement.sequence < vote.statement.sequence:
            self._checkpoint_votes[vote.signer] = vote
            if certificate := self.signer.certify(vote.statement, self._checkpoint_votes.values()):
                self._stabilize(certificate)

    def _stabilize(self, certificate: Certificate[Checkpoint]) -> None:
        if certificate.statement.sequence > self.stable.statement.sequence:
            self._record(Stabilized(certificate))

    def _on_certificate(self, _sender: NodeId, certificate: Certificate[Checkpoint]) -> None:
        sequence = certificate.statement.sequence
        is_ahead = sequence > min(self.executed.sequence, self.stable.statement.sequence)
        if is_ahead and self.signer.is_certified(certificate):
            self._stabilize(certificate)
            self._checkpoints[sequence] = certificate
            self._on_checkpoint()

    def _on_checkpoint(self) -> None:
        """Start the log at the newest checkpoint that the host's state contains; after a snapshot, skip to it."""
        covered = [at for at, one in self._checkpoints.items() if one.statement.index <= self.snapshot.index]
        if max(covered, default=0) > self.base.statement.sequence:
            self._record(Truncated(self._checkpoints[max(covered)]))
            self._execute()

    # -- repair --------

    def _status(self) -> Status:
        stable, numbers = self.stable.statement.sequence, tuple(map(self._number_of, self.members))
        return Status(self.executed.sequence, stable, self.commit_index, numbers, self._next_view())

    def _on_status(self, peer: NodeId, status: Status) -> None:
        if peer in self._answered or len(status.numbers) != len(self.members):
            return
        self._answered.add(peer)
        now = (status, self._status())
        # Anything newer than the previous status is probably still in flight.
        previous, ours = self._statuses.get(peer, now)
        self._statuses[peer] = now
        if status.stable_sequence < ours.stable_sequence:
            self._emit(Send(peer, self.stable))
        for member, their_number, our_number in zip(self.members, status.numbers, ours.numbers, strict=True):
            if member in self.pending and their_number < our_number == self._number_of(member):
                self._emit(Send(peer, self.pending[member]))
        if status.sequence < ours.sequence:
            self._send_blocks(peer, status)
        vote = self._checkpoint_votes.get(self.node)
        if vote and status.stable_sequence < vote.statement.sequence <= ours.sequence:
            self._emit(Send(peer, vote))
        if status.sequence == previous.sequence or status.next_view < ours.next_view:
            self._repeat(peer, status)

    def _send_blocks(self, peer: NodeId, status: Status) -> None:
        base, wanted = self.base.statement, range(status.sequence + 1, status.sequence + self.window + 1)
        if status.sequence >= base.sequence:
            for decided in first_blocks(self.blocks[at] for at in wanted if at in self.blocks):
                self._emit(Send(peer, decided))
        elif self.has_archive:
            self._answer(SendBlocks(peer, wanted[: base.sequence - status.sequence]))
        else:
            self._emit(Send(peer, self.base))
            if status.commit_index < base.index:
                self._emit(Deliver(SendSnapshot(peer, self.snapshot)))
