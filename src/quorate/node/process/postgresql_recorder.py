"""Makes this node's part of the last hour of PostgreSQL, and exchanges it with the other nodes that run one."""

import asyncio
import contextlib
import math
from collections.abc import Callable
from concurrent.futures import Executor
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from quorate.base.common.backend import PostgresqlLoad
from quorate.kernel import SECOND, Codec, NodeId
from quorate.kernel.errors import Corrupt, QuorateError
from quorate.node.replication import Kind
from quorate.node.server import Node, command_relay
from quorate.postgresql.activity.last_hour import SAMPLE_INTERVAL_S, Items, LastHour, Sample
from quorate.postgresql.activity.queries import SILENCE_S, read_json
from quorate.postgresql.activity.statements import Reading, StatementReader
from quorate.postgresql.record import Record
from quorate.postgresql.session import Login, Session, SqlFailed

_ITEMS: Final[Codec[Items]] = Codec(Items)
_TICK_S: Final = 0.25
_READING_INTERVAL_S: Final = 10.0
# It rests this many times as long as a reading has taken, which matters with a large `pg_stat_statements.max`.
_REST_FACTOR: Final = 20
_REST_S_MAX: Final = 60.0
# A link that keeps breaking must not keep carrying the whole hour.
_CATCH_UP_INTERVAL_S: Final = 30.0
_CATCH_UP_TIMEOUT_S: Final = 10.0
# The cluster's own sessions use the database `postgres`, about 20 times a second.
_COUNTERS: Final = """SELECT json_build_array(pg_current_wal_lsn() - '0/0', (
  SELECT coalesce(sum(pg_stat_get_db_xact_commit(oid) + pg_stat_get_db_xact_rollback(oid)), 0)
  FROM pg_database WHERE datname <> 'postgres'))"""


class ActivityRelay(command_relay.CommandRelay):
    """Passes a subcommand of QUORATE.POSTGRESQL ACTIVITY to another node that runs PostgreSQL."""

    REQUEST, REPLY, WORK = Kind.ACTIVITY_REQUEST, Kind.ACTIVITY_REPLY, "show the activity of PostgreSQL"


class _Counters(NamedTuple):
    at_s: float
    wal_bytes: int
    transaction_count: int


class _PrimaryReader:
    """What the primary's node reads from its server during one epoch. The methods block."""

    def __init__(self, login: Login, epoch: int, now_s: float) -> None:
        self.epoch, self.began_s, self.reading_due_s = epoch, now_s, now_s
        self.session = Session(login, SILENCE_S)
        self.statements = StatementReader()
        self._former: _Counters | None = None

    def with_rates(self, sample: Sample, clock: Callable[[], float]) -> Sample:
        """Add the rates since the last call, if both calls succeed."""
        former, self._former = self._former, None
        with contextlib.suppress(SqlFailed):
            wal_bytes, transaction_count = read_json(self.session, _COUNTERS, tuple[int, int])
            self._former = _Counters(clock(), wal_bytes, transaction_count)
        if former is None or (present := self._former) is None:
            return sample
        elapsed_s, added_count = present.at_s - former.at_s, present.transaction_count - former.transaction_count
        return replace(
            sample,
            wal_bytes_per_s=round((present.wal_bytes - former.wal_bytes) / elapsed_s),
            # The sum falls if a database is dropped, or its counters are reset.
            transactions_per_s=round(added_count / elapsed_s, 1) if added_count >= 0 else None,
        )


class Recorder:
    """Works from its creation until `close`.

    Args:
        node: this one.
        relay: reaches the others.
        threads: run whatever blocks.
        own_login: returns the login at the server of this node.
    """

    def __init__(
        self, node: Node, relay: ActivityRelay, threads: Executor, own_login: Callable[[Record], Login]
    ) -> None:
        self.last_hour = LastHour()
        self._node, self._relay, self._threads, self._own_login = node, relay, threads, own_login
        self._primary: _PrimaryReader | None = None
        self._sample_due_s = self.now_s()
        # The time of the last sample, with the processor time of each relay by its process id.
        self._relay_times: tuple[float, dict[int, float]] = (0.0, {})
        # The nodes that have sent all they have since their links came up, and when each was last asked.
        self._caught_up: set[int] = set()
        self._asked_s: dict[int, float] = {}
        node.links.on_frame(Kind.ACTIVITY_ITEMS, lambda _sender, payload: self._merge(payload))
        node.links.on_lost(self._caught_up.discard)
        self._tasks = [
            node.env.background.keep(self._record, "record the activity of PostgreSQL"),
            node.env.background.keep(self._catch_up, "fetch the activity of PostgreSQL"),
        ]

    def now_s(self) -> float:
        """Return the time of `last_hour`."""
        return self._node.env.clock.now() / SECOND

    @property
    def primary_s(self) -> float:
        """For how long this node has been the primary."""
        return 0.0 if self._primary is None else self.now_s() - self._primary.began_s

    def all_items(self) -> bytes:
        """Return the answer to another node that catches up."""
        return _ITEMS.encode(self.last_hour.all_items(self.now_s()))

    def close(self) -> None:
        """End the work, and a statement in progress."""
        for task in self._tasks:
            task.cancel()
        if self._primary is not None:
            self._primary.session.interrupt()

    async def _record(self) -> None:
        while True:
            self._follow_role()
            if self.now_s() >= self._sample_due_s:
                self._sample_due_s = self.now_s() + SAMPLE_INTERVAL_S
                items = Items(samples=[await self._sample()])
                self.last_hour.merge(items, self.now_s())
                self._send(items)
            if self._primary is not None and self.now_s() >= self._primary.reading_due_s:
                await self._read_statements(self._primary)
            await asyncio.sleep(_TICK_S)

    def _last_record(self) -> Record | None:
        with contextlib.suppress(Corrupt):  # the status reports it
            return self._node.postgresql.last_known()
        return None

    def _follow_role(self) -> None:
        record, report = self._last_record(), self._node.postgresql.report
        epoch = 0
        if record and record.is_serving and record.primary == self._node.config.node and report:
            epoch = record.epoch if report.activity == "primary" else 0
        if self._primary is not None and self._primary.epoch != epoch:
            self._primary.session.close()
            self._primary = None
        if self._primary is None and record is not None and epoch:
            self._primary = _PrimaryReader(self._own_login(record), epoch, self.now_s())
            self._sample_due_s = self.now_s()  # this sample marks the failover

    async def _sample(self) -> Sample:
        node, report = self._node, self._node.postgresql.report
        sample = Sample(
            id=node.env.rng.getrandbits(62),
            at_s=0.0,
            node=node.config.node,
            free_bytes=report.free_bytes or None if report else None,
            relay_load=self._relay_load({relay.pid: relay.processor_s for relay in report.relays} if report else {}),
        )
        if self._primary is None or report is None:
            return sample
        lag_bytes = msgspec.json.decode(report.load or "{}", type=PostgresqlLoad).replay_lag_bytes
        sample = replace(sample, epoch=self._primary.epoch, lag_bytes=lag_bytes)
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._threads, self._primary.with_rates, sample, self.now_s)

    def _relay_load(self, times_s: dict[int, float]) -> float | None:
        """The busiest relay is the one that limits its sessions."""
        (former_s, former), now_s = self._relay_times, self.now_s()
        if now_s - former_s < SAMPLE_INTERVAL_S / 2:  # the reports are half a second apart
            return None
        self._relay_times = (now_s, times_s)
        loads = [(time_s - former[pid]) / (now_s - former_s) for pid, time_s in times_s.items() if pid in former]
        return round(min(max(loads), 1.0), 3) if loads else None

    async def _read_statements(self, primary: _PrimaryReader) -> None:
        began_s, loop = self.now_s(), asyncio.get_running_loop()
        try:
            arguments = (primary.session, self.last_hour.labelled)
            reading = await loop.run_in_executor(self._threads, primary.statements.read, *arguments)
        except SqlFailed as cause:
            reading = Reading(obstacle=f"The statements could not be read the last time: {cause}")
        now_s = self.now_s()
        primary.reading_due_s = now_s + min(max(_READING_INTERVAL_S, _REST_FACTOR * (now_s - began_s)), _REST_S_MAX)
        self._send(self.last_hour.add_reading(reading, now_s, self._node.env.rng.getrandbits(62)))

    def _peers(self) -> list[NodeId]:
        """Return the other nodes that run PostgreSQL, and have a link."""
        record, links = self._last_record(), self._node.links
        nodes = map(NodeId, record.nodes if record else ())
        return [node for node in nodes if links.is_up(node)]

    def _send(self, items: Items) -> None:
        payload = _ITEMS.encode(items)
        for peer in self._peers():
            self._node.links.send(peer, Kind.ACTIVITY_ITEMS, payload)

    def _merge(self, payload: bytes) -> None:
        self.last_hour.merge(_ITEMS.decode(payload), self.now_s())

    async def _catch_up(self) -> None:
        while True:
            for peer in self._peers():
                is_due = self.now_s() > self._asked_s.get(peer, -math.inf) + _CATCH_UP_INTERVAL_S
                if peer not in self._caught_up and is_due:
                    self._asked_s[peer] = self.now_s()
                    with contextlib.suppress(QuorateError):  # it is starting, and has nothing yet
                        self._merge(await self._relay.ask(peer, [b"ITEMS"], _CATCH_UP_TIMEOUT_S))
                        self._caught_up.add(peer)
            await asyncio.sleep(4 * _TICK_S)
