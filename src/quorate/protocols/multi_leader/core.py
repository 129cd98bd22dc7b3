"""Multi-leader replication: each node has all keys, commits writes on its own disk, and streams its changes.

Theory. A leader numbers every change of its cells, whether a client or a peer caused it. Each peer stores how far it
has merged this feed, and continues there after an absence of any length. Cells form a semilattice, so repeated and
reordered changes are harmless. A merge that changes nothing gets no number, so relaying ends.

Messages    Changes, Have.
Persists    Born, Adopted and Stored, as `Leaderless`; Numbered (its feed); Cursor (its place in another feed).
Invariants  A cell on disk is in the feed on disk. A cursor on disk covers only cells on disk. Nothing is sent before it
            is durable, so no sequence number is used twice.
Source      CouchDB's replication protocol (changes feed, checkpoints); Terry et al. 1995 (Bayou).
Deviations  Cells of the conflict rules replace revision trees; changes are pushed without asking what is missing.
Limits      All cells are in memory, and tombstones are never purged. Among n connected leaders, a change is sent
            (n - 1)² times.
"""

import random
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from quorate.kernel import Call, Effect, Message, NodeId, Persist, Record, Send, SetTimer, marks, milliseconds
from quorate.protocols.leaderless import (
    Cursor,
    Failed,
    Leaderless,
    LeaderlessConfig,
    Numbered,
    PeerDown,
    PeerUp,
    Place,
    Request,
    Rule,
    Stored,
    Topology,
)
from quorate.protocols.multi_leader.feed import Feed
from quorate.protocols.multi_leader.messages import Changes, Have

_HEARTBEAT: Final = SetTimer("heartbeat", milliseconds(250))
_LEVELS: Final = ("", "NONE", "ANY", "1", "ONE", "LOCAL_ONE")
# Limits of one message, and of the unacknowledged data for one peer. One cell may exceed them.
MESSAGE_BYTES: Final = 32 << 10
WINDOW_BYTES: Final = 1 << 20
_OVERHEAD_BYTES: Final = 32


def own_topology(node: NodeId) -> Topology:
    """Return the topology of a leader: it owns all keys alone."""
    return Topology(1, (Place(node, "multi-leader"),), {"multi-leader": 1}, 1)


@dataclass
class Stream:
    """The progress of sending the feed to one peer."""

    # The peer's actor; 0 until it has answered.
    reader: int = 0
    attempt: int = 0
    # Sequence numbers: on the peer's disk; covered by messages; and up to which there is nothing more to send.
    acknowledged: int = 0
    sent: int = 0
    scanned: int = 0
    # The last sequence number and the size of each unacknowledged message, and the sum of these sizes.
    inflight: deque[tuple[int, int]] = field(default_factory=deque)
    inflight_bytes: int = 0


class MultiLeader(Leaderless):
    """A leaderless store of one node, with a feed. Its peers are those in `config.topology` and in `PeerUp` calls."""

    def __init__(self, config: LeaderlessConfig, records: Iterable[Record], rng: random.Random, *, rule: Rule) -> None:
        records = list(records)
        # A leader may return after any time, with the values that tombstones must delete.
        super().__init__(replace(config, topology=own_topology(config.node), purge="never"), records, rng, rule=rule)
        self.feed = Feed({record.key: record.sequence for record in records if isinstance(record, Numbered)})
        self.cursors = {record.feed: record.sequence for record in records if isinstance(record, Cursor)}
        self.outbound = {peer: Stream() for peer in config.topology.nodes() if peer != self.node}
        # Of the current step: key → the actor that sent exactly the cell that it now has; messages to send.
        self._sources: dict[bytes, int] = {}
        self._sends: list[Send] = []

    def counters(self) -> dict[str, int]:
        """Add the connected leaders, and the number of changes that the slowest of them has not acknowledged."""
        slowest = min((stream.acknowledged for stream in self.outbound.values()), default=0)
        return super().counters() | {"peers": len(self.outbound), "backlog": self.feed.last - slowest}

    def _on_started(self) -> None:
        super()._on_started()
        for key in self.cells:
            if key not in self.feed.sequences:  # restored from a backup
                self.current.persist(self._number(key))
        self._on_timer(_HEARTBEAT.timer)

    def _on_timer(self, timer: str) -> None:
        super()._on_timer(timer)
        if timer == _HEARTBEAT.timer:
            self._emit(_HEARTBEAT)
            # The response reveals lost messages, so nothing is sent again merely because a link is slow.
            for peer, stream in self.outbound.items():
                self._send(peer, stream, ())

    def _on_call(self, call: Call) -> None:
        match call:
            case PeerUp(peer):
                self._send(peer, self.outbound.setdefault(peer, Stream()), ())
            case PeerDown(peer):
                self.outbound.pop(peer, None)
            case _:
                super()._on_call(call)

    def _on_request(self, request: Request) -> None:
        if request.level in _LEVELS:
            super()._on_request(request)
        else:
            sentence = f"a multi-leader keyspace uses only the local copy: the level must be ONE, got {request.level}"
            self.current.deliver(Failed(request.token, "ERR", sentence, "no"))

    def _on_message(self, sender: NodeId, message: Message) -> None:
        if isinstance(message, Changes) and message.rule == self.rule.name:
            self._on_changes(sender, message)
        elif isinstance(message, Have):
            self._on_have(sender, message)
        else:
            self.current.refuse("an unexpected message is ignored")

    # -- reading the feeds of peers --------

    def _on_changes(self, sender: NodeId, changes: Changes) -> None:
        self.replica.absorb(changes.cells)
        self._sources = {key: changes.feed for key, cell in changes.cells if self.cells.get(key) == cell}
        cursor = self.cursors.get(changes.feed, 0)
        is_gap = self._is_gap(changes, cursor)
        if not is_gap and changes.through > cursor:
            cursor = self.cursors[changes.feed] = changes.through
            # After the cells: a power cut may keep only the first records of a write.
            self.current.persist(Cursor(changes.feed, cursor))
        self._sends.append(Send(sender, Have(changes.feed, self.stamper.actor, changes.attempt, cursor, is_gap)))

    def _is_gap(self, changes: Changes, cursor: int) -> bool:
        return changes.after > cursor or changes.reader != self.stamper.actor

    # -- writing and sending the own feed --------

    def _emit(self, effect: Effect) -> None:
        super()._emit(Persist(self._with_numbers(effect.records)) if isinstance(effect, Persist) else effect)

    def _with_numbers(self, records: tuple[Record, ...]) -> tuple[Record, ...]:
        # Numbers come first: a cell that survived a power cut without its number would never be sent.
        return (*[self._number(record.key) for record in records if isinstance(record, Stored)], *records)

    def _number(self, key: bytes) -> Numbered:
        return Numbered(key, self.feed.append(key, self._sources.get(key, 0)))

    def _on_have(self, sender: NodeId, have: Have) -> None:
        stream = self.outbound.get(sender)
        if stream is None or (have.feed, have.attempt) != (self.stamper.actor, stream.attempt):
            return
        if have.is_gap:
            marks.hit("multi-leader: a stream continues at the cursor of its reader")
            stream = Stream(have.reader, have.attempt + 1, sent=have.through, scanned=have.through)
            self.outbound[sender] = stream
        stream.acknowledged = max(stream.acknowledged, have.through)
        while stream.inflight and stream.inflight[0][0] <= have.through:
            stream.inflight_bytes -= stream.inflight.popleft()[1]

    def _flush(self) -> None:
        super()._flush()
        for peer, stream in self.outbound.items():
            while stream.reader and stream.scanned < self.feed.last and stream.inflight_bytes < WINDOW_BYTES:
                self._send_section(peer, stream)
        for send in self._sends:
            self._emit(send)
        self._sources, self._sends = {}, []

    def _send_section(self, peer: NodeId, stream: Stream) -> None:
        cells, size_bytes, through = [], 0, self.feed.last
        for sequence, key in self.feed.since(stream.scanned, stream.reader):
            if cell := self.cells.get(key):  # a power cut may have kept only the number
                cells.append((key, cell))
                size_bytes += len(key) + len(cell) + _OVERHEAD_BYTES
            if size_bytes >= MESSAGE_BYTES:
                through = sequence
                break
        stream.scanned = through
        if cells:
            stream.inflight.append((through, size_bytes))
            stream.inflight_bytes += size_bytes
            self._send(peer, stream, tuple(cells))

    def _send(self, peer: NodeId, stream: Stream, cells: tuple[tuple[bytes, bytes], ...]) -> None:
        after, stream.sent = stream.sent, stream.scanned
        changes = Changes(self.stamper.actor, stream.reader, self.rule.name, stream.attempt, after, stream.sent, cells)
        self._sends.append(Send(peer, changes))
