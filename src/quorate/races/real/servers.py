"""The real servers as the stage and its runs see them."""

import contextlib
import functools
import os
import socket
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from quorate.kernel import SECOND
from quorate.kernel.processes import per_process
from quorate.races.deliveries import Delivery
from quorate.races.outcomes import Outcome, Record
from quorate.races.patching import when_imported
from quorate.races.points import Points, own_place
from quorate.races.real.access import RealAccess
from quorate.races.real.commands import RedisCommands
from quorate.races.real.links import Links
from quorate.races.real.psycopg_2 import Psycopg2, separate_pools
from quorate.races.real.psycopg_3 import Psycopg3, bypass_pools
from quorate.races.real.ticket_offers import TicketOffers
from quorate.races.real.uncommitted import open_connections
from quorate.sim import Host, Incarnation
from quorate.sim.running import running_incarnation


class RealServers:
    """See the module. Creating it hooks into the drivers."""

    def __init__(self, points: Points, access: RealAccess, deliveries: list[Delivery]) -> None:
        # What ends the proof, even if the code has caught it.
        self.obstacle: Exception | None = None
        self._points = points
        self._keepers = access.keepers
        self._has_redis = bool(access.redis)
        self._first: Outcome = Counter()
        self.links = Links(points, access, self._stop, TicketOffers(deliveries))
        self._redis = RedisCommands(self.links, access.redis)
        # The connections of the test must neither be used nor closed from here, so they now lead nowhere.
        self._dead_ends = socket.socketpair()
        for connection in open_connections():
            os.dup2(self._dead_ends[0].fileno(), connection.fileno())
        when_imported("psycopg", functools.partial(Psycopg3, self.links))
        when_imported("psycopg_pool", bypass_pools)
        when_imported("psycopg2", functools.partial(Psycopg2, self.links))
        when_imported("psycopg2.pool", separate_pools)
        when_imported("sqlalchemy", _separate_engines)
        for name in ("redis", "valkey"):
            when_imported(name, self._redis.install)
        self._follow_crashes()

    def _stop(self, obstacle: Exception) -> Exception:
        self.obstacle = self.obstacle or obstacle
        if self._points.watcher is not None:
            self._points.watcher.on_escape(str(obstacle))
        return obstacle

    def _follow_crashes(self) -> None:
        def crash(host: Host) -> None:
            process = host.incarnation
            real(host)
            self.links.on_crash(process)
            self._redis.on_end(process)

        real = Host.crash
        self._points.replace(Host, "crash", crash)

    def begin_runs(self) -> Outcome:
        """Make the present content the start of each run, and return it."""
        for keeper in self._keepers:
            self._first.update(keeper.begin_runs())
        self._redis.published.clear()
        return self._first

    def begin_run(self, *, is_race: bool, is_shifted: bool) -> None:
        """Put back what the last run has changed. Call this after the run has installed its own hooks."""
        for keeper in self._keepers:
            keeper.undo_run()
        self.links.is_shifted = is_shifted
        self._redis.splits_pipelines = is_race
        if self._has_redis:
            self._points.wrap(Incarnation, "stall", self._sleep)

    def _sleep(self, call: Callable[[], None], _process: object, span_ns: int) -> None:
        call()
        if own_place():
            self._redis.age(span_ns / SECOND)

    @contextlib.contextmanager
    def working(self, delay_s: float = 0) -> Iterator[None]:
        """Surround a request or task. Its locks end with it."""
        self._redis.age(delay_s)
        try:
            yield
        finally:
            self.links.release_all()
            self._redis.on_end(running_incarnation())

    def outcome(self) -> Outcome:
        """Return all rows and keys."""
        found = self._first.copy()
        for keeper in self._keepers:
            added, removed = keeper.changes()
            found.update(added)
            found.subtract(removed)
        found.update(Record.of("published", message) for message in self._redis.published)
        return +found


def _separate_engines(sqlalchemy: Any) -> None:
    def is_shared(engine: Any) -> bool:
        return "dialect" not in vars(engine) or engine.name == "postgresql" or engine.driver.startswith("quorate")

    def declare(_module: object = None) -> None:
        per_process(sqlalchemy.engine.Engine, is_shared, pool=lambda pool: pool.recreate())

    declare()
    when_imported("quorate.sql.alchemy.engines", declare)  # it declares the same for its own engines only
