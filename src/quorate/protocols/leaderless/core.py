"""Leaderless replication: every owner of a key accepts writes; quorums make them visible and repair spreads them.

Theory. A key has N owners, the first N distinct nodes clockwise on a ring. A write goes to all of them and is
acknowledged once W have it on disk; a read merges the cells of R owners. If R + W > N, every read quorum intersects
every write quorum. Writes have no total order: the cells of a key form a join semilattice (`Rule`), so replicas that
have merged the same writes, in any order and any number of times, hold equal bytes. A replica that missed a write gets
it later: by a hint, by read repair, or by anti-entropy, which finds the keys in which two replicas differ.

States      Request: asking → (repairing) → answered. Node: one topology, or two while ranges move.
Messages    Bundle of Write, Keep, HandOver, Written, Ask, Told, ToldDigest, Forward, Forwarded, Exchange,
            Plan, Stage, Fetch, Fetched.
Persists    Born (actor and clock ceiling), Stored (cells), Hinted, HintGone, Adopted (topologies), Streamed, Gathered.
Invariants  `Written` is sent only after the cell is on disk; cells only grow, except by a purge; no dot and no stamp is
            used twice (`invariants.check_nodes`).
Source      DeCandia et al. 2007 (Dynamo), sections 4.3 to 4.7 and 5; Cassandra and Riak where noted.
Deviations  1. Any node coordinates, not only the preferred ones; it forwards only changes that need a dot.
            2. A write goes to all owners at once (Cassandra), not only to W of them.
            3. A hint counts towards W only if a stand-in keeps it (sloppy); the coordinator's own counts only for ANY.
            4. Clocks are not pruned: a lost disk or a move that takes ranges away adds one actor, a client adds none.
Limits      All cells are in memory. Tolerates crashes, lost disks, partitions and clock skew, but not Byzantine nodes;
            malformed messages are refused and counted. See LeaderlessConfig for every limit.
"""

import random
from collections.abc import Iterable, Mapping
from typing import assert_never

from quorate.kernel import (
    Call,
    Called,
    Event,
    Machine,
    Malformed,
    Message,
    NodeId,
    Persisted,
    Received,
    Record,
    Started,
    TimerFired,
    marks,
)
from quorate.kernel.errors import UsageError
from quorate.protocols.leaderless import calls, messages
from quorate.protocols.leaderless.answers import Answers, Origin
from quorate.protocols.leaderless.cells import Cells
from quorate.protocols.leaderless.config import LeaderlessConfig
from quorate.protocols.leaderless.forwards import Forwards
from quorate.protocols.leaderless.hints import Hint, Hints
from quorate.protocols.leaderless.levels import check_level
from quorate.protocols.leaderless.movement import Movement, Streams
from quorate.protocols.leaderless.owners import Owners
from quorate.protocols.leaderless.reads import Reads
from quorate.protocols.leaderless.records import Adopted, recover
from quorate.protocols.leaderless.replica import Replica
from quorate.protocols.leaderless.rules import Rule
from quorate.protocols.leaderless.stamps import Stamper
from quorate.protocols.leaderless.step import DUE, HINTS, MOVE, Step
from quorate.protocols.leaderless.tombstones import Tombstones
from quorate.protocols.leaderless.topology import Topology
from quorate.protocols.leaderless.writes import Writes


class Leaderless(Machine):
    """One node's machine: `Leaderless(config, records, rng, rule=rule)`; the first event is `Started`.

    It passes every event to the part that handles it. Each part knows only the parts that it is created with.

    Example:
        >>> from quorate.kernel import Instant
        >>> from quorate.protocols.leaderless import Batch, LeaderlessConfig, Put, Request, rule_named, topology_of
        >>> config = LeaderlessConfig(node=NodeId(1), topology=topology_of([NodeId(1)], replica_count=1))
        >>> node = Leaderless(config, (), random.Random(7), rule=rule_named("lww"))
        >>> _ = node.step(Started(), now=Instant(0))
        >>> request = Request(1, b"key", Put(b"value"))
        >>> [type(effect).__name__ for effect in node.step(Called(Batch((request,), wall_ns=10**18)), now=Instant(1))]
        ['Deliver', 'Persist', 'SetTimer']
        >>> [type(effect.output).__name__ for effect in node.step(Persisted(1), now=Instant(2))]
        ['Answered']
    """

    def __init__(self, config: LeaderlessConfig, records: Iterable[Record], rng: random.Random, *, rule: Rule) -> None:
        """Recover a node from its records.

        Raises:
            ConfigError: the configuration contradicts itself. UsageError: a level is not valid.
        """
        super().__init__()
        config.check()
        found = recover(records)
        self.config = config
        self.node = node = config.node
        self.rule = rule
        self._is_new = found.born is None
        # A crash during the first start can leave the actor on disk without the topology.
        self._lacks_topology = found.topology is None and found.next_topology is None
        life = rng.getrandbits(62) + 1
        self.current = step = Step(node, life=life, last_number=rng.getrandbits(60))
        self.stamper = stamper = Stamper(node, rng, step, found.born)
        topology = found.topology or config.topology
        self.owners = owners = Owners(node, step, topology, found.next_topology, is_sloppy=config.sloppy)
        self._cells = cells = Cells(config, rule, step, Tombstones(config, rule, step), found.cells)
        kept: dict[NodeId, dict[bytes, Hint]] = {owner: {} for owner in found.hinted}
        for (owner, key), hint in found.hints.items():
            kept[owner][key] = Hint(hint.cell, hint.wall_ns)
        self.hints = hints = Hints(config, rule, step, owners, cells, kept)
        self.replica = Replica(rule, step, owners, cells, hints)
        self.answers = answers = Answers(step)
        self.writes = writes = Writes(config, rule, step, owners, cells, hints, stamper, answers)
        self.reads = reads = Reads(config, rule, step, owners, cells, hints, answers)
        self.forwards = Forwards(config, step, owners, answers, writes)
        self.streams = streams = Streams(config, step, owners, cells, found.streams)
        gathered_plan = 0 if found.gathered is None else found.gathered.plan
        self.movement = Movement(step, owners, cells, hints, stamper, writes, reads, streams, gathered_plan)

    # -- status --------

    @property
    def cells(self) -> Mapping[bytes, bytes]:
        """All cells of this node by key."""
        return self._cells.by_key

    @property
    def cell_bytes(self) -> int:
        """The bytes of all cells of this node and their keys."""
        return self._cells.size_bytes

    @property
    def tombstones(self) -> Tombstones:
        """The tombstones among the cells."""
        return self._cells.tombstones

    def is_durable(self, key: bytes) -> bool:
        """Return whether the cell of a key is on disk."""
        return not self._cells.ordinal(key)

    @property
    def topology(self) -> Topology:
        """The topology on which this node has settled."""
        return self.owners.topology

    @property
    def next_topology(self) -> Topology | None:
        """The topology to which this node moves."""
        return self.owners.next_topology

    def holds(self, key: bytes) -> bool:
        """Return whether this node owns a key in any of its topologies."""
        return self.owners.holds(key)

    @property
    def pending_count(self) -> int:
        """The number of requests that this node coordinates."""
        return len(self.reads.pending) + len(self.writes.pending) + len(self.forwards.pending)

    def counters(self) -> dict[str, int]:
        """Return gauges, and counters since the start of this node, by name. Complexity: O(owners with hints)."""
        return {
            "keys": len(self.cells),
            "tombstones": len(self.tombstones),
            "hints": self.hints.count,
            "pending": self.pending_count,
            "peers_down": len(self.owners.down),
            "refused": self.current.refused_count,
            "repair": self.reads.repair_count,
            "hinted": self.hints.hinted_count,
            "delivered": self.hints.delivered_count,
            "reconciled": self.replica.reconciled_count,
            "purged": self.tombstones.purged_count,
        }

    # -- events --------

    def _on_event(self, event: Event) -> None:
        self.current.begin(self.now)
        match event:
            case Received(sender, message):
                self._on_message(sender, message)
            case Called(call):
                self._on_call(call)
            case Persisted(count):
                self.current.on_persisted(count)
                self._cells.on_persisted(count)
                self.stamper.on_persisted(count)
                self.writes.on_persisted(count)
            case TimerFired(timer):
                self._on_timer(timer)
            case Started():
                self._on_started()
            case _:
                assert_never(event)
        self._flush()

    def _flush(self) -> None:
        for effect in self.current.flush(self.owners.phase, self.owners.plans):
            self._emit(effect)

    def _on_started(self) -> None:
        if self._is_new:
            self.stamper.begin()
        if self._lacks_topology:
            # After a restart this topology is used, even if the configuration has changed.
            self.current.persist(Adopted(self.topology, is_settled=True))
        self.hints.wake()
        self.movement.begin(self.config.topology)

    def _on_timer(self, timer: str) -> None:
        if timer == HINTS:
            self.hints.on_timer()
        elif timer == MOVE:
            self.movement.on_timer()
        elif timer == DUE:
            for number in self.current.take_due():
                self._on_due(number)

    def _on_due(self, number: int) -> None:
        if (write := self.writes.pending.get(number)) is not None:
            self.writes.on_due(write)
        elif (read := self.reads.pending.get(number)) is not None:
            self.reads.on_due(read)
        elif (forward := self.forwards.pending.get(number)) is not None:
            self.forwards.on_due(forward)
        else:
            self.hints.on_due(number)

    # -- calls --------

    def _on_call(self, call: Call) -> None:
        match call:
            case calls.Batch(requests, wall_ns):
                self._on_wall_clock(wall_ns)
                for request in requests:
                    self._on_request(request)
            case calls.Tick(wall_ns, is_checked, is_doubted):
                self._on_wall_clock(wall_ns)
                if is_checked and self.stamper.return_to(wall_ns):
                    self.hints.guests.clear()  # their dots also begin at the time of a stamp
                if not is_doubted:
                    self._cells.purge()
                    self.hints.maybe_expire()
                for peer in self.owners.peers if self.owners.is_refilling else ():
                    self.owners.tell(peer)  # it answers if it has a later topology
            case calls.PeerUp(node):
                self.owners.down.pop(node, None)
                self.hints.on_peer_up(node)
            case calls.PeerDown(node):
                if node != self.node and node not in self.owners.down:
                    self.owners.down[node] = None
                    self.writes.on_peer_down(node)
                    self.reads.on_peer_down(node)
            case calls.Reconcile(peer, keys):
                self.replica.reconcile(peer, keys)
            case calls.Absorb(cells):
                self.replica.absorb(cells)
            case calls.Synchronized(start, end, wall_ns):
                self.tombstones.on_synchronized(start, end, wall_ns)
            case calls.Reconfigure(topology):
                self.movement.reconfigure(topology)
            case _:
                assert False, f"unexpected call {type(call).__name__}"  # noqa: B011

    def _on_wall_clock(self, wall_ns: int) -> None:
        if self.current.wall_ns is None:
            self.tombstones.on_first_wall_clock(wall_ns)
        self.current.wall_ns = wall_ns

    def _on_request(self, request: calls.Request) -> None:
        origin, config = Origin(request.token), self.config
        key, change, context = request.key, request.change, request.context
        level = request.level or (config.read_level if change is None else config.write_level)
        timeout = request.timeout or config.request_timeout
        try:
            check_level(level, is_read=change is None)
        except UsageError as refused:
            self.answers.fail(origin, "ERR", str(refused))
            return
        if len(key) > config.key_bytes_max:
            sentence = f"a key has at most {config.key_bytes_max} bytes, got {len(key)}"
            self.answers.fail(origin, "TOOLARGE", sentence)
        elif self.pending_count >= config.pending_count_max:
            marks.hit("leaderless: a request beyond the limit is refused")
            sentence = f"this node already coordinates {config.pending_count_max} requests"
            self.answers.fail(origin, "OVERLOADED", sentence)
        elif change is None:
            self.reads.begin(origin, key, level=level, at_least=request.at_least, timeout=timeout)
        elif self.rule.needs_dot(change) and self.node not in self.owners.route(key).old_nodes:
            self.forwards.begin(origin, key, change, level=level, context=context, timeout=timeout)
        else:
            self.writes.begin(origin, key, change, level=level, context=context, timeout=timeout)

    # -- messages --------

    def _on_message(self, sender: NodeId, message: Message) -> None:
        if type(message) is not messages.Bundle or sender == self.node:
            self.current.refuse("an unexpected message is ignored")
            return
        owners = self.owners
        self.forwards.lives[sender] = message.life
        for part in message.parts:
            # Checked for each part, because handling one may change the phase of this node.
            if isinstance(part, messages.Plan):
                self.movement.on_plan(part)
            elif owners.serves(message.phase, message.plans):
                try:
                    self._on_part(sender, message.phase, part)
                except Malformed:
                    self.current.refuse("a cell that cannot be read is refused")
            else:
                marks.hit("leaderless: a node two phases away, or with another plan, is not served")
        if message.phase < owners.phase or not owners.serves(message.phase, message.plans):
            owners.tell(sender)

    def _on_part(self, sender: NodeId, phase: int, part: messages.AnyPart) -> None:
        match part:
            case messages.Write():
                self.replica.on_write(sender, part, phase=phase)
            case messages.Written(numbers):
                for number in numbers:
                    if not self.writes.on_written(number, sender) and not self.hints.on_written(number):
                        self.reads.on_written(number, sender)
            case messages.Ask() if self.owners.is_refilling:
                pass
            case messages.Ask() if phase < self.owners.phase and not self.owners.holds(part.key):
                pass  # it may count as an old owner, but have dropped the key; the sender is told the new topology
            case messages.Fetch() if self.owners.is_refilling and not self.owners.streams_while_refilling:
                pass
            case messages.Ask():
                self.replica.on_ask(sender, part)
            case messages.Told():
                self.reads.on_told(sender, part)
            case messages.ToldDigest():
                self.reads.on_told_digest(sender, part)
            case messages.Keep():
                self.replica.on_keep(sender, part, phase=phase)
            case messages.HandOver():
                self.replica.on_hand_over(sender, part, phase=phase)
            case messages.Forward():
                is_overloaded = self.pending_count >= self.config.pending_count_max
                self.forwards.on_forward(sender, part, is_overloaded=is_overloaded)
            case messages.Forwarded():
                self.forwards.on_forwarded(sender, part)
            case messages.Exchange():
                self.replica.on_exchange(sender, part)
            case messages.Purged(tombstones):
                self.tombstones.on_purged(tombstones)
            case messages.Stage():
                self.movement.on_stage(sender, part)
            case messages.Fetch():
                self.streams.on_fetch(sender, part)
            case messages.Fetched():
                self.movement.on_fetched(sender, part)
            case messages.Plan():
                self.movement.on_plan(part)
            case _:
                assert_never(part)
