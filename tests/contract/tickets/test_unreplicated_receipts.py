"""A backend that is ended while its commit waits for a standby leaves a receipt that a failover would lose."""

import contextlib

import psycopg
import pytest
import sqlalchemy as sa

import quorate.sync
from quorate.lab.demo.postgres import shop_postgres
from quorate.services import tickets
from quorate.sqlalchemy import connection_of, exactly_once, use_tickets
from tests.contract.test_django import wait_until
from tests.contract.tickets.test_alchemy_tickets import TABLES, note

pytestmark = [pytest.mark.real, pytest.mark.slow]

WAITING = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE %s"


@pytest.mark.parametrize("has_ticket", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.promise("No weaker commit")
def test_a_job_is_not_acknowledged_until_the_standby_has_its_receipt(tmp_path, monkeypatch, has_ticket):
    monkeypatch.setattr(tickets.registry, "sources", [])
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(shop_postgres(tmp_path / "data", tmp_path / "log"))
        server.start("--fsync=off")
        wait_until(server.is_ready)
        admin = stack.enter_context(psycopg.connect(f"host={server.host} dbname=shop user=postgres", autocommit=True))
        engine = sa.create_engine(f"postgresql+psycopg://shop@/shop?host={server.host}")
        stack.callback(engine.dispose)
        TABLES.create_all(engine)
        db = stack.enter_context(quorate.sync.open(":memory:"))
        use_tickets(engine, db)
        queue = db.queue("q", attempts=1, keep_results=60)
        tickets.summarize(*tickets.registry.sources, print, adopts=True)

        def require_standby(name):
            admin.execute(f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
            admin.execute("SELECT pg_reload_conf()")
            wait_until(lambda: admin.execute("SHOW synchronous_standby_names").fetchone() == (name,))

        def waiting(pattern):
            return admin.execute(WAITING, [pattern]).fetchall()

        if has_ticket:
            with engine.begin() as sql:
                queue.put_in(connection_of(sql), None, key="only")
        else:
            queue.put(None, key="only")
        job_id = queue.id_of("only")
        require_standby("absent")
        stack.callback(require_standby, "")
        admin.execute("CHECKPOINT")  # the checkpointer tells the backends of the setting
        calls = []

        @queue.worker()
        @exactly_once(engine)
        def handle(job):
            calls.append(job.attempt)
            with engine.begin() as sql:
                sql.execute(note("once"))
            return "result"

        [(first,)] = wait_until(lambda: waiting("COMMIT"))
        admin.execute("SELECT pg_terminate_backend(%s, 30000)", [first])
        assert admin.execute("SELECT count(*) FROM quorate_receipts").fetchone() == (1,)
        wait_until(lambda: waiting("COMMIT") or queue.job(job_id).state == "done")
        assert queue.job(job_id).state == "running"

        require_standby("")
        assert (queue.result(job_id, timeout=60), calls) == ("result", [1])
        assert admin.execute("SELECT text FROM notes").fetchall() == [("once",)]
