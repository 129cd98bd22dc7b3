"""What the commits of others cost a long transaction, and an inserter."""

import pytest

from quorate.kernel import marks
from quorate.kernel.errors import DiskFull
from quorate.sql import IntegrityError
from quorate.sql.concurrent import following, staging
from tests.unit.sql.test_branches import assert_no_page_is_missing_or_left
from tests.unit.sql.test_large_writes import NUMBERS, _smaller_limits, during_runs  # noqa: F401  (a fixture)
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
FILL = f"{NUMBERS(4, 3_000)} INSERT INTO t (id, n) SELECT i, 0 FROM s"
IMPORT = f"{NUMBERS(0, 510)} INSERT INTO t (n) SELECT -1 FROM s"
WIDE = "INSERT INTO t (n, name) VALUES (-510, hex(randomblob(600000)))"
IMPORTED = "SELECT sum(n) / -510 FROM t WHERE n < 0"


@pytest.mark.parametrize("other", [IMPORT, WIDE])
def test_large_commits_cause_no_replay_of_a_longer_log(site, other):
    site.plain.execute(FILL)
    (one := site.begin()).execute("UPDATE t SET n = 1")
    before = one._driver.space.replayed_count
    for count in (1, 2, 3):
        with marks.expect("sql: a large commit stored its log"):
            site.plain.execute(other)
        assert one.execute(IMPORTED).fetchone() == (count,)
    assert one._driver.space.replayed_count == before
    one.commit()
    assert site.column(f"{IMPORTED} UNION ALL SELECT count(*) FROM t WHERE n = 1") == [3, 3_003]
    assert site.column("PRAGMA integrity_check") == ["ok"]
    assert_no_page_is_missing_or_left(site.plain)


def test_a_large_statement_during_an_import_replays_only_its_own_rows(site):
    site.plain.execute(FILL)
    one, runs = during_runs(site, lambda _: site.plain.execute(IMPORT))
    one.execute("UPDATE t SET n = 1 WHERE id > 500")
    before = one._driver.space.replayed_count
    one.execute("UPDATE t SET n = during(id) WHERE id <= 500")
    assert one._driver.space.replayed_count - before == 500
    one.commit()
    assert site.column(f"{IMPORTED} UNION ALL SELECT count(*) FROM t WHERE n = 1") == [len(runs), 3_003]


@pytest.mark.parametrize(("own_count", "piece_count"), [(150, 0), (3_000, 1)])
def test_a_commit_goes_without_a_log_that_is_useless_or_does_not_fit(site, monkeypatch, own_count, piece_count):
    def pages(parts, tag):
        pieces.append(next(following.log_pages(parts, tag)))
        yield pieces[-1]
        raise DiskFull("no space")

    pieces = []
    monkeypatch.setattr(staging, "log_pages", pages)
    site.plain.execute(FILL)
    (one := site.begin()).execute("UPDATE t SET n = 1 WHERE id <= ?", [own_count])
    site.plain.execute(IMPORT)
    assert one.execute(IMPORTED).fetchone() == (1,)
    one.commit()
    assert len(pieces) == piece_count
    assert_no_page_is_missing_or_left(site.plain)


def test_failed_attempts_in_savepoints_follow_each_commit_once(site):
    site.plain.execute(FILL)
    (one := site.begin()).execute("UPDATE t SET n = 1 WHERE id BETWEEN 4 AND 150")
    before = one.engine.total_changes()
    for _ in range(30):
        site.plain.execute("UPDATE t SET n = n + 1 WHERE id = 1")
        one.execute("SAVEPOINT s")
        with pytest.raises(IntegrityError):
            one.execute("INSERT INTO t (id) VALUES (5)")
        one.execute("ROLLBACK TO s")
        one.execute("RELEASE s")
    assert one.engine.total_changes() - before < 5 * 30
    assert one.execute("SELECT n FROM t WHERE id = 1").fetchone() == (40,)


def test_beside_other_inserters_a_plain_insert_runs_once_with_one_request(site):
    site.plain.execute("CREATE TABLE notes (id INTEGER PRIMARY KEY, n)")
    one, runs = during_runs(site, bool)
    for number in range(1, 5):
        site.plain.execute("INSERT INTO notes (id) VALUES (?)", [10 * number])
        runs.clear()
        before = one._driver.tx.locks.number
        assert one.execute("INSERT INTO notes (n) VALUES (during(300))").lastrowid == 10 * number + 1
    assert (len(runs), one._driver.tx.locks.number - before) == (1, 1)
    site.plain.execute("CREATE TABLE forgets (x)")
    assert one.execute("INSERT INTO notes (n) VALUES (1)").lastrowid == 42
