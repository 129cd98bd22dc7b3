"""The tickets of one queue keep their order among producers; see `services/tickets/queue_lines.py`."""

import concurrent.futures
import json

import psycopg
import pytest

from quorate.services.tickets import statements
from tests.contract.test_django import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

PRODUCER_COUNT = 4
TASK_COUNT = 150
# The producers take turns through a lock, so their offers overlap all the time.
PRODUCER = f"""
from own_tasks import note

publish = {{}}
sql = connection.cursor()
calls.record("ready")
calls.wait_for("ready", {PRODUCER_COUNT})
for _ in range({TASK_COUNT}):
    sql.execute("SELECT pg_advisory_lock(1), nextval('notes_id_seq')")
    with transaction.atomic():
        publish(sql.fetchone()[1])
    sql.execute("SELECT pg_advisory_unlock(1)")
"""
ASYNCHRONOUS_PRODUCER = """
import asyncio
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

sessions = async_sessionmaker(create_async_engine(os.environ["ROWS"].replace("postgresql:", "postgresql+{}:")))
transport = app.connection().transport
transport.broker.engines.clear()
use_sqlalchemy(app, sessions)

async def publish():
    for number in range(0, 20, 2):
        async with sessions.begin():
            record.delay(number)
        record.delay(number + 1)

asyncio.run(publish())
"""


def test_producers_whose_offers_overlap_keep_their_order_and_share_their_entries(shop):
    shop.environment["SETTINGS"] = json.dumps({"CELERY_TASK_IGNORE_RESULT": True})
    count = PRODUCER_COUNT * TASK_COUNT
    first_index = shop.cluster.nodes[1].status()["commit_index"]
    with concurrent.futures.ThreadPoolExecutor(PRODUCER_COUNT) as threads, shop.queue() as queue:
        list(threads.map(shop.call, [PRODUCER.format("record.delay")] * PRODUCER_COUNT))
        entry_count = shop.cluster.nodes[1].status()["commit_index"] - first_index
        with shop.worker("-c1"):
            wait_until(lambda: queue.counts().done == count)

    print(entry_count / count)
    assert shop.calls()[PRODUCER_COUNT:] == [str(number + 1) for number in range(count)]
    assert entry_count <= 2 * count


def test_the_tasks_of_django_keep_their_order_among_producers(shop):
    backend = {"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": {"LOCATION": shop.url, "CONCURRENCY": 1}}
    shop.environment["SETTINGS"] = json.dumps({"TASKS": {"default": backend}})
    count = PRODUCER_COUNT * TASK_COUNT
    with concurrent.futures.ThreadPoolExecutor(PRODUCER_COUNT) as threads:
        list(threads.map(shop.call, [PRODUCER.format("note.enqueue")] * PRODUCER_COUNT))
    with shop.start("django", "quorate_worker"):
        wait_until(lambda: len(shop.calls()) == PRODUCER_COUNT + count)

    assert shop.calls()[PRODUCER_COUNT:] == [str(number + 1) for number in range(count)]


def test_a_task_of_another_producer_follows_a_stream_whose_tickets_are_still_in_their_line(shop):
    shop.call("with transaction.atomic(): [record.delay(number) for number in range(20)]")
    shop.call("record.delay(20)")
    with shop.queue() as queue, shop.worker("-c1"):
        wait_until(lambda: queue.counts().done == 21)

    assert shop.calls() == [str(number) for number in range(21)]


@pytest.mark.parametrize("driver", ["asyncpg", "psycopg"])
def test_the_tasks_of_an_asynchronous_site_reach_a_synchronous_worker_in_their_order(make_shop, node, driver):
    shop = make_shop("alchemy", node)
    shop.call("Base.metadata.create_all(engine)")
    shop.call(ASYNCHRONOUS_PRODUCER.format(driver))
    with shop.queue() as queue:
        assert queue.counts().ready == 20
        with shop.worker("-c1"):
            wait_until(lambda: queue.counts().done == 20)

    assert shop.calls() == [str(number) for number in range(20)]


@pytest.mark.parametrize("is_analyzed", [False, True])
def test_an_offer_reads_only_one_page_of_a_bulk(shop, is_analyzed):
    with psycopg.connect(shop.rows_url, autocommit=True, cursor_factory=psycopg.ClientCursor) as sql:
        sql.execute("""INSERT INTO quorate_tickets (number, id, line, call, payload, state, error, made_at, due_at)
            SELECT number, number, '~line', '', '', 'new', '', now(), now() FROM generate_series(1, 30000) number""")
        if is_analyzed:
            sql.execute("ANALYZE quorate_tickets")
        explain = f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {statements.READ_UP_TO_OWN}"
        plan = sql.execute(explain, [["30000"], "~line", 0, [], ["30000"]]).fetchone()[0][0]["Plan"]

    assert plan["Actual Rows"] == statements.PAGE_COUNT
    assert plan["Shared Hit Blocks"] + plan["Shared Read Blocks"] < 5 * statements.PAGE_COUNT
