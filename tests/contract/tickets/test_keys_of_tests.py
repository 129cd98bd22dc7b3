"""The tests of a project neither read nor change what its keyspaces hold, and leave nothing there."""

import psycopg
import pytest

import quorate.sync
from tests.contract.postgresql.server import new_database
from tests.contract.tickets.test_django_tickets import Site

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

KEYSPACES = """
[keyspaces]
carts = { database = 3, replication = { by = "leaderless", replicas = 1, read = 1, write = 1 } }
ledger = { prefix = "ledger:" }
shop = { placement = { by = "range" }, indexes = { city = { field = "city", kind = "global" } } }
"""
REAL = b'{"city":"Bath"}'


def test_keyspaces_and_settings_of_tests_are_their_own(make_cluster, tmp_path):
    cluster = make_cluster(1, extra=KEYSPACES)
    cluster.start()
    with new_database() as url, psycopg.connect(url) as sql, quorate.sync.connect(cluster.url) as db:
        for keyspace in (db.keyspace("carts"), db.keyspace("ledger"), db.ranges("shop")):
            keyspace.put("stock", REAL)
        db.put("quorate:config:{limits}", {"size": 9})

        assert "Ran 3 tests" in Site(cluster, url, sql, tmp_path).run("test", "keyspace_tests")

        assert list(db.ranges("shop").scan()) == [(b"stock", REAL)]
        assert db.keyspace("carts").get("stock") == REAL
        assert db.execute("QUORATE.ASK", "KEYSPACE", "carts", "KEYS", "*") == [b"stock"]
        assert {item.key: item.value for item in db.scan() if b"stock" in item.key or b"::" in item.key} == {
            b"ledger:stock": REAL
        }
        assert db.get("quorate:config:{limits}", dict) == {"size": 9}
