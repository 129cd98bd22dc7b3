"""A restored dump with the URL of production takes no work, and the successor of a server needs no command."""

import contextlib
import re
import subprocess

import psycopg
import pytest

import quorate.sync
from quorate.lab.demo.postgres import shop_postgres
from quorate.services.tickets import originals
from tests.contract.test_django import wait_until
from tests.contract.tickets.test_django_tickets import MIGRATE, NOTES, Site

pytestmark = [pytest.mark.real, pytest.mark.slow]

SWEEP = """
import time
from quorate.services import tickets
while True:
    tickets.source_named("default").sweep()
    time.sleep(1)
    print("sweeping")
"""
WITHOUT_TICKET = """
from shop import *
from quorate.django.tickets import publications
publications.outbox_for = lambda *_, **__: None
plain.enqueue("task")
"""


@pytest.fixture
def record():
    with quorate.sync.open(":memory:") as db:
        inner = originals.OriginalRecord(db._inner, "shop")
        inner.judge = lambda *texts: [db._loop.run(inner.is_copy(originals.Server(*text.split()))) for text in texts]
        inner.stop_original = lambda: db.delete(inner._in_use)
        inner.run = db._loop.run
        yield inner


def test_a_server_succeeds_an_unused_original_which_can_still_return(record):
    assert record.judge(b"1", b"2", b"1") == [False, True, False]
    record.stop_original()
    assert record.judge(b"2", b"3", b"1", b"2") == [False, True, False, True]


def test_a_copy_that_has_run_beside_its_original_does_not_take_the_place_of_an_upgrade(record, monkeypatch):
    monkeypatch.setattr(originals, "BESIDE_S", 0)
    assert record.judge(b"1", b"2", b"2") == [False, True, True]
    record.stop_original()
    assert record.judge(b"2", b"3") == [True, False]
    record.run(record.adopt(originals.Server(b"2")))
    assert record.judge(b"2", b"1", b"3") == [False, True, True]


def test_the_side_of_a_move_that_takes_the_writes_is_the_original_at_once(record):
    assert record.judge(b"1 move", b"2 move", b"1 move", b"2 move") == [False] * 4
    assert record.judge(b"3", b"4 other") == [True, True]


@contextlib.contextmanager
def site_on_new_server(cluster, directory):
    directory.mkdir()
    with shop_postgres(directory / "data", directory / "log") as server:
        server.start("--fsync=off")
        wait_until(server.is_ready)
        url = f"postgresql://shop@/shop?host={server.host}"
        with psycopg.connect(url, autocommit=True) as sql:
            yield Site(cluster, url, sql, directory)


@pytest.mark.long
def test_a_worker_on_a_dump_waits_until_the_original_is_gone(make_cluster, tmp_path):
    cluster = make_cluster(1)
    cluster.start()
    with site_on_new_server(cluster, tmp_path / "a") as site, site_on_new_server(cluster, tmp_path / "b") as copy:
        site.sql.execute(NOTES)
        site.shell(f"{MIGRATE}call_command('quorate_tickets', adopt=True)")
        dump = subprocess.check_output(["pg_dump", "--no-owner", site.environment["ROWS"]])
        subprocess.run(["psql", "-q", copy.environment["ROWS"]], input=dump, check=True, timeout=60)
        with site.start("django", "shell", "-c", SWEEP) as original:
            wait_until(lambda: "sweeping" in original.text())
            site.shell(WITHOUT_TICKET)
            with copy.start("django", "quorate_worker") as worker:
                wait_until(lambda: re.search("work waits.*is a copy of a database", worker.text()))
                assert copy.notes() == []
                original.kill()
                assert wait_until(copy.notes) == ["task"]
