"""Replica: the machine, state and checkpoints of one group on one node, for Raft or another ordered protocol."""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import Final

import msgspec

from quorate.kernel import GroupId, LogIndex, NodeId, Output, Record, marks
from quorate.kernel.errors import Refused
from quorate.node.replication import (
    PIECES,
    DirtyKeys,
    Group,
    GroupConfig,
    Host,
    Kind,
    Sink,
    Snapshots,
    Source,
    TentativeEntries,
    TracedGroup,
    Vocabulary,
)
from quorate.node.server.catch_up import CatchUp
from quorate.node.server.checkpoints import Throttle
from quorate.node.server.early_renewals import EarlyRenewals
from quorate.node.server.eviction import Evictor
from quorate.node.server.group_news import GroupNews
from quorate.node.server.journals import open_journal
from quorate.node.server.leases import Leases
from quorate.node.server.long_commands import WITNESS, LongCommands
from quorate.node.server.long_reads import LongReads
from quorate.node.server.majorities import has_majority, missing_majority
from quorate.node.server.memory import StoredSizes, cache_bytes_max
from quorate.node.server.parked_writes import ParkedWrites
from quorate.node.server.part import Lanes, Part, PartContext, Seat
from quorate.node.server.raft_recovery import SYSTEM_DB, Mark, mark_of, open_state
from quorate.node.server.reconfiguration import Reconfiguration
from quorate.node.server.short_writes import ShortWrites
from quorate.node.server.slow_commands import SlowCommandWatch
from quorate.node.server.space import DISK_FULL, majority_short
from quorate.node.storage import Base, Snapshot
from quorate.node.store import (
    BATCHES,
    NEEDS_LOG,
    Batch,
    Command,
    KeyValueStore,
    Reply,
    ReplyError,
    all_keys,
    known_name,
    parking,
)
from quorate.protocols.ordering import (
    Committed,
    Compact,
    Configuration,
    EntriesLost,
    Entry,
    PeerBusy,
    PeerLost,
    Proposed,
    ReadReady,
    Replicator,
    SnapshotMarker,
    TransferLeadership,
)
from quorate.protocols.raft import Raft

log = logging.getLogger("quorate.replica")

_UNAPPLIED_BYTES_MAX: Final = 8 << 20
_ELEMENTS_PER_ENTRY: Final = 10
VOCABULARY: Final = Vocabulary(
    encode=lambda commands: BATCHES.encode(Batch(commands)),
    decode=lambda data: BATCHES.decode(data).commands,
    error=ReplyError,
    needs_log=NEEDS_LOG,
    tick=lambda: Command(0, [b"QUORATE.TICK"]),
    resume=lambda halted_index: Command(SYSTEM_DB, parking.step(parking.RESUME, halted_index)),
    can_be_long=lambda command: parking.can_be_long(command, SYSTEM_DB),
    keys=all_keys,
    name=lambda command: known_name(command.args[0]),
    size_bytes=lambda commands: sum(map(len, chain.from_iterable(map(attrgetter("args"), commands)))),
)


class Replica(Part):
    """Connects the parts of one group: log records, machine, request handling, state and checkpoints."""

    host: Host

    def __init__(self, context: PartContext, group_id: GroupId, base: Base) -> None:
        super().__init__(context, group_id, base)
        self.state = self.make_state(base)
        SlowCommandWatch(context.env.clock.now, context.links.announce_busy).watch(self.state)
        self._lock = asyncio.Lock()
        # Set while a backup program follows the log.
        self.on_committed: Callable[[Sequence[Entry]], None] | None = None
        self.on_checkpoint: Callable[[], None] | None = None
        # What `Applying.applied_bytes` was at the last checkpoint.
        self._checkpointed_bytes = 0
        self._stored = StoredSizes(base)
        self._checkpointed_index = self.state.applied_index
        self._promises = context.config.design.promises(context.config.node_ids)
        self.group = self._make_group()
        self.callers = self.group.callers
        self.news = GroupNews(self.group)
        self.state.on_query_write = self.group.reads.writes.add
        self.long_commands = LongCommands(context, self.group, self.state, lambda: self.is_witness)
        self._throttle = Throttle(self)
        self.group.applying.is_held = self._throttle.is_held
        self.long_commands.on_written = self._throttle.excuse
        self.group.is_expiry_behind = lambda: self.state.is_expiry_behind or self.state.pages.has_work
        self._journal = open_journal(context, group_id)
        self.machine = self.make_machine()
        self._tentative = TentativeEntries(self.machine, self.group, self._reload)
        if self.machine.USES_CLEAN_READS:
            are_clean = DirtyKeys(self.machine, self.state, VOCABULARY).are_clean
            # With a limit, a pending write may evict keys that it does not name.
            self.group.are_clean = lambda reads: not self.state.eviction.is_on and are_clean(reads)
        mark = self.mark
        self.group.configuration = mark.configuration if mark is not None else Configuration(context.config.founders)
        if context.tracer is not None and isinstance(self.group, TracedGroup):
            self.group.start_tracing(context.tracer, self.machine, context.wal)
        self.host = Host(
            context.env,
            self.machine,
            group=group_id,
            messages=self.machine.MESSAGES,
            log=self.group if isinstance(self.group, TracedGroup) else context.wal,
            links=context.links,
            on_output=self._on_output,
            on_persist=self._on_persist,
        )
        self.group.attach(self.host)
        if context.splits is not None and isinstance(self.machine, Raft):
            context.splits.add((group_id, 0), f"group {group_id}", self.machine)
            self.host.admits = partial(context.splits.admits, (group_id, 0))
        self.reconfiguration = Reconfiguration(context, self.group, self.machine)
        self._leases = Leases(context.env.clock, self.group, self.state)
        self.parked_writes = ParkedWrites(context, self.group, self.state, self.machine)
        self.parked_writes.is_saving = lambda: bool(self._throttle.excused_index) and self._lock.locked()
        self.long_reads = LongReads(context, self.group, self.state, self._open_view)
        self.early_renewals = EarlyRenewals(context, self.group, self.state)
        self._short_writes = ShortWrites(context.space, self.group, self.state)
        self._evictor = Evictor(self.group, self.state, context.turn.ask)
        # The last checkpoint, if the log is not compacted up to it because a peer needs it; otherwise 0.
        self._uncompacted_index = LogIndex(0)
        make_snapshots = partial(
            Snapshots,
            context.env,
            context.links,
            self.host,
            open_source=self._open_source,
            open_sink=self.base.restore,
            replaced=self._replace,
            applied_index=lambda: self.state.applied_index,
            epoch=lambda: self.group.epoch,
        )
        self._catch_up = CatchUp(context, group_id, base, self.host, self._journal, make_snapshots)
        self.snapshots = self._catch_up.snapshots

    # -- construction --------

    def _make_group(self) -> Group:
        context, config = self.context, self.context.config
        group = (Group if context.tracer is None else TracedGroup)(
            context.env,
            context.turn,
            context.links,
            self.state,
            VOCABULARY,
            group=self.group_id,
            timings=context.timings,
            config=GroupConfig(
                request_timeout=config.request_timeout,
                # Only a forwarded barrier can be lost.
                read_retry_after=GroupConfig().read_retry_after
                if self._promises.is_forwarding
                else config.request_timeout,
                pending_count_max=config.limits.pending_count_max,
                inflight_batch_max=config.limits.inflight_batch_max,
                gather_turn_max=config.limits.gather_turn_max,
            ),
        )
        group.on_send_snapshot = lambda output: self._catch_up.send(output.to)
        group.on_reconfigured = lambda _configuration: context.cluster.changed()
        group.on_failed = context.fail
        return group

    def make_state(self, base: Base) -> KeyValueStore:
        """Return the state machine at its last checkpoint."""
        config = self.context.config
        return open_state(
            base, cache_bytes_max=cache_bytes_max(config), group=self.group_id, group_count=config.group_count
        )

    def make_machine(self) -> Replicator:
        """Return the machine, restored from its persisted records."""
        return self._journal.recover(self.mark, self.state.applied_index)

    @property
    def mark(self) -> Mark | None:
        """Metadata of the last checkpoint; None before the first."""
        return mark_of(self.state)

    # -- life --------

    def start(self) -> None:
        """Start the machine."""
        mark = self.mark
        if mark is not None:
            self.group.applied_epoch = mark.term
        self.host.start()

    def stop(self) -> None:
        """Fail pending requests and accept no more events."""
        self._catch_up.stop()
        self.group.stop()
        self.state.slices.abandon()
        self.state.parking.discard_draft()

    async def close(self) -> None:
        """Wait for running snapshots, and close the state."""
        await self.long_reads.close()
        await self.snapshots.close()
        await super().close()

    # -- requests --------

    @property
    def lanes(self) -> Lanes:
        """Where the node sends the requests for this group."""
        return Lanes(self.group.write, self.group.read, self.long_commands.read_local)

    def query(self, command: Command) -> Reply:
        """Return the reply to a read-only command from the applied state, which may be stale."""
        reply = self.state.query(command, 0, is_local=True)
        assert reply is not NEEDS_LOG, "only the wall clock can be ahead of the log"
        return reply

    def end_turn(self) -> None:
        """Propose the writes and request a barrier for the reads of this turn."""
        self._evictor.end_turn()
        self.group.end_turn()

    # -- events --------

    def on_frame(self, kind: Kind, sender: NodeId, payload: bytes) -> None:
        """Handle a forwarded batch, its refusal, or a piece of a snapshot."""
        match kind:
            case Kind.SNAPSHOT:
                self.snapshots.receive(sender, PIECES.decode(payload))
                return
            case Kind.SPOOLED:
                if sum(len(entry.payload) for entry in self.group.applying.entries) < _UNAPPLIED_BYTES_MAX:
                    self.host.receive(sender, payload[4:])
            case Kind.TRACE if isinstance(self.group, TracedGroup):
                self.group.on_trace(payload)
            case Kind.FORWARD:
                self.group.on_forward(sender, payload)
            case Kind.FORWARD_RESULT:
                self.group.on_forward_result(sender, payload)
        self.context.turn.ask()

    def peer_lost(self, peer: NodeId) -> None:
        """Report a broken link to the machine."""
        self.host.call(PeerLost(peer))

    def peer_busy(self, peer: NodeId) -> None:
        """Report to the machine that a long frame delays the messages of a peer."""
        self.host.call(PeerBusy(peer))

    def _on_output(self, output: Output) -> None:
        if type(output) is EntriesLost and self.context.links.conditions[output.peer].is_rejoining:
            return
        if type(output) is Committed and self.context.splits is not None:
            self.context.splits.note((self.group_id, 0), output.entries)
        had_leader = self.group.leader is not None
        self._tentative.on_output(output)
        if type(output) is Committed:
            if self.early_renewals.pending:
                self.early_renewals.on_committed(output.entries)
            if self.on_committed is not None:
                self.on_committed(output.entries)
        elif type(output) not in (Proposed, ReadReady):
            self.news.note(output, had_leader=had_leader)

    def _on_persist(self, records: tuple[Record, ...], ordinal: int) -> None:
        self._journal.note(records, ordinal)
        self.context.turn.ask_for(self.context.wal.flush)

    def adapt_to_space(self) -> None:
        """Set which writes the group accepts on this node, and transfer leadership if another voter has space."""
        context, group, machine = self.context, self.group, self.machine
        voters = sorted({*machine.configuration.voters, *machine.configuration.outgoing})
        with_space = [voter for voter in voters if not context.space.is_short_at(voter)]
        is_short = not machine.can_commit_with(with_space, self._promises.copy_count)
        if context.wal.is_tight:
            self._catch_up.make_room()
        if self.is_witness:
            group.refuse_all(WITNESS)
        elif context.wal.is_full:
            group.write_refusal, group.is_exempt = ("DISKFULL", DISK_FULL), lambda _command: False
        elif is_short:
            group.write_refusal = ("DISKFULL", majority_short(context.config.storage))
            group.is_exempt = self._short_writes.is_exempt
        else:
            group.write_refusal = None
        self._short_writes.record(is_short=is_short)
        if context.space.hands_over and group.is_leader and not is_short:
            successors = [voter for voter in with_space if context.links.is_up(voter)]
            if successors:
                self.host.call(TransferLeadership(max(successors, key=machine.match_index_of), 0))

    def look(self) -> None:
        """Undo revoked entries, measure the leases of tenures, and continue throttled entries."""
        if not self._lock.locked():
            self._tentative.undo()
        self.long_commands.look()
        self.parked_writes.look()
        self._leases.look(self.context.relies_on_lease, self.long_commands.total_ns)
        self._throttle.look()
        self._evictor.look(self.context)
        self._catch_up.look()
        if self._uncompacted_index and not self._catch_up.is_holding and not self._lock.locked():
            self._compact(self._uncompacted_index)

    # -- checkpoints --------

    @property
    def growth(self) -> tuple[int, int]:
        """The number of entries since the last checkpoint, and their size in bytes.

        Expensive entries, such as scripts, count as several, so that a restart has a bounded amount of work.
        """
        entry_count = self.state.applied_index - self._checkpointed_index
        log_bytes = self.group.applying.applied_bytes - self._checkpointed_bytes if entry_count else 0
        return max(entry_count, self.state.applied_element_count // _ELEMENTS_PER_ENTRY), log_bytes

    @property
    def changed_bytes(self) -> int:
        """The memory of the changed values, of their log entries, and of the pages that their checkpoint writes."""
        return self._stored.changed_bytes(self.state) + self.growth[1]

    @property
    def is_ripe(self) -> bool:
        """Whether a later checkpoint would be no cheaper per change."""
        return self._stored.is_ripe(self.state)

    @property
    def written_bytes(self) -> tuple[int, int]:
        """The size of the applied entries that this node has proposed, and of all."""
        return self.group.applying.own_bytes, self.group.applying.applied_bytes

    @property
    def has_removals(self) -> bool:
        """Whether keys were removed since the last checkpoint."""
        return self.state.has_removals

    async def checkpoint(self) -> LogIndex:
        """Make the applied state durable and release the log before it; return the index."""
        async with self._lock:
            await self._tentative.settle()
            index = self.state.applied_index
            if index > self._checkpointed_index:
                applied_bytes = self.group.applying.applied_bytes
                self.state.applied_term = self.group.applied_epoch
                mark = Mark(self.group.applied_epoch, self.group.configuration, has_log=True)
                self.state.host_bytes = msgspec.msgpack.encode(mark)
                if self.on_checkpoint is not None:
                    self.on_checkpoint()
                await self.state.checkpoint()
                self._checkpointed_index, self._checkpointed_bytes = index, applied_bytes
                self.checkpointed_at = self.context.env.clock.now()
                self.checkpoint_count += 1
                self._stored = StoredSizes(self.base)
                self._throttle.end_excuse(index)
                self._throttle.reset()
                self._compact(await self._catch_up.keep(index))
            return index

    def _compact(self, index: LogIndex) -> None:
        self._uncompacted_index = self._checkpointed_index if index < self._checkpointed_index else LogIndex(0)
        if not self.context.failed.done():
            is_whole = self.context.wal.is_tight
            self.host.call(Compact(index, is_whole))
            self._release(is_whole=is_whole)

    @property
    def is_log_held(self) -> bool:
        """Whether a peer that is catching up needs entries before the last checkpoint."""
        return bool(self._uncompacted_index)

    def _reload(self) -> None:
        """Return to the last checkpoint."""
        self.state.reload()
        mark = self.mark or Mark(0, self.machine.snapshot.configuration)
        self.group.applied_epoch, self.group.configuration = mark.term, mark.configuration
        self.context.replaced()

    def rewrite_log(self) -> None:
        """Write the remaining entries again, so that an idle group needs no old log files."""
        self._release(is_whole=True)

    def _release(self, *, is_whole: bool = False) -> None:
        self._journal.release(is_whole=is_whole)
        self.context.turn.ask()

    # -- snapshots --------

    async def _open_source(self) -> tuple[SnapshotMarker, Source]:
        if self.mark is None or self._checkpointed_index < self.machine.snapshot.index:
            await self.checkpoint()
        async with self._lock:
            mark = self.mark
            if mark is None:
                raise Refused("there is no checkpoint yet")
            return SnapshotMarker(self._checkpointed_index, mark.term, mark.configuration), self.base.snapshot()

    async def _open_view(self) -> Snapshot:
        """Return a view with all that is applied now."""
        await self.checkpoint()
        async with self._lock:
            return self.base.snapshot()

    async def _replace(self, sink: Sink, marker: SnapshotMarker) -> None:
        async with self._lock:
            if self.state.slices.is_active:
                await self.group.applying.whole()
            self._tentative.undo()
            if marker.index <= self.state.applied_index:
                raise Refused("the log has already passed this snapshot")
            # Pause applying while the stored state is replaced. Otherwise entries would be lost, or read a mix of both
            # states.
            self.group.pause()
            try:
                await sink.finish()
                self.state.reload()
                self._checkpointed_index = self.state.applied_index
                self._stored = StoredSizes(self.base)
                self.group.applied_epoch = marker.epoch
                self.group.configuration = marker.configuration
                log.info("group %d: installed a snapshot at index %d", self.group_id, marker.index)
                marks.hit("replica: the state was replaced by a snapshot")
            finally:
                self.group.replaced()
                self._tentative.undo()
            self.context.replaced()

    # -- members --------

    @property
    def configuration(self) -> Configuration:
        """The newest configuration in this node's log."""
        return self.machine.configuration

    async def add_member(self, node: NodeId) -> None:
        """Add a voter."""
        await self.reconfiguration.add(node)

    def risk_of_removal(self, node: NodeId, working: Collection[NodeId]) -> str | None:
        """Return why the other voters could not accept writes."""
        name, voters = f"group {self.group_id}", self.configuration.voters
        others = [one for one in voters if one != node]
        with_space = [one for one in voters if not self.context.space.is_short_at(one)]
        if has_majority(voters, with_space) and not has_majority(others, with_space):
            return f"{name} would refuse writes, because too many of nodes {others} are short of disk space"
        return missing_majority(name, others, working) if node in voters else None

    async def remove_member(self, node: NodeId) -> None:
        """Remove a voter or learner."""
        await self.reconfiguration.remove(node)

    def seats(self) -> Iterator[Seat]:
        """Yield this group, if its design can transfer leadership."""
        if self.machine.HANDS_OVER:
            yield Seat(f"group {self.group_id}", self.machine, lambda to: self.host.call(TransferLeadership(to, 0)))

    async def transfer_leadership(self, to: NodeId) -> None:
        """If this node leads the group, transfer leadership."""
        await self.reconfiguration.transfer_leadership(to)

    # -- status --------

    @property
    def is_witness(self) -> bool:
        """Whether this node votes but holds no data."""
        return self.machine.node in self.machine.witnesses

    def counters(self) -> dict[str, int]:
        """Return metrics of the group on this node, by name."""
        counters, view = self.group.counters, self.configuration.view
        return {
            **({"replicas_in_sync": len(view.replicas)} if view is not None else {}),
            "writes": counters.write_count,
            "reads": self.group.reads.served_count,
            "batches": counters.batch_count,
            "timed_out": counters.timed_out_count,
            "lost_in_leader_change": counters.lost_count,
            "overloaded": counters.overloaded_count,
            "checkpoints": self.checkpoint_count,
            "checkpoint_waits": self._throttle.held_count,
            **self._catch_up.counters(),
            "malformed": self.host.malformed_count,
        }
