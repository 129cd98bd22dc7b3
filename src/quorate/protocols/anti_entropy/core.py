"""Anti-entropy: two replicas find the few keys in which they differ by comparing digests.

Theory. Hints and read repair miss keys that are never read and changes whose hints were lost. So every node
continuously compares its ranges with its peers. Equal digests mean equal content. Where they differ, the nodes compare
the digests of sixteen pieces, and so on, down to runs of a few keys, whose digests are listed. With d differing keys of
n this costs about d · log₁₆ n digests and a few round trips, because one message covers all runs of a level. The result
is a list of keys; the receiver of `Divergent` repairs their values.

States      Of an exchange, at the asking node: asked → (answered → asked)* → ended or abandoned. None at the other.
Messages    Ask, Answer, Decline.
Persists    Nothing.
Invariants  `Index`; one exchange per peer; every reported key differed at some time during the exchange; the keys
            reported per interval exceed the budget by at most one answer.
Source      DeCandia et al. 2007 (Dynamo), section 4.7; Merkle 1987; Riak's Tictac AAE (incrementally updated digests,
            bounded loops); CASSANDRA-5263 (cost of coarse leaves: one missing row caused thirty to be streamed).
Deviations  1. No tree is stored or rebuilt: see `index`.
            2. The result is keys, not leaves, so no equal neighbours are streamed.
            3. Exchanges keep no state at the peer; lost, repeated or late messages only cost a repetition.
            4. Two nodes with different topologies do not compare.
Limits      Tolerates crashes and message faults, but no Byzantine nodes. Keys whose digests collide are left to read
            repair.

A differing range is divided until a piece has at most 32 keys. Digests are not cryptographic. Further limits:

- Keys that change during an exchange are left to the next cycle.
- More than 256 differing keys with one hash are reported over several cycles.
- A node that compares with two peers at once may receive a key twice.
"""

from typing import assert_never

from quorate.kernel import Call, Called, Event, Message, NodeId, Persisted, Received, Started, TimerFired, marks
from quorate.protocols.anti_entropy.calls import Changed, CompareAll, PeerDown, PeerUp, Reshape, Tick
from quorate.protocols.anti_entropy.intervals import Interval
from quorate.protocols.anti_entropy.messages import Answer, Ask, Decline
from quorate.protocols.anti_entropy.requester import Asking
from quorate.protocols.anti_entropy.responder import Answering
from quorate.protocols.anti_entropy.state import ANSWER, BEGIN


class AntiEntropy(Asking, Answering):
    """One node's machine: `AntiEntropy(config, (), rng)`; the first event is `Started`.

    Example:
        >>> import random
        >>> from quorate.kernel import Instant
        >>> from quorate.protocols.anti_entropy import AntiEntropyConfig, digest_of
        >>> machine = AntiEntropy(AntiEntropyConfig(node=NodeId(1)), (), random.Random(7))
        >>> machine.step(Called(Changed(((b"cart", digest_of(b"cart", b"milk")),))), now=Instant(0))
        []
        >>> machine.index.key_count
        1
    """

    def _on_event(self, event: Event) -> None:
        match event:
            case Called(call):
                self._on_call(call)
            case Received(sender, message):
                self._on_message(sender, message)
            case TimerFired(timer):
                self._on_timer(timer)
            case Started():
                self._begin()
            case Persisted():
                pass  # nothing is persisted
            case _:
                assert_never(event)

    def _on_call(self, call: Call) -> None:
        match call:
            case Changed(entries):
                for key, digest in entries:
                    self.index.put(key, digest)
            case Tick(wall_ns):
                self.wall_ns = wall_ns
            case PeerUp(node):
                self._on_peer_up(node)
            case PeerDown(node):
                self.down[node] = None
                self._drop(node)
            case Reshape():
                self._on_reshape(call)
            case CompareAll():
                self._compare_all()
            case _:
                raise AssertionError(f"not an anti-entropy call: {call!r:.80}")

    def _on_peer_up(self, node: NodeId) -> None:
        """Compare with a returned peer before all others."""
        if node not in self.down:
            return
        del self.down[node]
        mine = [(node, Interval(shared.start, shared.end)) for shared in self.ranges if node in shared.peers]
        self.rng.shuffle(mine)
        self.queue.extendleft(mine)

    def _on_reshape(self, call: Reshape) -> None:
        """Replace the ranges, and cancel exchanges about the old ones."""
        for shared in call.ranges:
            assert shared.start < shared.end, "ranges are not empty"
            assert self.node not in shared.peers, "a node does not compare with itself"
        self.version, self.ranges = call.version, call.ranges
        for peer in list(self.exchanges):
            self._drop(peer)
        self._fill_queue()

    def _on_message(self, sender: NodeId, message: Message) -> None:
        if sender == self.node:
            marks.hit("anti-entropy: ignored a message from itself")
            return
        match message:
            case Ask():
                self._on_ask(sender, message)
            case Answer():
                self._on_answer(sender, message)
            case Decline():
                self._on_decline(sender, message)
            case _:
                marks.hit("anti-entropy: ignored a message of another protocol")

    def _on_timer(self, timer: str) -> None:
        if timer == BEGIN:
            self._on_begin_timer()
        elif timer.startswith(ANSWER):
            self._on_answer_timeout(NodeId(int(timer[len(ANSWER) :])))
