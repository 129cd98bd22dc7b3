"""RangesPart: one keyspace of ranges on one node. It passes events to the replicas that they concern.

The cost of a turn depends on the ranges that it touches, and the periodic work on those that are awake.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Coroutine, Hashable, Iterator
from functools import partial
from itertools import islice
from typing import Any, Final

from quorate.base.common import subscriptions
from quorate.kernel import NodeId, seconds
from quorate.kernel.errors import DiskFull, OperationError, Refused, StorageError, TimedOut
from quorate.node.replication import last_admission
from quorate.node.server.checkpoints import Throttle
from quorate.node.server.config import Keyspace
from quorate.node.server.majorities import missing_majority
from quorate.node.server.part import JointRequest, KeyspacePart, PartContext, Seat
from quorate.node.server.ranges import subscription
from quorate.node.server.ranges.chores import Chores
from quorate.node.server.ranges.clients import Clients
from quorate.node.server.ranges.copies import FIRST_RANGE, Copies
from quorate.node.server.ranges.directory import Report
from quorate.node.server.ranges.exchange import Answer, Ask, Exchange, Keep, Missing, Move, Note, Piece, Survey, Vitals
from quorate.node.server.ranges.gateway import Gateway
from quorate.node.server.ranges.host import Shared
from quorate.node.server.ranges.joint import JointCommit, commit_together
from quorate.node.server.ranges.replica import RangeReplica
from quorate.node.server.ranges.shared_commits import SharedCommits
from quorate.node.server.ranges.steward import Steward
from quorate.node.server.ranges.transfers import Transfers
from quorate.node.server.ranges.upkeep import Upkeep
from quorate.node.storage import Base
from quorate.node.store import Caller, Change, Reply, ReplyError, leaderless, needs_format
from quorate.protocols.ordering import PeerBusy, PeerLost, Read
from quorate.protocols.raft import AppendEntries, RequestVote
from quorate.protocols.transactions import END, RESERVED

# Per look: sleeping ranges that are visited, and ranges that are woken because a link broke or returned.
_VISIT_COUNT: Final = 16
_WAKE_COUNT_MIN: Final = 4
_WAKE_COUNT_MAX: Final = 100
_BALANCE_INTERVAL_S: Final = 1.0
_RELEASE_TIMEOUT: Final = seconds(60)


class RangesPart(KeyspacePart):
    """The replicas, the gateway and the balancer of one keyspace."""

    def __init__(self, context: PartContext, name: str, keyspace: Keyspace, base: Base) -> None:
        super().__init__(context, name, keyspace, base)
        context.timings.declare(("transaction", "replication", "apply"), name)
        self.copies = Copies(base, context.wal, self.group_id, keyspace.indexed_fields("local"))
        self.exchange = Exchange(context, self.group_id, self._deliver, round(keyspace.clock_error_ms * 1_000))
        self._throttle = Throttle(self)
        self.shared = Shared(context, name, keyspace, self.copies, self.exchange, self._spawn, self._throttle.is_held)
        self.replicas: dict[int, RangeReplica] = {}
        self.upkeeps: dict[int, Upkeep] = {}
        self.gateway = Gateway(self.shared, self.replicas)
        self._clients = Clients(self.shared, self.gateway, self.callers)
        self._joint_commits = SharedCommits(self.shared, self.gateway, commit_together)
        self._chores = Chores(self.shared, self._clients, self.replicas, lambda: self.is_moving_in)
        self._transfers = Transfers(self.shared, lambda range_id: self._spawn(self._start_when_durable(range_id)))
        self._steward = Steward(self.shared)
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._lock = asyncio.Lock()
        self._is_running = False
        # Ranges to visit and to wake, in this order each.
        self._to_visit: Iterator[int] = iter(())
        self._to_wake: dict[int, None] = {}

    # -- life --------

    def start(self) -> None:
        """Start all recovered replicas asleep; they wake a few at a time, or when they are needed."""
        self._is_running = True
        self.copies.on_split, self.copies.on_removed = self._on_split, self._on_removed
        for range_id in self.copies.held:
            self._start_replica(range_id)
        self.shared.keep(self._balance)
        self._chores.start()

    def _start_replica(self, range_id: int) -> RangeReplica:
        replica = self.replicas[range_id] = RangeReplica(self.shared, range_id, self._transfers.send)
        self.upkeeps[range_id] = Upkeep(self.shared, replica, self.gateway, self._transfers)
        self.exchange.clock.observe(replica.state.time)
        self.shared.directory.learn(replica.report())
        self._to_wake[range_id] = None
        replica.host.start()
        return replica

    def _on_split(self, parent_id: int, child_id: int) -> None:
        parent, child = self.replicas[parent_id], self._start_replica(child_id)
        parent.size_bytes = child.size_bytes = parent.size_bytes // 2
        self.shared.directory.learn(parent.report())
        if parent.is_leader:
            parent.host.call(Read(0))  # its heartbeats tell the followers that the split is committed
            self.context.env.clock.call_soon(child.campaign)

    def _on_removed(self, range_id: int) -> None:
        if self.upkeeps.pop(range_id, None):
            self.replicas.pop(range_id).stop()

    async def _start_when_durable(self, range_id: int) -> None:
        while range_id not in self.replicas:
            try:
                await self.checkpoint()
            except DiskFull:
                await asyncio.sleep(_BALANCE_INTERVAL_S)
            else:
                self._start_replica(range_id)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        if not self._is_running:
            work.close()
            return
        self._tasks[task := self.context.env.background.spawn(work, f"task of keyspace {self.name}")] = None
        task.add_done_callback(self._tasks.pop)

    def halt(self) -> None:
        """Accept no more events."""
        self._is_running = False
        for replica in self.replicas.values():
            replica.stop()
        for task in self._tasks:
            task.cancel()

    def stop(self) -> None:
        """Answer pending requests, and accept no more events."""
        self.halt()
        self._clients.stop()

    async def close(self) -> None:
        """Wait for running work, and close the state."""
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await super().close()

    # -- events --------

    def execute(
        self, args: list[bytes], options: leaderless.Options, caller: Caller, owner: Hashable | None = None
    ) -> None:
        """Begin a command of a client."""
        self._clients.execute(args, caller, owner, is_local=options.level == "ONE")  # `Chooser` refuses other options

    def subscribe(
        self, start: bytes, end: bytes, listener: Callable[[Change | None], None], since: int = 0
    ) -> subscriptions.Subscription | ReplyError:
        """Return the subscription to a span, which is not started yet, unless `since` gives its start time."""
        if self.context.links.versions().required < subscription.FORMAT:
            return needs_format(f"watching keys of keyspace {self.name} (ranges)", subscription.FORMAT)
        span = (start, min(end or END, RESERVED))
        return subscription.RangeSubscription(self.shared, self._clients, span, listener, since)

    def commit_jointly(self, request: JointRequest, caller: Caller) -> None:
        """Begin a joint commit."""
        keyspaces = {name: part._clients for name, part in request.parts.items() if isinstance(part, RangesPart)}
        commit = JointCommit(self.context, keyspaces, request.shares, request.key)
        self._clients.answer(caller, partial(commit.run, self._joint_commits))

    def observe(self, time: int) -> None:
        """Advance the clock to the time of a joint commit."""
        self.exchange.clock.observe(time)

    def receive(self, sender: NodeId, payload: bytes) -> None:
        """Handle a frame of a peer."""
        self.exchange.receive(sender, payload)

    def _deliver(self, sender: NodeId, range_id: int, note: Note) -> None:
        if not self._is_running:
            return
        replica = self.replicas.get(range_id)
        if isinstance(note, Ask):
            try:
                self._on_ask(sender, range_id, note)
            except StorageError as cause:
                self.context.fail(cause)
        elif isinstance(note, Report):
            self.shared.directory.learn(note)
        elif isinstance(note, Keep):
            self.shared.retention.receive(note)
        elif isinstance(note, (Survey, Vitals)):
            self._steward.receive(sender, note)
        elif replica is None:
            if isinstance(note, (AppendEntries, RequestVote)) and range_id not in self.copies.held:
                self.exchange.send(sender, range_id, Missing())
        elif isinstance(note, Missing):
            self.upkeeps[range_id].on_missing(sender)
        elif isinstance(note, Move):
            self.upkeeps[range_id].order(note)
        elif not isinstance(note, Answer):
            replica.receive(sender, note)

    def _on_ask(self, sender: NodeId, range_id: int, ask: Ask) -> None:
        replica, respond = self.replicas.get(range_id), partial(self.exchange.answer, sender, ask.token)
        if isinstance(ask.question, Piece):
            is_installing = replica is None and range_id in self.copies.held
            self._transfers.receive(sender, range_id, ask.question, respond, is_installing=is_installing)
        elif replica is None:
            respond(None)
        else:
            replica.ask(ask.epoch, ask.question, respond)

    def stable(self, ordinal: int) -> None:
        """Inform the replicas whose writes are durable now."""
        writes = self.shared.writes
        while writes and writes[0][0] <= ordinal:
            writes.popleft()[1].stable(ordinal)

    def end_turn(self) -> None:
        """Propose the changes of this turn, and send its messages."""
        touched, self.shared.touched = self.shared.touched, {}
        for range_id in touched:
            if range_id in self.replicas:
                self.replicas[range_id].end_turn()
        self.exchange.flush()

    def peer_lost(self, peer: NodeId) -> None:
        """End the requests to a peer, and wake the ranges that it led."""
        self.exchange.expire(peer)
        for replica in self.replicas.values():
            replica.host.call(PeerLost(peer))
            if replica.raft.leader == peer:
                self._to_wake[replica.id] = None

    def peer_busy(self, peer: NodeId) -> None:
        """Give requests and heartbeats more time, because a long frame delays them."""
        self.exchange.postpone(3 * self.shared.election_timeout)
        for range_id in list(self.shared.awake):
            self.replicas[range_id].host.call(PeerBusy(peer))

    def peer_found(self, peer: NodeId) -> None:
        """Report all local ranges to a peer, and wake those in which it follows this node."""
        self.shared.retention.inform(peer)
        for replica in self.replicas.values():
            self.exchange.send(peer, replica.id, replica.report())
            if replica.is_leader and peer in replica.raft.configuration.members:
                self._to_wake[replica.id] = None

    # -- periodic work --------

    def look(self) -> None:
        """Maintain the ranges that are awake, and a few others."""
        self.exchange.expire()
        self.exchange.pace.adjust(len(self.shared.awake))
        self.gateway.look()
        self._throttle.look()
        self._transfers.look()
        for range_id in list(islice(self._to_wake, max(_WAKE_COUNT_MIN, _WAKE_COUNT_MAX - len(self.shared.awake)))):
            del self._to_wake[range_id]
            if range_id in self.replicas:
                self.replicas[range_id].host.wake()
        visited = dict.fromkeys(islice(self._to_visit, _VISIT_COUNT))
        if len(visited) < _VISIT_COUNT:
            self._to_visit = iter(list(self.replicas))
        try:
            for range_id in visited | self.shared.awake:
                if upkeep := self.upkeeps.get(range_id):
                    upkeep.look()
                    if upkeep.needs_sweep:
                        self._chores.to_sweep[upkeep] = None
        except StorageError as cause:
            self.context.fail(cause)
        self._chores.look()

    def adapt_to_space(self) -> None:
        """Transfer leadership to nodes with enough disk space, if this one is short of it."""
        if self.context.space.hands_over:
            for upkeep in self.upkeeps.values():
                if successors := self._usable(upkeep.replica.raft.configuration.voters):
                    upkeep.hand_over(successors[0])

    def seats(self) -> Iterator[Seat]:
        """Yield the ranges that this node holds."""
        for range_id, upkeep in self.upkeeps.items():
            yield Seat(f"range {range_id} of {self.name}", upkeep.replica.raft, upkeep.hand_over)

    def _usable(self, nodes: tuple[NodeId, ...]) -> list[NodeId]:
        return [node for node in nodes if self.exchange.is_up(node) and not self.context.space.is_short_at(node)]

    @property
    def growth(self) -> tuple[int, int]:
        """The number of log records or changed rows since the last checkpoint, and the size of either."""
        row_count, row_bytes = self.copies.table.backlog
        return max(self.copies.record_count, row_count), max(self.copies.log_bytes, row_bytes)

    async def checkpoint(self) -> None:
        """Make all copies durable, and release the log."""
        async with self._lock:
            if self._is_running:  # a failed node may have applied half of an entry
                await self.copies.checkpoint()
                self.copies.log(0, [])  # so that a start notices if the state files are lost or old
                self.checkpointed_at = self.shared.now()
                self.checkpoint_count += 1
                self._throttle.reset()
                self.context.turn.ask()

    # -- members --------

    async def _found(self) -> None:
        """Agree on the nodes of the first range in the settings of the cluster, and create it on them."""
        cluster, key = self.context.cluster, b"ranges:" + self.name.encode()
        while not isinstance(agreed := cluster.query([b"GET", key]), bytes):
            if cluster.is_leader and (voters := cluster.voters()):
                chosen = sorted(voters, key=self.exchange.is_up, reverse=True)[
                    : self._steward.replica_count(len(voters))
                ]
                text = b" ".join(b"%d" % node for node in sorted(chosen))
                admission = last_admission(self.context.links.admissions)
                with contextlib.suppress(OperationError):
                    await cluster.run([b"SETNX", key, b"%b/%d" % (text, admission) if admission else text])
            await asyncio.sleep(0.05)
        text, _, known = agreed.partition(b"/")
        founders, me = tuple(NodeId(int(word)) for word in text.split()), self.context.env.node
        # A node that was admitted later may have founded the range with its earlier directory.
        if (
            me in founders
            and self.context.admission_of(me) <= int(known or 0)
            and not self.copies.has_seen(FIRST_RANGE)
        ):
            self.copies.found(founders)
            self._start_replica(FIRST_RANGE).host.wake()

    async def _balance(self) -> None:
        await self._found()
        while True:
            await asyncio.sleep(_BALANCE_INTERVAL_S)
            self._steward.look()

    def check_removal(self, node: NodeId) -> None:
        """Raise Refused if fewer nodes than copies would remain."""
        count = sum(voter != node for voter in self.context.cluster.voters())
        if count < self._steward.replica_count(count):
            raise Refused(
                f"keyspace {self.name} needs {self._steward.replica_count(count)} nodes, but {count} would remain"
            )

    def risk_of_removal(self, node: NodeId, working: Collection[NodeId]) -> str | None:
        """Name a range of the node that has no majority to move it, or would have none afterwards."""
        for report in self.shared.directory.reports:
            if node in report.voters:
                successors = [one for one in working if one not in report.voters]
                later = [one for one in report.voters if one != node] + successors[:1]
                for voters in (report.voters, later):
                    if risk := missing_majority(f"range {report.id} of {self.name}", voters, working):
                        return risk
        return None

    async def release(self, node: NodeId) -> None:
        """Wait until the balancer has moved all ranges away from a node; give up if it makes no progress."""
        fewest, deadline = None, self.shared.now() + _RELEASE_TIMEOUT
        directory = self.shared.directory
        while (
            count := sum(node in one.applied.configuration.members for one in directory.reports)
        ) or not directory.complete():
            if fewest is None or count < fewest:
                fewest, deadline = count, self.shared.now() + _RELEASE_TIMEOUT
            if self.shared.now() > deadline:
                raise TimedOut(
                    f"node {node} still holds {count} ranges of keyspace {self.name} and stays a member; try again"
                )
            await asyncio.sleep(0.2)

    # -- status --------

    def counters(self) -> dict[str, int]:
        """Return metrics by name."""
        return self.gateway.counts | {
            "ranges": len(self.shared.directory.reports),
            "moving_in": int(self.is_moving_in),
            "ranges_held": len(self.replicas),
            "ranges_led": sum(replica.is_leader for replica in self.replicas.values()),
            "ranges_awake": len(self.shared.awake),
            "ranges_degraded": self._steward.degraded_count(),
            "checkpoints": self.checkpoint_count,
            "checkpoint_waits": self._throttle.held_count,
            **self._transfers.counters(),
        }

    def request_counters(self) -> dict[str, int]:
        """Return the numbers of answered, failed and pending requests."""
        return self._clients.counters()

    def ranges(self) -> list[Report]:
        """Return the ranges that this node knows."""
        return self.shared.directory.reports

    def placement(self) -> list[str]:
        """Describe where the ranges are, those that are hot or moving, and the nodes that are down."""
        return [*self.shared.directory.summary(), *self._steward.summary()]

    async def administer(self, command: bytes, args: list[bytes]) -> Reply:
        """Refuse the commands of leaderless keyspaces."""
        del args
        raise Refused(
            f"keyspace {self.name} is on Raft; {command.decode().lower()} applies only to leaderless keyspaces"
        )
