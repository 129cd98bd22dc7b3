"""What a default task with a ticket costs."""

import json
import re

import psycopg
import pytest

from tests.contract.postgresql.server import installation
from tests.contract.test_django import wait_until
from tests.timing import expect_in_time

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

TASK_COUNT = 400


def test_a_default_task_needs_no_receipt_and_shares_its_entries_and_statements(shop):
    """Starts share an entry only if they come within milliseconds, so the counts need a machine that does not stall."""
    shop.environment["SETTINGS"] = json.dumps({"CELERY_TASK_IGNORE_RESULT": True})
    log = installation()._directory / "log"
    with (
        psycopg.connect(shop.rows_url, autocommit=True) as sql,
        shop.queue() as queue,
        shop.keys() as keys,
    ):
        sql.execute(f"ALTER DATABASE {sql.info.dbname} SET log_statement = 'all'")
        sql.execute(f"ALTER DATABASE {sql.info.dbname} SET log_min_messages = 'warning'")
        with shop.worker("--without-gossip", "--without-heartbeat", "-Q", "celery") as worker:
            shop.call("record.delay('first')")
            shop.wait_for("first")
            log_start = len(log.read_text())
            first_index = shop.cluster.nodes[1].status()["commit_index"]
            shop.call(f"with transaction.atomic(): [record.delay('counted') for _ in range({TASK_COUNT})]")
            wait_until(lambda: queue.counts().done == TASK_COUNT + 1)
            entry_count = shop.cluster.nodes[1].status()["commit_index"] - first_index
            wait_until(lambda: not sql.execute("SELECT FROM quorate_tickets").fetchall())
            statement_count = sum(map(log.read_text()[log_start:].count, ("UNION ALL SELECT key", "DELETE FROM")))
            worker.terminate()
            assert worker.wait(60) == 0

        assert shop.calls().count("counted") == TASK_COUNT
        assert sql.execute("SELECT count(*) FROM quorate_receipts").fetchone() == (0,)
        marks = list(keys.scan_iter(f"quorate:queue:{{{shop.name}:celery:celery}}:ticket:*", 1_000))
        assert (len(marks), set(keys.mget(marks))) == (TASK_COUNT + 1, {b"released"})
        assert all(0 < keys.ttl(mark) <= 3_600 for mark in marks)
    print(entry_count / TASK_COUNT, statement_count / TASK_COUNT)
    expect_in_time(entry_count <= 0.7 * TASK_COUNT, "0.7 entries for a task")
    expect_in_time(0 < statement_count <= 0.45 * TASK_COUNT, "0.45 statements for a task")


def test_a_stream_of_commits_shares_its_entries_and_statements(shop):
    """Each task has its own transaction with a row. Batches follow the rate, so this needs a machine that is free."""
    shop.environment["SETTINGS"] = json.dumps({"CELERY_TASK_IGNORE_RESULT": True})
    log = installation()._directory / "log"
    orders = "for _ in range({}):\n    with transaction.atomic(): write('order'); record.delay('counted')"
    with psycopg.connect(shop.rows_url, autocommit=True) as sql, shop.queue() as queue:
        sql.execute(f"ALTER DATABASE {sql.info.dbname} SET log_statement = 'all'")
        sql.execute(f"ALTER DATABASE {sql.info.dbname} SET log_min_messages = 'warning'")
        with shop.worker():
            shop.call(orders.format(1))
            wait_until(lambda: queue.counts().done == 1)
            log_start = len(log.read_text())
            first_index = shop.cluster.nodes[1].status()["commit_index"]
            shop.call(orders.format(TASK_COUNT))
            wait_until(lambda: queue.counts().done == TASK_COUNT + 1)
            entry_count = shop.cluster.nodes[1].status()["commit_index"] - first_index
            wait_until(lambda: not sql.execute("SELECT FROM quorate_tickets").fetchall())
            messages = re.split(r"statement: |execute \S+: ", log.read_text()[log_start:])[1:]
    statement_count = sum(1 + message.count("; ") for message in messages)

    print(entry_count / TASK_COUNT, statement_count / TASK_COUNT)
    assert statement_count > 4 * TASK_COUNT
    expect_in_time(entry_count <= 0.7 * TASK_COUNT, "0.7 entries for a task")
    expect_in_time(statement_count <= 4.5 * TASK_COUNT, "4.5 statements for a task")


def test_a_task_with_a_row_writes_little_wal_and_its_transaction_has_four_statements(shop):
    """With the worker's share above, that is at most 4.5 statements. The sweeps add a few in each second."""
    shop.environment["SETTINGS"] = json.dumps({"CELERY_TASK_IGNORE_RESULT": True})
    log = installation()._directory / "log"
    wal_query = "SELECT pg_current_wal_insert_lsn() - '0/0'"
    order = "    with transaction.atomic(): write('order'); record.delay('counted')"
    with psycopg.connect(shop.rows_url, autocommit=True) as sql, shop.queue() as queue, shop.worker():
        [(wal_before,)] = sql.execute(wal_query)
        shop.call(f"for _ in range({TASK_COUNT}):\n{order}")
        wait_until(lambda: queue.counts().done == TASK_COUNT)
        wait_until(lambda: not sql.execute("SELECT FROM quorate_tickets").fetchall())
        [(wal_after,)] = sql.execute(wal_query)
        log_start = len(log.read_text())
        logged = "connection.connection.execute('SET log_statement = \"all\"; SET log_min_messages = warning')"
        shop.call(f"for number in range(3):\n{order}\n    if number: {logged}")
    messages = log.read_text()[log_start:].split("statement: ")[1:-1]

    assert (wal_after - wal_before) / TASK_COUNT <= 2_500
    assert sum(1 + message.count("; ") for message in messages) == 4
