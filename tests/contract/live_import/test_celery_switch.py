"""A switch beside Celery's own worker, with tasks that never start twice."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from quorate.postgresql.move_locks import ANNOUNCEMENT_KEY, RUNNING_TASKS_KEY
from tests.contract.celery.conftest import Shop
from tests.contract.live_import.sites import PASSWORD
from tests.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def node_count():
    return 1


@pytest.fixture
def node(site, make_cluster):
    """The broker. The site comes first, because each version has a network of its own."""
    cluster = make_cluster(1)
    cluster.start()
    return cluster


def shop_on(site, node, logs):
    site.create("CREATE TABLE notes (id serial PRIMARY KEY, text text)")
    shop = Shop("shop", node, f"postgresql://customer@/{site.name}?host={site.source.host}", logs)
    shop.environment["PGPASSWORD"] = PASSWORD
    shop.run("migrate", "quorate")
    return shop


def is_delayed(site):
    query = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND (classid::bigint << 32 | objid::bigint) = %s"
    with site.old() as sql:
        return sql.execute(query, [RUNNING_TASKS_KEY]).rowcount


def test_a_switch_makes_no_dead_letters(site, node, tmp_path):
    """Two tasks are running, two are prefetched, and one is sent later. None has a ticket."""
    shop = shop_on(site, node, tmp_path)
    site.import_live()
    shop.call("for text in 'abcd': write_early.delay(text)")
    with shop.queue() as queue, ThreadPoolExecutor(1) as pool:
        with shop.worker() as worker:
            wait_until(lambda: len(shop.calls()) == 2 and queue.counts().running == 4, "the first tasks")
            running = sorted(shop.calls())
            assert "after 30 s, tasks of Celery" in site.move("switch", status=1)
            assert site.open_sides("UPDATE notes SET text = text WHERE false")[0] == ["source"]

            switch = pool.submit(site.move, "switch")
            wait_until(lambda: is_delayed(site), "the worker's lock")
            (tmp_path / "calls").write_text("go\n")
            switch.result()
            shop.call("write_early.delay('e')")
            wait_until(lambda: "a move has sent its writes" in worker.text(), "the worker to hold its tasks")
            assert site.rows("SELECT text FROM notes ORDER BY 1") == ([(text,) for text in running],) * 2
            assert shop.calls() == ["go"]

            site.move("back")
            wait_until(lambda: queue.counts().done == 5, "the other tasks")
        assert list(queue.failed()) == []
    assert sorted([*running, *shop.calls()]) == [*"abcde", "go"]
    site.move("abandon")


def test_a_switch_is_refused_if_the_hold_on_the_tasks_has_ended_before_its_pause(site, node, tmp_path):
    """An open writer delays the pause, and the server ends the idle session of the hold meanwhile."""
    site.name += "_lapsed"
    shop_on(site, node, tmp_path)
    site.import_live()
    end = (
        "SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE locktype = 'advisory' "
        "AND (classid::bigint << 32 | objid::bigint) = %s AND state = 'idle' AND state_change < now() - interval '2 s'"
    )
    with ThreadPoolExecutor(1) as pool, site.old() as writer, site.source.superuser(site.name) as sql:
        with writer.transaction():
            writer.execute("INSERT INTO notes (text) VALUES ('open')")
            switch = pool.submit(site.move, "switch", status=1)
            wait_until(lambda: sql.execute(end, [ANNOUNCEMENT_KEY]).rowcount, "the idle hold")

        assert "no longer hold their tasks" in switch.result()
    site.move("abandon")
