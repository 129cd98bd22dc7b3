"""A rollback to a savepoint ends the advisory locks that the transaction has taken since."""

from tests.unit.sql.test_typed_schemas import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
FREE = "SELECT n FROM generate_series(1, 5) AS n WHERE pg_try_advisory_xact_lock(n)"


def test_only_the_locks_after_the_savepoint_end(site):
    holder = site.begin("read committed", dialect="postgresql")
    holder.execute("SAVEPOINT a; SELECT pg_advisory_xact_lock(1); RELEASE a")
    holder.execute("SAVEPOINT a; SELECT pg_advisory_xact_lock(1), pg_advisory_xact_lock(2), pg_advisory_lock(3)")
    holder.execute("SAVEPOINT b; SELECT pg_advisory_xact_lock_shared(4); RELEASE b")
    assert site.rows(FREE) == [(5,)]
    holder.execute("ROLLBACK TO a")
    assert site.rows(FREE) == [(2,), (4,), (5,)]
    holder.commit()
    assert site.rows(FREE) == [(1,), (2,), (4,), (5,)]
