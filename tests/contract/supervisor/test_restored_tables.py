"""One command finds the last DROP or TRUNCATE of a table, and brings the table back beside the live one."""

import time

import pytest

from quorate.base.runtime.encryption import KeyRing
from quorate.kernel.errors import UsageError
from quorate.node.backups import Repository, open_objects
from quorate.node.backups.postgresql.archive import Archive
from quorate.node.backups.postgresql.removals import find_removal, search_for
from tests.contract.supervisor.test_backups import new_original

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

PLAIN = "CREATE TABLE {t} (id integer PRIMARY KEY, body text); INSERT INTO {t} VALUES (1)"
PARTED = """CREATE TABLE {t} (id integer) PARTITION BY LIST (id); CREATE TABLE {t}_1 PARTITION OF {t} FOR VALUES IN (1);
CREATE TABLE {t}_2 PARTITION OF {t} DEFAULT"""
# It removes a file in the same transaction.
OTHER = "DROP TABLE IF EXISTS other; CREATE TABLE other (n integer)"
BULK = "SELECT pg_logical_emit_message(true, 'x', repeat('12345678', 1200000))"
MANY = "DO $$ BEGIN FOR n IN 1..200 LOOP EXECUTE format('CREATE TABLE big.t%s (a text)', n); END LOOP; END $$"
# By table: the statements before its removal, the removal, and the later ones.
CASES = {
    "dropped": ([PLAIN, "TRUNCATE {t}"], "DROP TABLE {t}", []),
    "twice": ([PLAIN, "DROP TABLE {t}", PLAIN], "DROP TABLE {t}", [f"{PLAIN}; {OTHER}", "VACUUM FULL {t}"]),
    "swapped": ([PLAIN], f"DROP TABLE {{t}}; {PLAIN}", ["BEGIN; DROP TABLE {t}; ROLLBACK"]),
    "emptied": (
        [PLAIN, "TRUNCATE {t}"],
        "TRUNCATE {t}",
        [f"ALTER TABLE {{t}} ADD n integer; {OTHER}", "REINDEX TABLE {t}"],
    ),
    "rewritten": ([PLAIN], "TRUNCATE {t}", ["VACUUM FULL {t}", "ALTER TABLE {t} ALTER id TYPE bigint"]),
    "tended": ([PLAIN], "TRUNCATE {t}", ["REINDEX TABLE {t}", "VACUUM FULL {t}"]),
    "loaded": ([PLAIN], f"TRUNCATE {{t}}; {BULK}", ["BEGIN; TRUNCATE {t}; ROLLBACK"]),
    "nested": ([PLAIN], "DO $$ BEGIN TRUNCATE {t}; EXCEPTION WHEN division_by_zero THEN END $$", []),
    "parted": (
        [PARTED],
        "TRUNCATE {t}",
        ["DROP TABLE {t}_2", f"CREATE TABLE {{t}}_3 PARTITION OF {{t}} DEFAULT; {OTHER}"],
    ),
    "big.lost": (["CREATE SCHEMA big", MANY, PLAIN], "DROP SCHEMA big CASCADE", ["CREATE SCHEMA big", PLAIN]),
    "big.dropped": ([PLAIN], "DROP TABLE {t}", []),
}
EVENTS = """CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE users (id integer PRIMARY KEY); INSERT INTO users VALUES (1);
CREATE TABLE "Events" (id serial PRIMARY KEY, who integer REFERENCES users, how mood, at timestamptz DEFAULT now())
  PARTITION BY RANGE (id);
CREATE TABLE early PARTITION OF "Events" FOR VALUES FROM (0) TO (100); CREATE TABLE late PARTITION OF "Events" DEFAULT;
CREATE TRIGGER quiet BEFORE UPDATE ON "Events" FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
INSERT INTO "Events" (who, how) SELECT 1, 'calm' FROM generate_series(1, 4999)"""


@pytest.fixture(scope="module")
def original(programs):
    with new_original(programs, test_every="") as original:
        yield original


def test_the_last_removal_is_found_among_statements_that_look_alike(original):
    spans_us = {}
    with original.site.sql() as sql:
        for table, (earlier, removal, later) in CASES.items():
            for statement in earlier:
                sql.execute(statement.format(t=table))
            start_us = time.time_ns() // 1_000
            sql.execute(removal.format(t=table))
            spans_us[table] = range(start_us, time.time_ns() // 1_000)
            for statement in (OTHER, *later):
                sql.execute(statement.format(t=table))
            if table == "loaded":
                original.backup("create")
    original.archived_us()
    archive = Archive(Repository(open_objects(str(original.repository)), KeyRing(original.key)))
    with original.superuser() as live:
        for table, (_earlier, removal, _later) in CASES.items():
            found = find_removal(archive, search_for(live, *["public", *table.split(".")][-2:]))
            assert (table, found.statement in removal, found.time_us in spans_us[table]) == (table, True, True)
        for name in ("orders", "unknown"):
            with pytest.raises(UsageError, match="has no DROP or TRUNCATE"):
                find_removal(archive, search_for(live, "public", name))


def test_a_dropped_table_returns_with_its_partitions_and_ties_no_other_table(original):
    words = ("restore-table", "--database", "app", "--table")
    with original.site.sql() as sql:
        sql.execute(EVENTS)
        time_us = time.time_ns() // 1_000
        sql.execute("""INSERT INTO "Events" (who) VALUES (1)""")
        sql.execute('DROP TABLE "Events"; DROP TYPE mood')

        printed = original.backup(*words, '"Events"')

        assert "restored.Events has 5,000 rows in 2 partitions, which equal" in printed
        assert "FOREIGN KEY (who) REFERENCES public.users(id);\n  CREATE TRIGGER quiet" in printed
        assert sql.execute("SELECT count(*), to_regclass('\"Events\"') FROM restored.late").fetchone() == (4_901, None)
        assert sql.execute("DELETE FROM users").rowcount == 1
        assert sql.execute('INSERT INTO restored."Events" DEFAULT VALUES RETURNING id').fetchone()[0] > 5_000
        assert "is in use" in original.backup(*words, "late", status=2)
        assert "then.late has 4,900 rows," in original.backup(*words, "late", "--before", time_us, "--into", "then")
        sql.execute('TRUNCATE restored."Events"')
        assert "has 5,001 rows" in original.backup(*words, 'restored."Events"', "--into", "again")
    assert "--table must be" in original.backup(*words, "a b", status=2)
    assert "PostgreSQL is not searched" in original.backup("search", "Events", status=1)


@pytest.mark.parametrize(
    ("table", "indexing"),
    [
        ("reindexed", "REINDEX TABLE {t}"),
        ("migrated", "ALTER TABLE {t} DROP CONSTRAINT {t}_pkey, ADD n integer, ADD UNIQUE (id)"),
    ],
)
def test_an_index_that_was_built_between_a_truncate_and_a_rewrite_does_not_count(original, table, indexing):
    with original.site.sql() as sql:
        for statement in (
            PLAIN,
            "INSERT INTO {t} VALUES (2), (3)",
            "TRUNCATE {t}",
            "INSERT INTO {t} VALUES (4)",
            indexing,
            "ALTER TABLE {t} ALTER id TYPE bigint",
        ):
            sql.execute(statement.format(t=table))

        original.backup("restore-table", "--database", "app", "--table", table, "--into", f"of_{table}")

        assert sql.execute(f"SELECT id FROM of_{table}.{table} ORDER BY id").fetchall() == [(1,), (2,), (3,)]


def test_rows_that_come_back_differently_fail_the_command(original):
    """A generated column is computed again, with the present version of its function."""
    function = "CREATE OR REPLACE FUNCTION taxed(net int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT net * {}'"
    with original.site.sql() as sql:
        sql.execute(function.format(2))
        sql.execute("CREATE TABLE prices (net int, gross int GENERATED ALWAYS AS (taxed(net)) STORED)")
        sql.execute("INSERT INTO prices VALUES (1)")
        sql.execute("DROP TABLE prices")
        sql.execute(function.format(3))

    printed = original.backup("restore-table", "--database", "app", "--table", "prices", "--into", "taxes", status=1)

    assert "differ from those of the backup" in printed
