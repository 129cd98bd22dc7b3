"""Node: one member of a cluster, with its log, its links and its parts. It is the `Backend` of the client ports.

Start: recover the log, pass each part its records, open each state at its last checkpoint, then connect to peers.
Stop: answer pending requests (with definite or indefinite errors), then close. A failed sync stops the node at once,
because it is then unknown which writes are durable; the next start recovers what is on the disk.
"""

import asyncio
import contextlib
import logging
import ssl
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, Final

from quorate.base.common import subscriptions
from quorate.base.common.backend import Watchers
from quorate.base.env import Address, Background, Env, SupervisedClock, Tracer
from quorate.kernel import Duration, GroupId, NodeId, milliseconds
from quorate.kernel.errors import QuorateError
from quorate.node.replication import Kind, Links, LinksConfig, Timings, Turn
from quorate.node.server.administration import Administration
from quorate.node.server.backup_duty import describe_backups
from quorate.node.server.backup_relay import BackupRelay
from quorate.node.server.checkpoints import Checkpoints
from quorate.node.server.config import AUDIT_GROUP, Config, parse_address
from quorate.node.server.deleting_settings import report_settings
from quorate.node.server.early_requests import EarlyRequests, why_unconfirmed
from quorate.node.server.eviction_view import EvictionView
from quorate.node.server.exports import Exports
from quorate.node.server.formats import Formats
from quorate.node.server.founding import FOUNDING_FORMAT, Founding
from quorate.node.server.handover import Handover
from quorate.node.server.healing import Healer
from quorate.node.server.kinds import open_keyspaces, settle_undeclared
from quorate.node.server.long_control import LongControl
from quorate.node.server.members import Members
from quorate.node.server.memory import STEP_INTERVAL
from quorate.node.server.moves import Supervisor
from quorate.node.server.part import KeyspacePart, Part, PartContext
from quorate.node.server.part_events import PartEvents
from quorate.node.server.postgresql import describe_postgresql
from quorate.node.server.raft_part import Replica
from quorate.node.server.routing import (
    Chooser,
    Gate,
    RouteAgreement,
    StoredKeys,
    check_routes,
    join_lanes,
    without_scripts,
)
from quorate.node.server.space import DiskSpace
from quorate.node.server.splits import SplitWatch
from quorate.node.server.sql.desk import Desk
from quorate.node.server.status import has_etcd_keys, keyspace_infos, missing_count, node_info
from quorate.node.server.timekeeping import Timekeeping
from quorate.node.storage import Base, WriteAheadLog
from quorate.node.store import Caller, Change, Command, NodeInfo, ReplyError, key_counters

if TYPE_CHECKING:
    from quorate.node.server.audit.part import AuditPart

log = logging.getLogger("quorate.node")

_WATCH_INTERVAL: Final = milliseconds(200)


async def _checkpoint_quietly(part: Part) -> None:
    with contextlib.suppress(QuorateError):
        await part.checkpoint()


class Node:
    """One member of a cluster, running on an `Env`."""

    # Set before the start if its machine may be reset, as every real one may; see `splits` and `founding.py`.
    watches_splits = False
    _splits: SplitWatch | None = None
    # Whether it found a log at its start.
    has_restarted = False
    # Holds the requests of a node that belongs to no cluster yet.
    early: EarlyRequests | None = None
    # Awaited when it knows its cluster, and has no link and no port yet. An error ends the start.
    before_joining: Callable[[], Awaitable[None]] | None = None

    def __init__(
        self,
        env: Env,
        config: Config,
        *,
        make_base: Callable[[GroupId], Base],
        server_tls: ssl.SSLContext | None = None,
        client_tls: ssl.SSLContext | None = None,
        replica_class: type[Replica] = Replica,
        tracer: Tracer | None = None,
    ) -> None:
        background = Background(self.fail)
        self.env = env = replace(env, clock=SupervisedClock(env.clock, background), background=background)
        self.config = config
        self.turn = Turn(env.clock)
        self.started_ms = env.clock.wall_ns() // 1_000_000
        self.tracer = tracer
        self._configure_tracer()
        self.timings = Timings(env.clock, tracer)
        self.timings.slow_us = max(-1, config.log.slow_request_ms * 1_000)
        self.timings.declare(("write", "read", "replication", "apply", "sync", "turn", "pause", "checkpoint"))
        self.turn.on_ended = partial(self.timings.record, "turn")
        # Nodes with different designs refuse each other, like nodes of different clusters.
        cluster = config.cluster if config.design.name == "raft" else f"{config.cluster} ({config.design_label})"
        links = LinksConfig(compress=config.compress)
        self.links = Links(env, self.turn, cluster=cluster, config=links, server_tls=server_tls, client_tls=client_tls)
        self.peer_address = Address("", 0)
        self.on_publish: Callable[[bytes, bytes], int] | None = None
        # Called when watchers may have missed changes.
        self.on_missed: dict[Callable[[], None], None] = {}
        self.on_info: list[Callable[[NodeInfo], None]] = []
        # Called every 200 ms.
        self.on_look: list[Callable[[], None]] = [self.timings.pace.look]
        # Completed with the cause when the node cannot continue.
        self.failed: asyncio.Future[QuorateError] = asyncio.get_running_loop().create_future()
        self.is_stopped = False
        # Everything that replicates data on this node: the Raft groups, and the keyspaces that do not share them.
        self.parts: dict[GroupId, Part] = {}
        self.replicas: dict[GroupId, Replica] = {}
        self.keyspaces: dict[str, KeyspacePart] = {}
        self.audit: AuditPart | None = None
        self.sql: Desk | None = None
        self.moves: Supervisor | None = None
        self.members = Members(env, config, self.links, self.replicas, self.parts)
        self.formats = Formats(self.links, self.replicas)
        self.time = Timekeeping(env, self.links, self.replicas)
        self.formats.settings = {"audit": int(config.audit)}
        # The release, for the status.
        self.version = ""
        # How long a founder with an empty directory listens for later members; see `founding.py`.
        self.listening_span = Duration(0)
        # Why it must wait for them however long that takes; empty if it may found a cluster.
        self.why_not_new = ""
        self.healer: Healer | None = None
        self._client_tls = client_tls
        self._context: PartContext | None = None
        self._chooser: Chooser | Gate | None = None
        self.gate: Gate | None = None
        self._checkpoints = Checkpoints()
        self._make_base = make_base
        self._replica_class = replica_class
        self._watchers = Watchers()
        self._awaits_commits = False
        self._administration = Administration(config, self.members, self.parts, self.keyspaces, self.replicas)
        self.actions, self.postgresql = self._administration.actions, self._administration.postgresql.stored
        if not config.audit:
            self.actions[b"FINALIZE"] = self.formats.finalize
        self._administration.back_up = lambda args: self._exports.run(args)  # noqa: PLW0108  (created on first use)
        self.backup_relay = BackupRelay(env, self.links, self._administration.back_up)

    @property
    def is_member(self) -> bool:
        """Whether it belongs to a cluster, and has not lost its data."""
        founding = self._founding
        return founding is not None and founding.cluster_id is not None and not founding.is_rejoining

    @property
    def context(self) -> PartContext:
        """What the parts of this node share."""
        assert self._context is not None, "a node is started before it is used"
        return self._context

    @property
    def wal(self) -> WriteAheadLog:
        """The write-ahead log of this node."""
        return self.context.wal

    @cached_property
    def eviction(self) -> EvictionView:
        """The limits and sizes of the databases. The node must be started."""
        return EvictionView([replica.state for replica in self.replicas.values()], self.config)

    @cached_property
    def _exports(self) -> Exports:
        return Exports(self.members, self.formats, self.keyspaces, self)

    # -- life --------

    async def start(self) -> None:
        """Recover the node and join the cluster. The message of a StorageError or OSError says what to do."""
        context = self._context = await self._open_log()
        report_settings(context)
        if self.watches_splits and self.config.design.name == "raft" and not self.config.audit:
            context.splits = self._splits = SplitWatch(self.env, self.links, self.members.peers)
            self.on_info.append(self._splits.describe)
        self.handover = Handover(context, self._parts_in_use)
        self.actions |= {b"DRAIN": self.handover.drain, b"SETTLE": self.handover.settle}
        logged = dict(context.wal.recovery.groups)  # the parts take their records away
        self.has_restarted = bool(logged)
        for number in range(1, self.config.group_count + 1):
            group = GroupId(number)
            self.parts[group] = self.replicas[group] = self._replica_class(context, group, self._make_base(group))
            self.replicas[group].state.on_publish = self._deliver
            self.replicas[group].state.on_decided = self._on_decided
        self.formats.start()
        self.time.start(is_server=bool(self.config.listen.redis or self.config.listen.etcd))
        self.members.recover_directories()
        self._open_keyspaces(StoredKeys(context, self.replicas, logged, self._make_base))
        if self.config.audit:
            from quorate.node.server.audit.part import AuditPart

            self.parts[AUDIT_GROUP] = self.audit = AuditPart(context, self._make_base(AUDIT_GROUP))
            self._lanes = self.audit.lanes
        else:
            self.links.on_frame(Kind.PUBLISH, self._on_published)
            self.sql = Desk(context, self, list(self.replicas.values()))
            self.on_look.append(self.sql.look)
        PartEvents(context, self.parts, self.replicas).connect()
        await self._find_cluster()
        for part in self.parts.values():
            if self.audit in (None, part):  # the store trusts its peers, so it does not run beside an audit log
                part.start()
            self._repeat(partial(self._watch, part), f"maintain {part.name or f'group {part.group_id}'}")
        if self._splits is not None:
            self.on_look.append(self._splits.look)
        await settle_undeclared(context, self._make_base)
        self.members.changed()
        self.routes.start()
        self.on_look.append(self.routes.look)
        self._watch_due_at: int = self.env.clock.now()
        self._repeat(self._watch_machine, "watch the disk")
        self.turn.ask()

    async def _find_cluster(self) -> None:
        """Listen for peers, and hold requests until this node belongs to a cluster."""
        founding = self._founding = Founding(self.context, self.members, self.formats, self._client_tls)
        founding.doubts_founders = self.watches_splits
        healer = self.healer = Healer(self.context, self.members, founding, self.handover, self._parts_in_use)
        self._administration.replacements, self.actions[b"PROBE"] = healer.replacements, healer.probe
        if self.before_joining is not None:
            await self.before_joining()
        if self.config.listen.peer:  # an embedded store has no peers
            self.peer_address = await self.links.start(parse_address(self.config.listen.peer, "listen.peer"))
            self.on_look.append(founding.look)
        await founding.start(self.listening_span, self.why_not_new)
        self.on_look += healer.start()
        self.on_look.append(lambda: self._exports.keep_until_archived() if self.config.backups.repository else None)

        def why_held() -> str | None:
            return founding.refusal or why_unconfirmed(self.config, self.first)

        if why_held() is not None:
            early = self.early = EarlyRequests(self.context, self._lanes, why_held)
            lanes, self._lanes = self._lanes, early.lanes

            def maybe_serve() -> None:
                early.is_refusing = founding.is_rejoining and founding.refusal is not None
                if why_held() is None:
                    early.release()
                    self._lanes = lanes

            healer.rejoin.on_changed = maybe_serve
            maybe_serve()
            self.on_look.append(early.look)
            if self.config.join:
                self.on_look.append(maybe_serve)

    def _open_keyspaces(self, stored: StoredKeys) -> None:
        """Open the keyspaces and the lanes to all parts. Raise ConfigError if that would hide stored keys."""
        record = check_routes(self.env.disk, self.config, stored)
        for keyspace in open_keyspaces(self.context, self._make_base):
            self.parts[keyspace.group_id] = self.keyspaces[keyspace.name] = keyspace
        self._lanes = join_lanes([replica.lanes for replica in self.replicas.values()])
        self.routes = RouteAgreement(self.context, record, self.replicas, self._lanes.read)
        if not self.config.scripts:
            self._lanes = without_scripts(self._lanes)
        if self.routes.waiting:
            states = [replica.state for replica in self.replicas.values()]
            self._chooser = self.gate = Gate(self.context, states, self.keyspaces, self._lanes, self.routes)
            self.on_look.append(self.gate.look)
        elif self.routes.has_routes:
            self._chooser = Chooser(self.config.keyspaces, self.keyspaces, self._lanes, self.routes.refusal)
            self._chooser.background = self.env.background
        self._lanes = self._chooser.lanes() if self._chooser else self._lanes
        self.moves = Supervisor(self.context, list(self.replicas.values()), self.keyspaces, self.routes, self)
        self._administration.move = self.moves.administer
        self.on_look.append(self.moves.look)

    def _parts_in_use(self) -> list[Part]:
        """Leave out the keyspaces that are being added or removed: only some nodes run their copies."""
        left_out = [part for name, part in self.keyspaces.items() if self.routes.is_partial(name)]
        return [part for part in self.parts.values() if part not in left_out]

    def _on_decided(self, keyspace: str, time: int) -> None:
        if keyspace in self.keyspaces:
            self.keyspaces[keyspace].observe(time)

    async def _open_log(self) -> PartContext:
        """Recover the log, and return what the parts share."""
        storage = self.config.storage
        wal = await WriteAheadLog.open(
            self.env.disk,
            cluster=self.config.cluster,
            node=self.env.node,
            segment_bytes_max=storage.segment_bytes_max,
            free_bytes_min=storage.free_bytes_min,
            reserve_bytes=storage.reserve_bytes,
            inline_bytes_max=storage.inline_sync_bytes_max,
            directory=1 + self.env.rng.getrandbits(62),
            may_record_start=lambda: self.formats.required >= FOUNDING_FORMAT,
        )
        self.links.directory = wal.directory
        self.links.check_directory = self.members.check_directory
        wal.background = self.env.background
        wal.on_failed = self.fail
        wal.on_synced = partial(self.timings.record, "sync")
        wal.on_full = lambda _cause: self._look_at_space()
        return PartContext(
            env=replace(self.env, clock=self.time.clock),
            clock=self.time.clock,
            config=self.config,
            turn=self.turn,
            timings=self.timings,
            tracer=self.tracer,
            links=self.links,
            wal=wal,
            space=DiskSpace(self.env, self.links, wal, self.members.peers),
            cluster=self.members,
            write_to_group=lambda group, command, caller: self.replicas[group].lanes.write(command, caller),
            failed=self.failed,
            fail=self.fail,
            replaced=self._on_replaced,
        )

    def reconfigure(self, config: Config) -> None:
        """Use a configuration that differs only in reloadable keys."""
        if config.log.slow_request_ms != self.config.log.slow_request_ms:  # otherwise CONFIG SET stays in effect
            self.timings.slow_us = max(-1, config.log.slow_request_ms * 1_000)
        self.config = self.context.config = config
        report_settings(self.context)
        self.links.config = replace(self.links.config, compress=config.compress)
        for group in [self.audit.group] if self.audit else [replica.group for replica in self.replicas.values()]:
            group.config.request_timeout = config.request_timeout
            group.config.pending_count_max = config.limits.pending_count_max
            group.config.inflight_batch_max = config.limits.inflight_batch_max
        self._look_at_space()  # a witness must refuse requests under the new limit too
        self._configure_tracer()

    def _configure_tracer(self) -> None:
        if self.tracer is not None:
            table = self.config.tracing
            self.tracer.configure(
                table.sample, own_per_second=table.own_per_second_max, joined_per_second=table.joined_per_second_max
            )

    async def checkpoint_quietly(self) -> None:
        """Write checkpoints before a clean shutdown, so that the next start has nothing to replay."""
        if not self.failed.done():
            # Together, because with many groups each turn of the loop is long.
            await asyncio.gather(*map(_checkpoint_quietly, self.parts.values()))

    async def stop(self) -> None:
        """Answer pending requests and close everything."""
        if self.is_stopped:
            return
        self.is_stopped = self.env.background.is_stopped = True
        if self.early is not None:
            self.early.stop()
        if self.healer is not None:
            await self.healer.stop()
        if self.sql is not None:
            self.sql.stop()
        await self._administration.stop()
        if self.moves is not None:
            await self.moves.stop()
        for part in self.parts.values():
            part.stop()
        self.links.flush()
        await self.links.stop()
        await self._checkpoints.close()
        if self._splits is not None:
            await self._splits.close()
        for part in self.parts.values():
            await part.close()
        if self._context is not None:
            await self._context.wal.close()

    def fail(self, cause: QuorateError) -> None:
        """Stop taking part in the cluster at once, and complete `failed` with the cause."""
        if not self.failed.done():
            log.critical("node %d cannot continue: %s", self.env.node, cause)
            self.failed.set_result(cause)
            for part in self.parts.values():
                part.halt()

    def withdraw(self) -> None:
        """Refuse all requests and peers. This is for a failed node whose process does not exit."""
        if not self.is_stopped:
            self.links.set_isolated(is_isolated=True)
            if self.early is not None:
                self.early.stop()
            for part in self.parts.values():
                part.stop()
            for replica in self.replicas.values():
                replica.group.refuse_all(f"the node has stopped: {self.failed.result()}")

    def _repeat(self, work: Callable[[], None], name: str) -> None:
        """Run work now and every 200 ms."""
        work()
        self.env.background.every(self.env.clock, _WATCH_INTERVAL, work, name)

    def _watch(self, part: Part) -> None:
        """Do what is due for a part."""
        if not self.failed.done() and part is self.first:
            for look in (self.time.look, self.members.look, self.formats.look, self._divide_cache, *self.on_look):
                self.env.background.step(look)
            self._founding.stop_if_replaced()
        if not self.failed.done():
            try:
                part.look()
            finally:
                self._checkpoints.look(part)

    def _divide_cache(self, step_count: int = _WATCH_INTERVAL // STEP_INTERVAL) -> None:
        """Adapt the caches; if they must shrink, in small steps until the next `_watch`."""
        stores = [replica.state for replica in self.replicas.values()]
        if not self.is_stopped and self.context.memory.divide_cache(stores, self.config) and step_count > 1:
            self.env.clock.call_after(STEP_INTERVAL, partial(self._divide_cache, step_count - 1))

    def _watch_machine(self) -> None:
        """Check the disk, and how late this timer is."""
        pause_ns = max(0, (now := self.env.clock.now()) - self._watch_due_at)
        self._watch_due_at = now + _WATCH_INTERVAL
        self.timings.record("pause", pause_ns)
        if pause_ns > milliseconds(self.config.timing.election_timeout_ms):
            log.info("node %d was paused or busy for at least %d ms", self.env.node, pause_ns // 1_000_000)
        self._look_at_space()

    def _look_at_space(self) -> None:
        if not self.is_stopped and not self.failed.done():
            bases = [part.base for part in self.parts.values()]
            self.context.space.measure(bases, self.config.storage.state_bytes_max, self.config.storage.free_bytes_min)
            for part in self.parts.values():
                part.adapt_to_space()

    # -- Backend, used by the client ports --------

    @property
    def first(self) -> Replica:
        """The first Raft group, which also stores the settings of the cluster."""
        return self.replicas[GroupId(1)]

    @property
    def long_control(self) -> LongControl:
        """Lists and ends the long commands of all groups."""
        return self._administration.long_control

    def write(self, command: Command, caller: Caller) -> None:
        """Send a command to its keyspace. On Raft, it goes through the log of its keys' group."""
        if self._splits is None or not self._splits.refuses(caller):
            self._lanes.write(command, caller)

    def read(self, command: Command, caller: Caller) -> None:
        """Send a read to its keyspace. On Raft, it is linearizable."""
        if self._splits is None or not self._splits.refuses(caller):
            self._lanes.read(command, caller)

    def read_local(self, command: Command, caller: Caller) -> None:
        """Answer a read from this node's applied state, or from one leaderless copy. It may be stale."""
        if self._splits is None or not self._splits.refuses(caller):
            self._lanes.read_local(command, caller)

    def publish(self, channel: bytes, payload: bytes) -> int:
        """Send a message to the subscribers on every node; return the number of subscribers on this one."""
        message = len(channel).to_bytes(4, "big") + channel + payload
        for peer in self.members.peers() if self.context.has_caught_up() else ():
            self.links.send(peer, Kind.PUBLISH, message)
        return self._deliver(channel, payload)

    def _deliver(self, channel: bytes, payload: bytes) -> int:
        return self.on_publish(channel, payload) if self.on_publish is not None and self.context.has_caught_up() else 0

    def _on_published(self, _sender: NodeId, payload: bytes) -> None:
        size_bytes = int.from_bytes(payload[:4], "big")
        if len(payload) >= 4 + size_bytes:
            self._deliver(payload[4 : 4 + size_bytes], payload[4 + size_bytes :])

    def watch(self, watcher: Callable[[Change], None]) -> int:
        """Call `watcher` for every change that this node applies from now on; return its current revision."""
        self._watchers.add(watcher)
        for replica in self.replicas.values():
            replica.state.on_change, replica.state.is_watched = self._changed, self._watchers.cover
            replica.machine.has_listeners = True
        return self.first.state.revision

    def unwatch(self, watcher: Callable[[Change], None]) -> None:
        """Stop calling a watcher."""
        self._watchers.pop(watcher, None)
        if not self._watchers:
            for replica in self.replicas.values():
                replica.state.on_change = None
                replica.machine.has_listeners = replica is self.first and self._awaits_commits

    def await_commits(self) -> None:
        """Keep the first group as current as `watch` does, without the cost of reporting each change."""
        self._awaits_commits = self.first.machine.has_listeners = True

    def subscribe(
        self, db: int, prefix: bytes, listener: Callable[[Change | None], None]
    ) -> list[subscriptions.Subscription] | ReplyError:
        """Return the subscriptions to the keys with a prefix that are not in the shared groups."""
        return self._chooser.subscribe(db, prefix, listener) if self._chooser else []

    def _changed(self, change: Change) -> None:
        if self.context.has_caught_up():
            self._watchers.notify(change)

    def _on_replaced(self) -> None:
        """Handle an installed snapshot: members may have changed, and watchers have missed changes."""
        self.members.changed()
        for listener in list(self.on_missed):
            listener()

    def info(self) -> NodeInfo:
        """Return the status of this node, its peers and its keyspaces."""
        info = node_info(self.members)
        info.failures, info.recent_failures = self.env.background.failing(), self.env.background.recent()
        info.has_stopped = self.failed.done()
        info.counters |= {
            "background_failures": self.env.background.failure_count,
            "background_failing": len(info.failures),
            "groups": len(self.replicas),
            "frames_dropped": self.links.dropped_count,
            "peers_refused": self.links.refused_count,
            "snapshots_receiving": sum(one.snapshots.is_receiving for one in self.replicas.values()),
            "entries_missing": max(map(missing_count, self.replicas.values()), default=0),
            "longest_turn_ms": self.turn.longest // 1_000_000,
            **key_counters([replica.state for replica in self.replicas.values()]),
            **self.eviction.counters(),
            **self.context.space.counters(),
        }
        info.version, info.format = self.version, self.formats.current
        info.has_etcd_data = any(map(has_etcd_keys, self.replicas.values()))
        info.counters["format_version"] = info.format_max
        if info.role not in ("witness", "edge"):  # they apply no entries
            info.counters["cluster_format_version"] = info.format
        self.time.describe(info)
        self.long_control.describe(info)
        describe_backups(self.members, self.config.backups, info)
        has_majority = (info.tolerated_failure_count or 0) >= 0
        info.postgresql = describe_postgresql(self.postgresql, self.config, has_majority=has_majority)
        if self.healer is not None:
            self.healer.describe(info)
        for describe in self.on_info:
            describe(info)
        info.keyspaces = keyspace_infos(self.config, self.keyspaces)
        if self.audit is not None:
            self.audit.describe(info)
        return info

    def admin(self, name: bytes, args: list[bytes], caller: Caller) -> None:
        """Start an administrative command (see `Administration`). The caller gets the reply later."""
        if name == b"SQL" and not self.context.has_caught_up():  # it does not know the users yet
            caller.complete(ReplyError("UNREACHABLE", "this node is getting its data back; nothing was done"))
            caller.flush()
        elif name == b"SQL" and self.sql is not None:
            if self._splits is None or not self._splits.refuses(caller):
                self.sql.ask(args, caller)
        else:
            self._administration.begin(name, args, caller)

    def check_invariants(self) -> None:
        """Assert those of the parts of a running node. Simulations call it between two events."""
        of_groups = [part for one in self.replicas.values() for part in (one.group, one.long_commands)]
        for part in () if self.is_stopped or self.failed.done() else (*of_groups, self.sql, self.healer):
            if part is not None:
                part.check_invariants()
