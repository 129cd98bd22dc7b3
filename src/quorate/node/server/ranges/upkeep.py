"""Upkeep: the periodic work of one replica. It measures, collects history, recovers, splits, merges, moves and sleeps.

Nothing here is durable. Each step follows from the state of the range, so a new leader continues or undoes it.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Final

from quorate.kernel import LogIndex, NodeId, marks, seconds
from quorate.node.server.heap_bounds import held_log_bytes_max
from quorate.node.server.ranges.copies import MERGED
from quorate.node.server.ranges.exchange import Move, Sleep
from quorate.node.server.ranges.gateway import Gateway
from quorate.node.server.ranges.host import Shared
from quorate.node.server.ranges.replica import SAMPLE_COUNT, RangeReplica
from quorate.node.server.ranges.transfers import SENDING_COUNT_MAX, Transfers, take_rows
from quorate.protocols.ordering import Compact, Reconfigure, TransferLeadership
from quorate.protocols.raft import Leader
from quorate.protocols.transactions import RESERVED, SECOND_US, STATES, Absorb, Freeze, Split, Thaw, split_group

_LOAD_WINDOW: Final = seconds(2)
_MERGE_BYTES_MAX: Final = 1 << 20
"""An absorbed range, with its history, is one log entry."""
_AWAKE_COUNT_MAX: Final = 100
"""With more ranges awake, declared splits of idle ranges wait, so that thousands of elections do not start at once."""
_CAUGHT_UP_ENTRY_COUNT: Final = 100


class Upkeep:
    """Maintains one replica."""

    def __init__(self, shared: Shared, replica: RangeReplica, gateway: Gateway, transfers: Transfers) -> None:
        self.replica = replica
        self._shared = shared
        self._gateway = gateway
        self._transfers = transfers
        self._placement = shared.keyspace.placement
        self._split_bytes = int(self._placement.split_mb * (1 << 20))
        self._started_at = self._measured_at = self._active_at = self._reshaped_at = shared.now()
        # The epoch, and the applied index and number of requests, at the last look.
        self._epoch, self._activity = replica.state.epoch, (0, 0)
        self._measured_count = self._compacted_bytes = 0
        # Epoch, floor and applied bytes at the last sweep, and the key that halved the data.
        self._swept_epoch = self._swept_floor = self._swept_bytes = 0
        self._middle = b""
        # When each unfinished transaction was first seen.
        self._unfinished: dict[bytes, int] = {}
        self._move: Move | None = None

    def look(self) -> None:
        """Do what is due. Called every 200 ms while the range is awake, and less often while it sleeps."""
        replica, now = self.replica, self._shared.now()
        if self._maybe_remove():
            return
        if self._epoch != replica.state.epoch:
            self._epoch, self._reshaped_at = replica.state.epoch, now
            replica.samples.clear()
        if self._activity != (activity := (replica.copy.applied.index, replica.request_count)):
            self._activity, self._active_at = activity, now
        replica.holds.look()
        self._compact()
        role = replica.raft.role
        if not replica.is_leader or not isinstance(role, Leader):
            self._move = None
            return
        replica.claims.expire(now)
        replica.serve_reads()
        self._measure_load()
        self._recover()
        if (
            self._swept_floor < replica.state.written_at
            and replica.state.floor < replica.state.written_at < self._floor()
        ):
            replica.tick()  # so that the history of an idle range is collected
        if replica.state.admission < max(map(self._shared.context.admission_of, role.progress), default=0):
            replica.tick()  # a node that has lost its disk takes only a snapshot with a later entry
        elif replica.state.frozen_for:
            self._continue_merge()
        elif self._move is not None or replica.raft.configuration.learners:
            self._continue_move(role)
        elif not (self._maybe_split() or self._maybe_merge()):
            self._sleep_if_idle(role)

    def _compact(self) -> None:
        """Drop applied entries from memory; all of them if the range sleeps and no member can have missed any."""
        replica, shared = self.replica, self._shared
        is_asleep = replica.id not in shared.awake and not replica.holds
        is_whole = is_asleep and all(map(shared.exchange.is_up, replica.raft.configuration.members))
        # Raft compacts only once per index, so the last one is saved for that.
        index = LogIndex(replica.copy.applied.index - (not is_whole))
        # Raft visits all entries that it keeps, so it is not asked after every few small ones.
        has_grown = (
            replica.applied_bytes - self._compacted_bytes > shared.context.config.storage.trailing_entry_count * 64
        )
        if replica.raft.snapshot.index < index and (is_whole or has_grown):
            self._compacted_bytes = replica.applied_bytes
            bytes_max = held_log_bytes_max(shared.context.config) // SENDING_COUNT_MAX
            replica.host.call(Compact(replica.holds.compactable(index, bytes_max), is_whole))

    def _floor(self) -> int:
        return self._shared.retention.floor(self._gateway.clock.now())

    def _maybe_remove(self) -> bool:
        """Remove this copy if a report proves that the range was merged, or has moved to other nodes."""
        replica, log = self.replica, self.replica.raft.log
        report = self._shared.directory.find(replica.state.start)
        if report is None:
            return False
        if report.id != replica.id:
            is_gone, index = report.epoch > replica.state.epoch, MERGED
        else:
            # With a later entry, this node may have been added again.
            is_newer = (report.applied.epoch, report.applied.index) >= (log.last_term, log.last_index)
            is_gone, index = (
                is_newer and replica.raft.node not in report.applied.configuration.members,
                report.applied.index,
            )
        if is_gone:
            marks.hit("ranges: removed a copy")
            self._shared.copies.remove(replica.id, index)
        return is_gone

    def _recover(self) -> None:
        state, now = self.replica.state, self._shared.now()
        commit_wait = 2_000 * self._gateway.clock.error_us
        self._unfinished = {one: self._unfinished.get(one, now) for one in (*state.prepared, *state.unsettled)}
        for one, seen_at in self._unfinished.items():
            keys = state.prepared[one].everything if one in state.prepared else state.unsettled[one][1]
            # Asking for the outcome aborts a joint commit that still waits for its group.
            patience = 4 if one not in state.prepared else 2 if split_group(keys)[1] else 1
            if now - seen_at > self._shared.election_timeout * patience + commit_wait:
                self._shared.spawn(self._gateway.recover(one, keys))

    def _sleep_if_idle(self, role: Leader) -> None:
        replica, shared, index = self.replica, self._shared, self.replica.copy.applied.index
        if replica.id not in shared.awake or shared.now() - self._active_at < 2 * shared.election_timeout:
            return
        peers = [peer for peer in role.progress if shared.exchange.is_up(peer)]
        has_all = all(role.progress[peer].match_index == index for peer in peers)
        if (
            has_all
            and replica.is_idle
            and role.transfer is None
            and replica.raft.quorum.has([replica.raft.node, *peers])
        ):
            marks.hit("ranges: asleep")
            replica.host.sleep()
            for peer in peers:
                shared.exchange.send(peer, replica.id, Sleep(replica.raft.term, index))

    # -- size and load --------

    def _measure_load(self) -> None:
        replica, now = self.replica, self._shared.now()
        if now - self._measured_at >= _LOAD_WINDOW:
            count = replica.request_count - self._measured_count
            replica.requests_per_s = count * seconds(1) // (now - self._measured_at)
            self._measured_at, self._measured_count = now, replica.request_count
            self._shared.exchange.broadcast(replica.report())

    @property
    def needs_sweep(self) -> bool:
        """Whether the size may have changed much, or all history can be collected."""
        replica, state = self.replica, self.replica.state
        has_grown = replica.applied_bytes - self._swept_bytes > max(replica.size_bytes, self._split_bytes) // 4
        is_small = (
            replica.size_bytes < replica.applied_bytes - self._swept_bytes and replica.id not in self._shared.awake
        )
        # Otherwise each further delete would postpone the space of all earlier ones.
        is_urgent = self._shared.context.space.is_short and self._swept_floor < min(
            state.written_at, state.floor - self._shared.keyspace.history_s * SECOND_US // 4
        )
        return (
            has_grown
            or is_urgent
            or is_small
            or self._swept_epoch != state.epoch
            or self._swept_floor < state.written_at <= state.floor
        )

    def sweep(self) -> Iterator[None]:
        """Collect old versions and measure the range, in short steps."""
        replica, state = self.replica, self.replica.state
        if not replica.host.is_running:
            return
        epoch, floor, applied_bytes = state.epoch, state.floor, replica.applied_bytes
        # Some of the keys, each with the bytes before it.
        keys, offsets, size_bytes = [b""], [0], 0
        for sizes in replica.machine.versions.sweep(state.start, state.end, floor):
            for key, key_bytes in sizes:
                if size_bytes - offsets[-1] > self._split_bytes // 64:
                    keys.append(key)
                    offsets.append(size_bytes)
                size_bytes += key_bytes
            yield
            if state.epoch != epoch or not replica.host.is_running:  # the rows may belong to another range now
                return
        self._swept_epoch, self._swept_floor, self._swept_bytes = epoch, floor, applied_bytes
        replica.size_bytes, self._middle = size_bytes, keys[min(bisect_left(offsets, size_bytes // 2), len(keys) - 1)]

    # -- splits and merges --------

    def _maybe_split(self) -> bool:
        replica, state, declared = self.replica, self.replica.state, self._placement.split_at
        first, last = (
            bisect_right(declared, state.start, key=str.encode),
            bisect_left(declared, state.end, key=str.encode),
        )
        if first < last and (len(self._shared.awake) < _AWAKE_COUNT_MAX or replica.requests_per_s):
            return self.maybe_split_at(declared[(first + last) // 2].encode())
        replica.hot_key = None
        is_measured = self._measured_at - self._reshaped_at >= _LOAD_WINDOW and len(replica.samples) == SAMPLE_COUNT
        if is_measured and replica.requests_per_s > self._placement.split_requests_per_s:
            key = sorted(replica.samples)[SAMPLE_COUNT // 2]
            if 2 * replica.samples.count(key) <= SAMPLE_COUNT and self._maybe_split_near(key):
                return True
            replica.hot_key = key
        is_large = self._swept_epoch == state.epoch and replica.size_bytes > self._split_bytes
        return is_large and self._maybe_split_near(self._middle)

    def _maybe_split_near(self, key: bytes) -> bool:
        """Split at a key, or before or after the keys that must stay together with it."""
        count, parts = self._placement.keep_together, key.split(b":")
        if not 0 < count < len(parts) or key >= RESERVED:
            return self.maybe_split_at(key)
        group = b":".join(parts[:count])
        return self.maybe_split_at(group + b":") or self.maybe_split_at(group + b";")

    def maybe_split_at(self, key: bytes) -> bool:
        """Propose a split, if the key is inside the range."""
        replica = self.replica
        if not replica.state.start < key < replica.state.end or self._transfers.is_splitting(replica):
            return False
        replica.propose(Split(key, 2 + self._shared.context.env.rng.getrandbits(62)))
        return True

    def _maybe_merge(self) -> bool:
        replica, state, declared = self.replica, self.replica.state, self._placement.split_at
        left = self._shared.directory.left_of(replica.id, state.start)
        at = bisect_left(declared, state.start, key=str.encode)
        if left is None or self._swept_epoch != state.epoch or state.start in map(str.encode, declared[at : at + 1]):
            return False
        is_old = self._shared.now() - self._reshaped_at > max(
            seconds(self._shared.keyspace.history_s), 2 * _LOAD_WINDOW
        )
        is_small = (
            replica.size_bytes < _MERGE_BYTES_MAX // 2 and replica.size_bytes + left.size_bytes < self._split_bytes // 2
        )
        is_cold = replica.requests_per_s + left.requests_per_s <= self._placement.split_requests_per_s // 8
        return is_old and is_small and is_cold and self.maybe_merge_left()

    def maybe_merge_left(self) -> bool:
        """Begin to merge this range into its left neighbour, if that has a reachable leader."""
        left = self._shared.directory.left_of(self.replica.id, self.replica.state.start)
        if not (left and left.leader and self._shared.exchange.is_up(left.leader)) or self._transfers.is_splitting(
            self.replica
        ):
            return False
        self._reshaped_at = self._shared.now()
        self.replica.propose(Freeze(left.epoch))
        return True

    def _continue_merge(self) -> None:
        """Offer this frozen range to its neighbour, whose log decides. After a merge, no range points to this one."""
        replica, state = self.replica, self.replica.state
        left = self._shared.directory.left_of(replica.id, state.start)
        if left is not None and left.epoch > state.frozen_for:
            replica.propose(Thaw(state.frozen_for))
        elif left is not None and left.epoch == state.frozen_for:
            rows = replica.machine.versions.export(state.start, state.end)
            taken = take_rows(rows, _MERGE_BYTES_MAX)
            self._gateway.courier.tell(left, Absorb(STATES.encode(state), None if next(rows, None) else taken))

    # -- moves --------

    def hand_over(self, to: NodeId) -> None:
        """Begin to transfer the leadership, if this node has it."""
        voters = self.replica.raft.configuration.voters
        self.order(Move(voters, voters, to))

    def order(self, move: Move) -> None:
        """Accept an order of the balancer, unless it is outdated or another one is in progress."""
        replica = self.replica
        if replica.is_leader and self._move is None and move.before == replica.raft.configuration.voters:
            replica.host.wake()
            if move.leader is not None:
                replica.host.call(TransferLeadership(move.leader, 0))
            elif not self._transfers.is_splitting(replica):
                self._move = move

    def _continue_move(self, role: Leader) -> None:
        """Add the new nodes as learners, and change the voters when they have caught up."""
        raft, host = self.replica.raft, self.replica.host
        voters = raft.configuration.voters
        wanted = voters if self._move is None else self._move.voters
        added = tuple(node for node in wanted if node not in voters)
        needed = max(raft.log.configuration_index, raft.commit_index - _CAUGHT_UP_ENTRY_COUNT)
        if wanted == voters or not all(map(self._can_receive, added)):
            self._move = None
            if raft.configuration.learners:
                host.call(Reconfigure(voters, (), 0))
        elif raft.configuration.learners != added:
            host.call(Reconfigure(voters, added, 0))
        elif all(role.progress[node].match_index >= needed for node in added):
            marks.hit("ranges: moved")
            host.call(Reconfigure(wanted, (), 0))

    def _can_receive(self, node: NodeId) -> bool:
        return self._shared.exchange.is_up(node) and not self._shared.context.space.is_short_at(node)

    def on_missing(self, node: NodeId) -> None:
        """Send a snapshot to a member without a copy, unless it is probably about to apply the split that makes one."""
        is_new = self._shared.now() - self._started_at < self._shared.election_timeout
        if not is_new and node in self.replica.copy.applied.configuration.members:
            self._transfers.send(self.replica, node)
