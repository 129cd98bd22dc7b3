"""The size of a statement changes neither what it locks nor when a serializable transaction fails."""

import pytest

from quorate.sql import LockTimeout, SerializationFailure
from quorate.sql.concurrent import key_uses, transaction, writes
from quorate.sqlbase.core import messages
from tests.unit.sql.test_large_writes import FILL
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
MOST = "SELECT id FROM t WHERE id < 600 ORDER BY id FOR UPDATE"


@pytest.fixture(autouse=True)
def _smaller_limits(monkeypatch):
    monkeypatch.setattr(key_uses, "PART_KEY_COUNT", 50)
    monkeypatch.setattr(transaction, "PACK_KEY_COUNT", 100)
    monkeypatch.setattr(messages, "HELD_COUNT_MAX", 300)
    monkeypatch.setattr(writes, "_IN_MEMORY_COUNT_MAX", 0)


@pytest.mark.parametrize("level", ["read committed", "repeatable read"])
def test_nowait_and_skip_locked_lock_only_their_rows(site, level):
    site.plain.execute(FILL)
    other = site.begin()
    other.execute("UPDATE t SET n = 1 WHERE id = 300")
    other.execute("INSERT INTO child (t) VALUES (500)")
    one = site.begin(level)
    with pytest.raises(LockTimeout, match="NOWAIT"):
        one.execute(f"{MOST} NOWAIT")
    assert len(site.column(f"{MOST} SKIP LOCKED")) == 597
    assert len(one.execute(f"{MOST} SKIP LOCKED").fetchall()) == 597
    other.rollback()
    free = "SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED"
    assert site.column(free) == [300, 500, 600, 601, 602, 603]
    assert len(one.execute(f"{MOST} NOWAIT").fetchall()) == 599
    assert site.column(free) == [600, 601, 602, 603]


def upserting(site):
    """Return a serializable transaction whose batch has read the rate 1, and another connection."""
    other = site.open(dialect="postgresql", isolation_level=None)
    other.execute("CREATE TABLE rates (id int PRIMARY KEY, n int); INSERT INTO rates VALUES (1, 1), (2, 2)")
    other.execute("CREATE TABLE sums (id serial PRIMARY KEY, code int UNIQUE, n int)")
    one = site.open(dialect="postgresql", isolation_level=None)
    one.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; INSERT INTO sums (code, n) VALUES (0, 0)")
    text = "INSERT INTO sums (code, n) SELECT ?, n FROM rates WHERE id = 1 ON CONFLICT (code) DO UPDATE SET n = 5"
    one.executemany(text, [[code] for code in range(4)])
    return one, other


def test_a_stored_batch_commits_beside_changes_of_other_rows(site):
    one, other = upserting(site)
    other.execute("UPDATE rates SET n = 3 WHERE id = 2; INSERT INTO sums (code, n) VALUES (9, 9)")
    one.execute("COMMIT")
    assert site.column("SELECT n FROM sums ORDER BY code") == [5, 1, 1, 1, 9]


def test_a_stored_batch_fails_if_it_would_now_write_other_values(site):
    one, other = upserting(site)
    other.execute("UPDATE rates SET n = 3 WHERE id = 1")
    with pytest.raises(SerializationFailure):
        one.execute("COMMIT")
