"""A Maelstrom node without consensus: CRDTs whose changes are gossiped until all nodes have them.

Theory. Every node answers immediately from its local state, even when isolated. The states of all nodes converge
regardless of lost, repeated and reordered messages. A change is on this node's disk before it is acknowledged, so it is
never lost. Reads may be stale, so this design supports only workloads that allow stale reads.

At most one delta per peer is in flight: everything that the peer is not known to have. It is sent again until the peer
acknowledges it.

Source: Shapiro et al. 2011 (g-set, counters); Almeida, Shoker, Baquero 2018, algorithm 2 (deltas, acknowledgements).
"""

import base64
import binascii
import random
from collections.abc import Sequence
from typing import Any, Final

from quorate.crdt import BadAmount, BadElement, GCounter, GSet, PNCounter
from quorate.kernel import Codec, Duration, Instant, Record, Undecodable, later, milliseconds
from quorate.lab.maelstrom.machines import unsupported
from quorate.lab.maelstrom.messages import MALFORMED, Body, Message, failure
from quorate.lab.maelstrom.node import Disk, reply

GOSSIP_WORKLOADS: Final = ("broadcast", "g-set", "g-counter", "pn-counter")
"""Workloads that need only eventual consistency."""

# An unacknowledged delta is sent again after this many rounds.
_RETRY_ROUND_COUNT: Final = 5

_KINDS: Final[dict[str, Any]] = {"g-counter": GCounter, "pn-counter": PNCounter}


class Learned(Record, frozen=True):
    """A delta from a client or a peer, encoded by its CRDT."""

    delta: bytes


LEARNED: Final[Codec[Learned]] = Codec(Learned)
"""Codec of persisted deltas."""


class _Peer:
    """The known state of one peer, and the delta in flight to it."""

    def __init__(self, empty: Any) -> None:
        self.known: Any = empty
        self.number = 0
        self.in_flight: Any = None
        self.sent_at = Instant(0)


class GossipNode:
    """One replica of a set or a counter.

    Args:
        name: this node's name.
        names: names of all nodes, including this one.
        workload: one of `GOSSIP_WORKLOADS`.
        rng: source of randomness. It must differ after a restart, because each start needs a new actor id.
        disk: this node's records.
        round_ms: gossip interval, milliseconds.
    """

    def __init__(
        self,
        name: str,
        names: Sequence[str],
        workload: str,
        *,
        rng: random.Random,
        disk: Disk | None = None,
        round_ms: float = 50,
    ) -> None:
        assert workload in GOSSIP_WORKLOADS, "the caller must check the workload"
        self.name = name
        self.workload = workload
        self.disk = disk or Disk()
        self._round: Duration = milliseconds(round_ms)
        # Any, because the CRDTs have no common base type for their mutators.
        self._kind: Any = _KINDS.get(workload, GSet)
        # An actor id must not be reused after state was lost, so each start uses 62 random bits.
        self.state: Any = self._kind(actor=rng.getrandbits(62))
        for record in self.disk.load():
            assert isinstance(record, Learned), "a gossip node persists only deltas"
            self.state.apply(self._kind.from_bytes(record.delta))
        # After a restart, the state of the peers is unknown, so they receive the full state again.
        self._peers = {peer: _Peer(self._kind()) for peer in names if peer != name}
        self._start_id = f"{rng.getrandbits(64):016x}"
        self._due: Instant | None = None

    def start(self, now: Instant) -> list[Message]:
        """Start the node."""
        self._due = later(now, self._round) if self._peers else None
        return []

    def deadline(self) -> Instant | None:
        """Return when `wake` must be called; None for never."""
        return self._due

    def wake(self, now: Instant) -> list[Message]:
        """Send every peer the changes that it lacks."""
        if self._due is None or now < self._due:
            return []
        self._due = later(now, self._round)
        return [message for peer in self._peers for message in self._gossip_to(peer, now)]

    def receive(self, message: Message, now: Instant) -> list[Message]:
        """Handle a message; return the messages to send. Invalid messages are answered or ignored, never raised."""
        del now
        body = message.body
        match body["type"]:
            case "gossip":
                return self._on_gossip(message)
            case "gossip_ok":
                self._on_gossip_ok(message)
                return []
            case "topology":
                # Ignored: every node gossips directly with all others.
                return [reply(message, {"type": "topology_ok"}, self.name)]
            case _:
                return [] if "in_reply_to" in body else [reply(message, self._answer(body), self.name)]

    # -- clients ------------------------------------------------------------------------------------------------------

    def _answer(self, body: Body) -> Body:
        kind = body["type"]
        try:
            if kind == "read":
                return {"type": "read_ok", ("messages" if self.workload == "broadcast" else "value"): self.state.value}
            if kind == "broadcast" and self.workload == "broadcast":
                return self._put(body["message"], kind)
            if kind == "add" and self.workload == "g-set":
                return self._put(body["element"], kind)
            if kind == "add" and self.workload != "broadcast":
                return self._count(body["delta"])
        except (KeyError, TypeError, BadElement, BadAmount) as cause:
            return failure(MALFORMED, f"{kind}: {type(cause).__name__} {cause}")
        return unsupported(body)

    def _put(self, element: Any, kind: str) -> Body:
        if element not in self.state:
            self._persist(self.state.add(element))
        return {"type": f"{kind}_ok"}

    def _count(self, amount: Any) -> Body:
        if not isinstance(amount, int) or isinstance(amount, bool) or (amount < 0 and self.workload == "g-counter"):
            return failure(MALFORMED, f"{amount!r} cannot be added")
        if amount:
            self._persist(self.state.increment(amount) if amount > 0 else self.state.decrement(-amount))
        return {"type": "add_ok"}

    def _persist(self, delta: Any) -> None:
        """Persist a change. It must be durable before it is acknowledged or sent."""
        self.disk.append([Learned(delta.to_bytes())])

    # -- peers --------------------------------------------------------------------------------------------------------

    def _gossip_to(self, name: str, now: Instant) -> list[Message]:
        peer = self._peers[name]
        if peer.in_flight is not None and now - peer.sent_at < _RETRY_ROUND_COUNT * self._round:
            return []
        delta = self.state.delta(peer.known)
        if delta == self._kind():
            peer.in_flight = None
            return []
        peer.number += 1
        peer.in_flight, peer.sent_at = delta, now
        data = base64.b64encode(delta.to_bytes()).decode()
        body = {"type": "gossip", "number": f"{self._start_id}-{peer.number}", "data": data}
        return [Message(self.name, name, body)]

    def _on_gossip(self, message: Message) -> list[Message]:
        try:
            delta: Any = self._kind.from_bytes(base64.b64decode(message.body["data"], validate=True))
        except Undecodable, KeyError, TypeError, ValueError, binascii.Error:
            return []
        peer = self._peers.get(message.src)
        if peer is None:
            return []
        news = delta.delta(self.state)
        if news != self._kind():
            # Persist before the acknowledgement, because the sender will not send it again.
            self._persist(news)
            self.state.apply(news)
        peer.known.apply(delta)
        return [Message(self.name, message.src, {"type": "gossip_ok", "number": message.body.get("number")})]

    def _on_gossip_ok(self, message: Message) -> None:
        peer = self._peers.get(message.src)
        # Only the answer to the delta in flight counts: an older delta may contain less.
        if peer is None or peer.in_flight is None or message.body.get("number") != f"{self._start_id}-{peer.number}":
            return
        peer.known.apply(peer.in_flight)
        peer.in_flight = None
