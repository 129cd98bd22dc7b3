"""Clients of the other features, which run beside the shop, and a plain PostgreSQL that gets the same work."""

import contextlib
import itertools
import re
import threading
import time
from functools import partial

import psycopg

from quorate.postgresql.server import Server
from tests.contract.availability.events import READ_PORT
from tests.contract.drill.postgresql_rig import PATIENCE_S
from tests.contract.journey.deployment import DECLINED, PLACED, Call, repeating
from tests.contract.supervisor.consumers import Receiver
from tests.contract.supervisor.network import host_of
from tests.contract.supervisor.rig import WAIT_S, wait_until

SETTINGS = {"wal_level": "logical"}
CONSUMER = "CREATE ROLE consumer LOGIN REPLICATION PASSWORD 'secret'; GRANT CONNECT ON DATABASE shop TO consumer"
EXPORT = "COPY (SELECT n, md5(n::text) FROM generate_series(1, 30000) n) TO STDOUT"


class Clients:
    """Each call has a new connection."""

    def __init__(self):
        self.calls = []

    def habit(self, kind, url, action, period_s):
        def call():
            began, has_failed = time.monotonic(), True
            try:
                with psycopg.connect(url, autocommit=True) as sql:
                    action(sql)
                has_failed = False
            except psycopg.Error as error:
                print(f"{time.strftime('%X')} {kind}: {str(error).splitlines()[0]}")
            self.calls.append(Call(kind, began, time.monotonic(), has_failed))

        return call, period_s

    def since(self, moment):
        return [call for call in self.calls.copy() if call.ended > moment]

    def heavy_habits(self, url):
        return [self.habit("cancel", url, _cancel, 1.5), self.habit("export", url, _export, 6)]


def _cancel(sql):
    def cancel():
        with contextlib.suppress(psycopg.Error):
            sql.cancel_safe()

    timer = threading.Timer(0.4, cancel)
    timer.start()
    try:
        with contextlib.suppress(psycopg.errors.QueryCanceled):
            sql.execute("SELECT pg_sleep(5)")
    finally:
        timer.join()


def _export(sql):
    """Its client is slow, so it takes over a second."""
    with sql.cursor().copy(EXPORT) as rows:
        for number, _row in enumerate(rows):
            if number % 1_000 == 0:
                time.sleep(0.04)


class Features:
    """Reports, cancels, an export and a slot. An event may fail their calls, but they must be right, and recover."""

    def __init__(self, site, stack):
        self._rig, self._shop = site.rig, site.shop
        self.clients, self._stale_counts = Clients(), []
        with self._rig.serving()[0].superuser() as sql:
            sql.execute(CONSUMER)
        url = self._shop.timed_url
        self._known = self._shop.orders()
        consumer = re.sub("//shop:[^@]*@", "//consumer:secret@", url)
        self._receiver = stack.enter_context(contextlib.closing(Receiver(self._rig, consumer, "orders")))
        self._known |= self._shop.orders()
        report = self.clients.habit("report", url.replace(":5432", f":{READ_PORT}"), self._report, 1.5)
        stack.enter_context(repeating([report, *self.clients.heavy_habits(url)]))

    def _report(self, sql):
        placed_count = len(self._shop.answered(PLACED))
        [(count,)] = sql.execute("SELECT count(*) FROM shop_order, pg_sleep(0.3)")
        if count < placed_count:
            self._stale_counts.append(placed_count - count)

    def wait_until_safe(self):
        """Otherwise a failover may lose the slot, and maintenance is refused."""

        def is_safe():
            return any(slot.would_survive for slot in self._rig.serving()[1].slots)

        wait_until(is_safe, "copies of the slot", PATIENCE_S, interval_s=0.5)

    def check(self):
        """Call it when the cluster is whole."""
        began, placed = time.monotonic(), self._shop.answered(PLACED)
        for kind in ("report", "cancel", "export"):
            wait_until(partial(self._has_succeeded, kind, began), f"a successful {kind}", interval_s=0.2)
        assert not self._stale_counts, "a report has missed acknowledged orders"
        assert all(slot.exists for slot in self._rig.serving()[1].slots), "the slot is lost"
        wait_until(lambda: placed <= self._known | self._streamed(), "all orders in the stream", interval_s=0.5)
        streamed = self._streamed()
        assert streamed <= self._shop.orders() - self._shop.answered(DECLINED), "the stream has a phantom"

    def _has_succeeded(self, kind, since):
        return any(call.kind == kind and not call.has_failed for call in self.clients.since(since))

    def _streamed(self):
        return set(re.findall(r"shop_order: INSERT: .*reference\[text\]:'(\d+)'", self._receiver.changes()))


def start_control(rig, stack):
    """Return the clients of a plain PostgreSQL that shares only the processors and the disk with the cluster."""
    folder = rig.directory / "control"
    folder.mkdir()
    rig.programs.give(folder)
    rig.programs.create_throwaway(folder / "data", f"listen_addresses = '{host_of(100)}'\nshared_buffers = 16MB\n")
    (folder / "data/pg_hba.conf").write_text("host all all samenet trust\n")
    server = Server(rig.programs, folder / "data", folder / "log")
    server.start("-k", folder)
    stack.callback(server.stop, is_immediate=True)
    server.wait_until_ready(WAIT_S)
    url, clients, numbers = f"postgresql://postgres@{host_of(100)}", Clients(), itertools.count()
    with psycopg.connect(url) as sql:
        sql.execute("CREATE TABLE orders (n int)")
    order = clients.habit("order", url, lambda sql: sql.execute("INSERT INTO orders VALUES (%s)", [next(numbers)]), 0.5)
    stack.enter_context(repeating([order, *clients.heavy_habits(url)]))
    return clients
