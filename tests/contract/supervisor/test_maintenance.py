"""Planned work and ordinary load fail no short request of an application that checks its connections."""

import contextlib
import random
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
import sqlalchemy

from quorate.lab.processes import program
from tests.contract.supervisor.rig import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


@contextlib.contextmanager
def visitors(rig):
    """Each port is the first one of a pool. A request has a transaction, and a statement after it."""
    with rig.connect() as sql:
        sql.execute("DROP TABLE IF EXISTS visits; CREATE TABLE visits ()")
    machines, is_over, successes, errors = [*rig.machines.values()], threading.Event(), [], []

    def visit(url):
        engine = sqlalchemy.create_engine(
            "postgresql+psycopg://", creator=lambda: psycopg.connect(url), pool_pre_ping=True
        )
        while not is_over.wait(random.uniform(0, 0.1)):
            try:
                with engine.connect() as connection:
                    connection.exec_driver_sql("INSERT INTO visits DEFAULT VALUES")
                    time.sleep(0.05)
                    connection.commit()
                    time.sleep(0.05)
                    successes.append(connection.exec_driver_sql("SELECT 42").scalar())
            except sqlalchemy.exc.SQLAlchemyError as error:
                errors.append(error)
        engine.dispose()

    urls = [rig.url("app", *machines[first:], *machines[:first]) for first in range(len(machines))]
    threads = [threading.Thread(target=visit, args=[url]) for url in urls * 2]
    for thread in threads:
        thread.start()
    try:
        wait_until(lambda: len(successes) > 20 or errors)
        yield
        count = len(successes)
        wait_until(lambda: len(successes) > count + 20 or errors)
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
    assert errors == []
    with rig.connect() as sql:
        assert sql.execute("SELECT count(*) FROM visits").fetchone() == (len(successes),)


@pytest.mark.parametrize(
    "command",
    ["postgresql switchover", "postgresql settings wal_buffers=2MB", "rollout restart"],
    ids=["switchover", "settings", "rollout"],
)
def test_a_command_fails_no_request(rig, primary, command):
    with visitors(rig):
        printed = rig.cli(f"quorate {command}", timeout_s=400)

    assert "had to end" not in printed
    assert rig.serving()[0] is not primary


@pytest.mark.parametrize("is_primary", [False, True])
def test_a_node_that_stops_fails_no_request(rig, primary, is_primary):
    with visitors(rig):
        (primary if is_primary else rig.others(primary)[0]).stop()


def test_a_switchover_names_the_sessions_that_it_ends_or_is_abandoned_for_them(rig, primary):
    epoch = primary.info().epoch
    with rig.connect(application_name="report") as busy, rig.connect() as silent:
        busy.execute("BEGIN")
        named = f"a session (process {busy.info.backend_pid}, user 'app', database 'app', application 'report', machine 10.77.0.100), because it was in a transaction"

        printed = rig.cli("quorate postgresql switchover --abandon-if-busy --wait 0", status=1)

        assert f"was prevented by {named}" in " ".join(printed.split())
        assert [session.execute("SELECT 42").fetchone() for session in (busy, silent)] == [(42,)] * 2
        assert rig.serving()[1].epoch == epoch

        printed = rig.cli("quorate postgresql switchover --wait 1")

        assert f"(process {busy.info.backend_pid}, user 'app', database 'app'): 'SELECT 42'" in printed
        assert f"had to end {named}" in printed
        assert "silent outside a transaction: 1" in printed
        busy.close()
    rig.heal()
    assert "is now the primary" in rig.cli("quorate postgresql switchover --abandon-if-busy")


@pytest.mark.parametrize("command", ["postgresql settings wal_buffers=3MB", "rollout restart --node {node}"])
def test_a_command_can_be_abandoned_for_a_migration_and_otherwise_waits_for_it(rig, primary, command):
    command = f"quorate {command.format(node=primary.node)}"
    with contextlib.closing(rig.connect()) as migration, ThreadPoolExecutor(1) as thread:
        migration.execute("BEGIN; CREATE TABLE migrated_by_hand (); DROP TABLE migrated_by_hand")

        assert "is abandoned" in rig.cli(f"{command} --abandon-if-busy --wait 0", status=1, timeout_s=400)
        printed = thread.submit(rig.cli, command, timeout_s=400)
        time.sleep(20)
        migration.execute("COMMIT")

        assert "waiting up to 60 s for a transaction" in printed.result()
    assert rig.serving()[0] is not primary


def test_a_pause_keeps_serving_starts_no_server_and_ends_by_itself(rig, primary):
    standby, epoch = rig.others(primary)[0], primary.info().epoch
    rig.cli("quorate postgresql pause")
    assert "is paused until" in rig.cli("quorate status --check", status=1)
    assert "is paused" in rig.cli("quorate postgresql switchover", status=1)

    standby.server()[0].send_signal(signal.SIGQUIT)
    wait_until(lambda: standby.info().activity == "waiting")
    with rig.connect() as sql:
        sql.execute("SELECT pg_logical_emit_message(true, 'test', '')")
    primary.server()[0].send_signal(signal.SIGQUIT)
    time.sleep(8)

    servers = [machine.processes("bin/postgres -D") for machine in (primary, standby)]
    seen_epoch = primary.info().epoch
    rig.cli("quorate postgresql pause --for 1s")

    assert (seen_epoch, servers) == (epoch, [[], []])
    assert rig.serving(after=epoch)[1].epoch > epoch


def test_reads_and_logins_do_not_wait_behind_the_wal_of_a_slow_link(rig, primary):
    readers = [psycopg.connect(rig.url("app", machine), autocommit=True) for machine in rig.machines.values()]
    with rig.connect() as writer, primary.superuser() as admin, contextlib.ExitStack() as stack:
        for reader in readers:
            stack.enter_context(reader)
        writer.execute("CREATE TABLE bulk (line text)")
        primary.host.limit_rate(8)
        stack.callback(primary.host.run, program("tc", package="iproute2"), "qdisc", "del", "dev", "eth0", "root")
        statement = "INSERT INTO bulk SELECT repeat('x', 1000) FROM generate_series(1, 12000)"
        (load := threading.Thread(target=writer.execute, args=[statement])).start()
        stack.callback(load.join)
        waiting = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND pid = %s"
        wait_until(lambda: admin.execute(waiting, [writer.info.backend_pid]).rowcount)
        time.sleep(2)  # the lease of the last barrier ends

        assert [reader.execute("SELECT count(*) FROM bulk").fetchone() for reader in readers] == [(0,)] * 3
        rig.connect().close()
        assert load.is_alive()
        load.join()
        assert [reader.execute("SELECT count(*) FROM bulk").fetchone() for reader in readers] == [(12_000,)] * 3
