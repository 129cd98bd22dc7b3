"""A database with outdated collations is closed, and only a look at that database opens it again."""

import threading

from quorate.base.env import Address
from quorate.postgresql.health.needs import Needs
from quorate.postgresql.session import Login, Session, SqlFailed
from quorate.postgresql.supervisor import inventory

OUTDATED = [["other version", "german", "ALTER COLLATION german REFRESH VERSION"]]


def test_a_closed_database_stays_closed_while_it_cannot_be_examined(monkeypatch):
    """A lock on its catalog must not let clients use indexes that have another order."""
    uses = {"shop": [], "words": OUTDATED}

    def rows(session, statement):
        if statement == inventory._USES:
            if uses[session.login.database] is None:
                raise SqlFailed("canceling statement due to lock timeout", "55P03")
            return uses[session.login.database]
        databases = [["1", "shop", "t"], ["2", "words", "t"]]
        return {inventory._MACHINE: [["t", "", "", "15.1"]], inventory._DATABASES: databases}.get(statement, [])

    monkeypatch.setattr(Session, "rows", rows)
    monkeypatch.setattr(inventory, "find_versions", lambda _configured: {})
    passes, needs = inventory.Inventory(Login(Address("127.0.0.1", 1), "", ""), ""), Needs(0)

    def closed_after(**changes):
        uses.update(changes)
        needs.finish(0, passes.take(needs))
        return list(needs.findings.closed)

    assert closed_after() == ["words"]
    assert closed_after(words=None, shop=None) == ["words"]
    assert closed_after(words=[]) == []


def test_a_new_primary_examines_its_databases_on_all_cores(monkeypatch):
    meeting = threading.Barrier(4, timeout=60)

    def rows(_session, statement):
        if statement == inventory._USES:
            meeting.wait()
            return OUTDATED
        return {
            inventory._MACHINE: [["f", "", "", "15.1"]],
            inventory._DATABASES: [[str(oid), f"tenant_{oid}", "t"] for oid in range(8)],
            inventory._SPARE_CONNECTIONS: [["20"]],
        }.get(statement, [])

    monkeypatch.setattr(Session, "rows", rows)
    monkeypatch.setattr(inventory.os, "cpu_count", lambda: 4)
    monkeypatch.setattr(inventory, "find_versions", lambda _configured: {})
    passes, needs = inventory.Inventory(Login(Address("127.0.0.1", 1), "", ""), ""), Needs(0)
    needs.request()

    assert list(passes.take(needs).closed) == [f"tenant_{oid}" for oid in range(8)]
