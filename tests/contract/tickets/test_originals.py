"""A restored dump with the URL of production takes no work, and the successor of a server needs no command."""

import contextlib
import re
import subprocess
import tempfile
from pathlib import Path

import psycopg
import pytest

import quorate.sync
from quorate.lab.demo.postgres import shop_postgres
from quorate.services.tickets import originals
from tests.contract.test_django import wait_until
from tests.contract.tickets.test_django_tickets import MIGRATE, NOTES, Site

pytestmark = [pytest.mark.real, pytest.mark.slow]

WITHOUT_TICKET = """
from shop import *
from quorate.django.tickets import publications
publications.outbox_for = lambda *_, **__: None
plain.enqueue("task")
"""


def server(system, *, major=15, files=None, at=None, move=None):
    """By default it shares nothing with a server that has another identifier."""
    state = move and originals.MoveState("a1", *move)
    return originals.Server(system, major, files or f"files of {system}", (at or f"host of {system}",), state)


ORIGINAL = server("1")
DUMP = server("2")
AT_ITS_ADDRESS = server("3", at="host of 1")
CONVERTED = server("4", major=18, files="files of 1")


@pytest.fixture
def record():
    with quorate.sync.open(":memory:") as db:
        inner = originals.OriginalRecord(db._inner, "shop")
        inner.copies = lambda *servers: [db._loop.run(inner.is_copy(one)) for one in servers]
        inner.stop_original = lambda: db.delete(inner._in_use)
        inner.run = db._loop.run
        yield inner


def test_a_dump_stays_a_copy_while_the_processes_of_the_original_are_stopped(record):
    """Two restores on new servers of one version can even have equal OIDs and transactions."""
    assert record.copies(ORIGINAL) == [False]
    record.stop_original()
    assert record.copies(DUMP, server("5", files="files of 1"), ORIGINAL) == [True, True, False]
    record.run(record.adopt(DUMP))
    record.stop_original()
    assert record.copies(ORIGINAL, DUMP) == [True, False]


@pytest.mark.parametrize("successor", [AT_ITS_ADDRESS, CONVERTED], ids=["address", "files"])
def test_an_upgraded_server_succeeds_an_unused_original_which_can_still_return(record, successor):
    assert record.copies(ORIGINAL, successor, ORIGINAL) == [False, True, False]
    record.stop_original()
    assert record.copies(successor, DUMP, ORIGINAL, successor) == [False, True, False, True]


def test_each_address_of_the_original_counts(record):
    for address in ("host of 1", "pooler"):
        assert record.copies(server("1", at=address)) == [False]
        record.stop_original()
    assert record.copies(AT_ITS_ADDRESS) == [False]


def test_a_rehearsal_that_has_run_beside_its_original_does_not_take_the_place_of_an_upgrade(record, monkeypatch):
    monkeypatch.setattr(originals, "BESIDE_S", 0)
    assert record.copies(ORIGINAL, CONVERTED, CONVERTED) == [False, True, True]
    record.stop_original()
    assert record.copies(CONVERTED, AT_ITS_ADDRESS) == [True, False]
    record.run(record.adopt(CONVERTED))
    assert record.copies(CONVERTED, ORIGINAL, AT_ITS_ADDRESS) == [False, True, True]


def test_the_side_of_a_move_that_takes_the_writes_is_the_original_at_once(record):
    turns = [server(system, move=("writes", turn)) for turn, system in enumerate("1212")]
    assert record.copies(ORIGINAL, *turns) == [False] * 5
    assert record.copies(server("3", move=("writes", 3)), server("1", move=("alone", 2))) == [True, False]


@pytest.mark.parametrize(
    ("host", "is_global"),
    [("shop.example.com", True), ("10.0.0.5,10.0.0.6", True)]
    + [(host, False) for host in ("db", "localhost", "127.0.0.1", "::1", "/run/pg.15", "")],
)
def test_a_local_address_is_another_one_on_each_machine(host, is_global, monkeypatch):
    monkeypatch.delenv("PGHOST", raising=False)
    here = originals.address_in({"host": host})
    assert originals.address_in({"host": host, "port": 6543}) != here
    monkeypatch.setattr(originals.socket, "gethostname", lambda: "another machine")
    assert (originals.address_in({"host": host}) == here) == is_global


@contextlib.contextmanager
def site_on_new_server(cluster, directory, address=None):
    """`address` becomes a link to the directory of its socket."""
    directory.mkdir()
    with shop_postgres(directory / "data", directory / "log") as server:
        server.start("--fsync=off")
        wait_until(server.is_ready)
        if address is not None:
            address.unlink(missing_ok=True)
            address.symlink_to(server.host)
        url = f"postgresql://shop@/shop?host={address or server.host}"
        with psycopg.connect(url, autocommit=True) as sql:
            yield Site(cluster, url, sql, directory)


def dump_of(site):
    site.sql.execute(NOTES)
    site.shell(f"{MIGRATE}call_command('quorate_tickets', adopt=True)")
    return subprocess.check_output(["pg_dump", "--no-owner", site.environment["ROWS"]])


def restore(site, dump):
    subprocess.run(["psql", "-q", site.environment["ROWS"]], input=dump, check=True, timeout=60)


def let_the_original_seem_unused(cluster):
    """Do what 15 s without a process do."""
    with quorate.sync.connect(cluster.url) as db:
        for item in db.scan("quorate:tickets:~systems"):
            if item.key.endswith(b"/used"):
                db.delete(item.key)


@pytest.mark.long
def test_a_worker_on_a_dump_waits_through_a_deployment_until_it_is_adopted(make_cluster, tmp_path, quorate_command):
    cluster = make_cluster(1)
    cluster.start()
    with site_on_new_server(cluster, tmp_path / "a") as site, site_on_new_server(cluster, tmp_path / "b") as copy:
        restore(copy, dump_of(site))
        site.shell(WITHOUT_TICKET)
        let_the_original_seem_unused(cluster)
        copy.shell("from shop import *; write.enqueue('its own')")
        with copy.start("django", "quorate_worker") as worker:
            wait_until(lambda: re.search("work waits.*is a copy of a database.*--adopt", worker.text()))
            wait_until(lambda: "is not adopted" in quorate_command("status", "--at", cluster.at).stdout)
            assert copy.notes() == []
            copy.run("quorate_tickets", "--adopt")
            wait_until(lambda: copy.notes() == ["its own", "task"])


@pytest.mark.long
def test_a_new_server_at_the_address_of_the_original_needs_no_command(make_cluster, tmp_path):
    cluster = make_cluster(1)
    cluster.start()
    with tempfile.TemporaryDirectory() as short:
        address = Path(short, "socket")
        with site_on_new_server(cluster, tmp_path / "a", address) as site:
            dump = dump_of(site)
            site.shell(WITHOUT_TICKET)
        with site_on_new_server(cluster, tmp_path / "b", address) as successor:
            restore(successor, dump)
            let_the_original_seem_unused(cluster)
            with successor.start("django", "quorate_worker"):
                assert wait_until(successor.notes) == ["task"]
