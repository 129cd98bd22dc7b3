"""LeaderlessReplica: one leaderless keyspace on one node, with its machine, its storage and the commands in flight.

Nothing here waits for a leader: a node that starts alone serves every request that its consistency levels allow. The
topology comes from the node's own records, or from the settings of the cluster if they have a newer one.

Records go to the node's log. A checkpoint writes the changes since the last one to the base; the log before it is then
released. The log may overlap with the checkpoint: records are replayed in order, and the last one of a key wins.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Hashable, Sequence
from typing import Final

from quorate.kernel import Call, Malformed, NodeId, Output, Record, milliseconds, seconds
from quorate.kernel.errors import ConfigError, Conflict, DiskFull, Refused
from quorate.node.replication import LEADERLESS_MESSAGES, TURN_TIME, Gathering, Host, Kind, LeaderlessNode
from quorate.node.server.checkpoints import Throttle
from quorate.node.server.config import STICKY, Keyspace, level_word
from quorate.node.server.heap_bounds import leaderless_bytes_max
from quorate.node.server.leaderless.backup_shares import cells_of
from quorate.node.server.leaderless.key_listing import KeyListing
from quorate.node.server.leaderless.layout import Unwritten, decoded, records_at_rest
from quorate.node.server.leaderless.machine_config import load_merges, machine_config
from quorate.node.server.leaderless.repair import TIMEOUT_MS, TIMEOUT_MS_MAX, Repair
from quorate.node.server.leaderless.topologies import Agreement, first_topology
from quorate.node.server.part import KeyspacePart, PartContext
from quorate.node.server.space import NODE_SHORT
from quorate.node.storage import Base
from quorate.node.store import Caller, Reply, ReplyError, leaderless
from quorate.protocols.anti_entropy import Agreed, Divergent
from quorate.protocols.leaderless import (
    RECORDS,
    Absorb,
    Adopted,
    Answered,
    Batch,
    Failed,
    PeerDown,
    PeerUp,
    Reconfigure,
    Settled,
    Stored,
    Tick,
    Topology,
    canonical,
    rule_named,
)
from quorate.protocols.multi_leader import own_topology

log = logging.getLogger("quorate.leaderless")

_TICK_INTERVAL: Final = seconds(1)
_CATCH_UP_SPAN_MAX: Final = seconds(6 * 3_600)
_KEY_OVERHEAD_BYTES: Final = 300
_NOT_YET: Final = ReplyError(
    "UNREACHABLE", "this node does not know yet which nodes hold the keyspace; nothing was done"
)
REFILLING: Final = ReplyError("UNREACHABLE", "this node is getting its copies back; nothing was done. Use another node")
_STOPPED: Final = ReplyError("UNREACHABLE", "the node has stopped; nothing was done")


class LeaderlessReplica(KeyspacePart):
    """Connects the parts of one leaderless keyspace on one node."""

    def __init__(self, context: PartContext, name: str, keyspace: Keyspace, base: Base) -> None:
        super().__init__(context, name, keyspace, base)
        self.rule = rule_named(keyspace.rule, merges=load_merges(context.config.merges))
        self.machine: LeaderlessNode | None = None
        # The manual repair in progress.
        self.repair: Repair | None = None
        self.jobs = leaderless.Jobs(
            name,
            self.rule,
            {},
            keeps_contexts=keyspace.rule == "siblings" or keyspace.rule.startswith("merge:"),
            keeps_reads=keyspace.consistency in STICKY,
            flush=self.callers.add,
            wake=context.turn.ask,
        )
        self.jobs.refusal = _NOT_YET
        self.jobs.now, self.jobs.on_ended = context.env.clock.now, self._record
        context.timings.declare(("write", "read"), name)
        self._agreement = Agreement(context, name, lambda: (self.topology, self.settled_version))
        # Whether this node lacks cells that it had acknowledged; see `refill.py`.
        self.is_refilling = False
        self._keeps_tombstones_until = 0
        self.listing: KeyListing | None = None
        # Called with the key of each changed cell, if set.
        self.on_stored: Callable[[bytes], None] | None = None
        self._gathering = Gathering(turn_max=context.config.limits.gather_turn_max)
        self._unwritten = Unwritten()
        self._last_ordinal = 0
        self._record_count = 0
        # The log bytes of the changes that a checkpoint is writing.
        self._saving_bytes = 0
        self._throttle = Throttle(self)
        # Whether the next requests may pass the throttle. The writes of other nodes could keep it closed forever.
        self._may_pass = False
        self._lock = asyncio.Lock()
        self._is_stopped = False

    # -- life --------

    def start(self) -> None:
        """Recover from disk and begin; a node without a topology waits until it finds one in the cluster's settings."""
        records: list[Record] = list(records_at_rest(self.base))
        for ordinal, record in decoded(self.group_id, self.context.wal.recovered(self.group_id)):
            self._note(record, ordinal)
            records.append(record)
        # The next checkpoint repeats the metadata records.
        self._unwritten.heads = Unwritten(records).heads
        topology = next((record.topology for record in records if isinstance(record, Adopted)), None)
        if topology is None:
            topology = self._first_topology()
        elif (topology == own_topology(self.context.env.node)) != self.keyspace.is_multi_leader:
            raise ConfigError(
                f"keyspaces.{self.name}.replication.by: the stored data is not {self.keyspace.kind}; "
                "undo the change, or restore a snapshot into a new cluster"
            )
        if topology is not None:
            self._begin(canonical(records), topology)

    def _first_topology(self) -> Topology | None:
        config = self.context.config
        return first_topology(self.keyspace, config.founders, config.sites) if config.founders else None

    def _begin(self, records: list[Record], topology: Topology) -> None:
        context = self.context
        if not any(isinstance(record, Adopted) for record in records):
            # Persisted before use: after a restart the configuration may name other nodes.
            adopted = Adopted(topology, is_settled=True)
            ordinal = context.wal.append(self.group_id, [RECORDS.encode(adopted)])
            self._note(adopted, ordinal)
            records = [adopted, *records]
        config = machine_config(context.env.node, self.keyspace, topology)
        self.machine = LeaderlessNode(config, records, context.env.rng, rule=self.rule)
        self.host = Host(
            context.env,
            self.machine,
            group=self.group_id,
            messages=LEADERLESS_MESSAGES,
            log=context.wal,
            links=context.links,
            on_output=self._on_output,
            on_persist=self._on_persist,
        )
        self.host.ask_for_turn = context.turn.ask
        self.jobs.cells = self.machine.leaderless.cells
        self.listing = KeyListing(
            context, self.group_id, self.machine.leaderless, self.rule, config.leaderless.read_level
        )
        self.jobs.begin_listing = self.listing.begin
        self.jobs.refusal = REFILLING if self.is_refilling else None
        self.machine.leaderless.owners.is_refilling = self.is_refilling
        self.host.start()
        self._tick()
        self.context.env.background.every(self.context.env.clock, _TICK_INTERVAL, self._tick, f"tick of {self.name}")

    def stop(self) -> None:
        """Answer all commands in flight and accept no more."""
        self._is_stopped = True
        self.jobs.refusal = _STOPPED
        self.halt()
        self._agreement.stop()
        if self.listing is not None:
            self.listing.stop()
        self.jobs.end_all()
        self.callers.flush()

    async def close(self) -> None:
        """Wait for running work, then close the base."""
        await self._agreement.close()
        await super().close()

    def _call(self, call: Call) -> None:
        """Pass a call to the machine, if there is one."""
        if self.host is not None:
            self.host.call(call)
            self.context.turn.ask()

    def _tick(self) -> None:
        if not self._is_stopped and not self.context.failed.done():
            clock = self.context.clock
            self._keep_tombstones_for_absent_owners()
            self._call(Tick(clock.wall_ns(), clock.is_checked, is_doubted=clock.has_leapt or not clock.is_checked))
            if self.listing is not None:
                self.listing.look()

    def _keep_tombstones_for_absent_owners(self) -> None:
        """Suspend purges while an owner is away, and until anti-entropy has had time to give it the deletes."""
        assert self.machine is not None, "only a part with a machine ticks"
        state = self.machine.leaderless
        now = self.context.env.clock.now()
        if not all(map(self.context.links.is_up, state.owners.peers)):
            self._keeps_tombstones_until = now + min(state.tombstones.purge_age, _CATCH_UP_SPAN_MAX)
        state.tombstones.is_owner_behind = now < self._keeps_tombstones_until

    def look(self) -> None:
        """Adopt the topology in the cluster's settings if it is newer; on the leader, write one if it is due."""
        self._may_pass = True
        self._throttle.look()
        agreed, _version = self._agreement.read()
        if agreed is not None:
            if self.machine is None:
                # A new node begins with the previous topology: it takes over ranges from those owners.
                self._begin([], agreed.before)
            # Peers send a topology that is more than one version ahead: this node missed a move.
            if agreed.topology.version == self.settled_version + 1 and agreed.topology != self.topology:
                self._call(Reconfigure(agreed.topology))
        elif (
            self.machine is None
            and self.is_refilling
            and self.context.has_caught_up()
            and self.context.cluster.voters()
        ):
            # A founder that has returned with `join = true`. The voters are still those of the first topology.
            self._begin([], first_topology(self.keyspace, self.context.cluster.voters(), self.context.config.sites))
        self._agreement.follow_voters()

    # -- requests --------

    def execute(
        self, args: list[bytes], options: leaderless.Options, caller: Caller, owner: Hashable | None = None
    ) -> None:
        """Begin a command of a client; the caller gets the reply now or later."""
        self.jobs.execute(args, options, caller, owner)

    def end_turn(self) -> None:
        """Pass the requests of this turn to the machine."""
        host, jobs = self.host, self.jobs
        if jobs.waiting_count and self._gathering.waits(jobs.waiting_count):
            self.context.turn.ask()
            return
        self._gathering.took(jobs.waiting_count)
        # The local replica may answer at once, which can start the next step of a command.
        clock = self.context.env.clock
        until = clock.now() + TURN_TIME
        while host is not None and (self._may_pass or not self._throttle.is_held()) and (requests := jobs.take()):
            self._may_pass = False
            host.call(Batch(requests, clock.wall_ns()))
            if clock.now() > until:
                self.context.turn.ask()
                break

    # -- events --------

    def on_frame(self, kind: Kind, sender: NodeId, payload: bytes) -> None:
        """Handle a frame of a scan."""
        if kind is Kind.LISTING and self.listing is not None and not self._is_stopped:
            self.listing.on_frame(sender, payload)

    def peer_lost(self, peer: NodeId) -> None:
        """Handle a lost link: the peer is unreachable, even if the failure detector has not noticed yet."""
        self._call(PeerDown(peer))

    def peer_found(self, peer: NodeId) -> None:
        """Handle a new link to a peer."""
        self._call(PeerUp(peer))

    def adapt_to_space(self) -> None:
        """Refuse writes while this node's disk is short of space, or its copies fill their share of the heap."""
        self.jobs.write_refusal = ReplyError("DISKFULL", NODE_SHORT) if self.context.space.is_short else None
        if self.heap_bytes > (limit := leaderless_bytes_max(self.context.config)):
            self.jobs.write_refusal = ReplyError(
                "OOM",
                f"keyspace {self.name} is kept in memory, and takes more than {limit:,} bytes on this node; nothing "
                "was written. Delete keys, add nodes, or raise storage.checkpoint_log_bytes",
            )

    def _on_output(self, output: Output) -> None:
        match output:
            case Answered():
                self.jobs.answered(output)
            case Failed():
                self.jobs.failed(output)
            case Settled(version):
                node = self.context.env.node
                log.info("node %d: keyspace %s is settled on topology %d", node, self.name, version)
            case Agreed(peer, start, end):
                if self.repair is not None:
                    self.repair.agree(peer, start, end)
            case Divergent(peer, keys):
                if self.repair is not None:
                    self.repair.differ(peer, keys)
            case _:
                pass

    def _on_persist(self, records: tuple[Record, ...], ordinal: int) -> None:
        for record in records:
            self._note(record, ordinal)
            if self.on_stored is not None and isinstance(record, Stored):
                self.on_stored(record.key)
        if self.listing is not None and (buckets := self.listing.buckets) is not None:
            for record in records:
                if isinstance(record, Stored):
                    buckets.update(record.key)

    def _note(self, record: Record, ordinal: int) -> None:
        self._unwritten.note(record)
        self._last_ordinal = ordinal
        self._record_count += 1

    # -- checkpoints --------

    @property
    def growth(self) -> tuple[int, int]:
        """The number of records since the last checkpoint, and their approximate size in bytes."""
        return self._record_count, self._unwritten.log_bytes + self._saving_bytes

    async def checkpoint(self) -> None:
        """Write the changes to the base and release the log before them."""
        async with self._lock:
            if not self._record_count:
                return
            taken, ordinal, record_count = self._unwritten, self._last_ordinal, self._record_count
            self._unwritten, self._saving_bytes = Unwritten(taken.heads), taken.log_bytes
            try:
                await self._save(taken)
            except DiskFull:
                self._unwritten.changes = {**taken.changes, **self._unwritten.changes}
                self._unwritten.log_bytes += taken.log_bytes
                raise
            finally:
                self._saving_bytes = 0
            self._throttle.reset()
            self.checkpointed_at = self.context.env.clock.now()
            self._record_count -= record_count
            self.checkpoint_count += 1
            if not self.context.failed.done():
                self.context.wal.release(self.group_id, ordinal + 1)
                self.context.turn.ask()

    async def _save(self, taken: Unwritten) -> None:
        await self.base.checkpoint(taken.changes, taken.meta(self.name, self.keyspace.rule))

    # -- members --------

    def check_removal(self, node: NodeId) -> None:
        """Raise Refused if too few nodes would remain for the replicas."""
        self._agreement.check_removal(node)

    def risk_of_removal(self, node: NodeId, working: Collection[NodeId]) -> str | None:
        """Return why some keys would be lost, or have too few copies for the declared levels."""
        levels = map(level_word, (self.keyspace.replication.read, self.keyspace.replication.write))
        return None if self.keyspace.is_multi_leader else self._agreement.risk_of_removal(node, working, list(levels))

    async def release(self, node: NodeId) -> None:
        """Move all ranges of a node to other nodes."""
        await self._agreement.release(node)

    # -- administration --------

    async def administer(self, command: bytes, args: list[bytes]) -> Reply:
        """Run REPAIR [timeout-ms] or ABSORB rule [key piece-count piece ...]."""
        if command == b"REPAIR":
            return await self._repair(*map(int, args[:1]))
        return await self._absorb(args[0].decode(), cells_of(args[1:]))

    def _settled_machine(self) -> tuple[LeaderlessNode, Host]:
        """Return the machine and its host. Raise Refused before the first topology, and while ranges move."""
        if self.machine is None or self.host is None:
            raise Refused(f"this node does not know yet which nodes hold keyspace {self.name}")
        if self.machine.leaderless.next_topology is not None:
            raise Refused(f"ranges of keyspace {self.name} are moving; retry when the move has finished")
        return self.machine, self.host

    async def _repair(self, timeout_ms: int = TIMEOUT_MS) -> Reply:
        """Compare all data with all replicas until every reachable peer has agreed or the timeout ends.

        Raises:
            Refused: the timeout is out of range, ranges are moving, or the keyspace has no anti-entropy.
            Conflict: another repair of the keyspace is in progress on this node.
        """
        if not 1 <= timeout_ms <= TIMEOUT_MS_MAX:
            raise Refused(f"timeout must be between 1 and {TIMEOUT_MS_MAX} ms, got {timeout_ms}")
        machine, host = self._settled_machine()
        if machine.anti_entropy is None:
            raise Refused(f"keyspace {self.name} has anti_entropy = false, so its replicas cannot be compared")
        if self.repair is not None:
            raise Conflict(f"a repair of keyspace {self.name} is already in progress on this node")
        self.repair = Repair(machine.anti_entropy.ranges)
        timeout = milliseconds(timeout_ms)
        try:
            return await self.repair.run(self.context, host, machine.anti_entropy, name=self.name, timeout=timeout)
        finally:
            self.repair = None

    async def _absorb(self, rule: str, cells: Sequence[tuple[bytes, bytes]]) -> Reply:
        """Merge cells of a backup into this node's copies; return how many it owns, and how many of those changed.

        A cell from a backup is like a very late message from a peer: the conflict rule merges it, newer values win, and
        importing it twice changes nothing. The reply comes after the cells are on disk.

        Raises:
            Refused: another conflict rule, ranges are moving, or a cell is not valid.
            DiskFull: the disk is full; nothing was changed.
            TimedOut: the disk is slow; retrying is safe.
        """
        if self.keyspace.rule != rule:
            raise Refused(f"keyspace {self.name} has conflicts = {self.keyspace.rule!r}, but the cells have {rule!r}")
        machine, host = self._settled_machine()
        wal, state = self.context.wal, machine.leaderless
        if wal.is_short_of_space:
            raise DiskFull("the disk of this node is full; nothing was changed")
        try:
            for _key, cell in cells:
                self.rule.merge(b"", cell)
        except Malformed as cause:
            reason = f"a cell is not a valid {rule!r} cell: {cause}; nothing was changed"
            raise Refused(f"keyspace {self.name}: {reason}") from cause
        held = [(key, cell) for key, cell in cells if state.holds(key)]
        before = [state.cells.get(key) for key, _cell in held]
        host.call(Absorb(tuple(held)))
        self.context.turn.ask()
        changed = sum(state.cells.get(key) != old for (key, _), old in zip(held, before, strict=True))
        ordinal = self._last_ordinal
        await self.context.until(
            lambda: wal.stable_ordinal >= ordinal, "the cells are not on disk yet; retrying is safe", interval_s=0.005
        )
        return {b"node": self.context.env.node, b"held": len(held), b"changed": changed}

    # -- status --------

    @property
    def topology(self) -> Topology | None:
        """The newest topology in use; while ranges move, the one before it is in use too."""
        if self.machine is None:
            return None
        return self.machine.leaderless.next_topology or self.machine.leaderless.topology

    @property
    def settled_version(self) -> int:
        """The version of the settled topology; 0 before the first."""
        return self.machine.leaderless.topology.version if self.machine is not None else 0

    @property
    def living_count(self) -> int:
        """The number of keys on this node that are not deleted."""
        if self.machine is None:
            return 0
        return len(self.machine.leaderless.cells) - len(self.machine.leaderless.tombstones)

    @property
    def heap_bytes(self) -> int:
        """An estimate of the memory that the cells take, with their entries in the indexes."""
        state = self.machine.leaderless if self.machine is not None else None
        return state.cell_bytes + len(state.cells) * _KEY_OVERHEAD_BYTES if state is not None else 0

    def _record(self, command: bytes, is_write: bool, span_ns: int) -> None:  # noqa: FBT001  (a callback)
        kind = "write" if is_write else "read"
        self.context.timings.record_batch(kind, 1, (command.decode(),), {"replicas": span_ns}, self.name)

    def request_counters(self) -> dict[str, int]:
        """Return the numbers of answered, failed and pending requests."""
        answered = {"requests": self.jobs.reply_count, "requests_failed": self.jobs.outage_count}
        return answered | {"requests_pending": self.jobs.pending_count}

    def counters(self) -> dict[str, int]:
        """Return the counters of this keyspace on this node, by name."""
        jobs = self.jobs
        return {
            **(self.machine.counters() if self.machine is not None else {}),
            "keys": self.living_count,
            "reads": jobs.read_count,
            "writes": jobs.write_count,
            "failed": jobs.failed_count,
            "in_doubt": jobs.in_doubt_count,
            "pending": jobs.pending_count,
            "checkpoints": self.checkpoint_count,
            "checkpoint_waits": self._throttle.held_count,
            "heap_bytes": self.heap_bytes,
            "topology_version": self.topology.version if self.topology is not None else 0,
            "settled_version": self.settled_version,
            "malformed": self.host.malformed_count if self.host is not None else 0,
        }
