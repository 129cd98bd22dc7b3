"""A statement of several steps does its work once, whatever others define that it does not use."""

import itertools

import pytest

from quorate.sql import SerializationFailure
from quorate.sql.concurrent.runs import StatementRun
from tests.unit.sql.test_bystanders import typed  # noqa: F401  (a fixture)
from tests.unit.sql.test_large_writes import _smaller_limits  # noqa: F401  (a fixture)
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
FUNCTION = "CREATE OR REPLACE FUNCTION {}() RETURNS {} LANGUAGE plpgsql AS $$BEGIN {}; END$$".format
COUNTED = FUNCTION("counted", "trigger", "PERFORM nextval('starts'); RETURN NULL")
FILL = FUNCTION("fill", "int", "PERFORM nextval('starts'); INSERT INTO notes SELECT generate_series(1, 300); RETURN 1")
SETUP = f"""CREATE SEQUENCE starts; {COUNTED}; {FILL}; {FUNCTION("unused", "int", "RETURN -1")};
    INSERT INTO shops (n) SELECT generate_series(3, 300); INSERT INTO sales (shop) VALUES (1), (2);
    ALTER TABLE shops ADD UNIQUE (n) DEFERRABLE; DELETE FROM shops WHERE id = 4;
    CREATE TRIGGER t BEFORE UPDATE ON shops EXECUTE FUNCTION counted();
    CREATE EXTENSION btree_gist; CREATE TABLE slots (n int, EXCLUDE USING gist (n WITH =))"""
UNRELATED = "CREATE VIEW v{0} AS SELECT * FROM shops; CREATE TYPE e{0} AS ENUM ('a');" + FUNCTION(
    "unused", "int", "RETURN {0}"
)


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
@pytest.mark.parametrize(
    "text",
    [
        "UPDATE shops SET n = n + 1 WHERE id < 4",
        "UPDATE shops SET id = -id WHERE id = 1",
        "INSERT INTO shops SELECT id, 0 FROM shops UNION ALL SELECT 0, -nextval('starts') ON CONFLICT (id) DO NOTHING",
        "SELECT fill()",
        "INSERT INTO notes VALUES (fill())",
        "INSERT INTO slots VALUES (nextval('starts')), (1) ON CONFLICT DO NOTHING",
    ],
)
def test_a_statement_begins_once_although_definitions_commit_during_each_step(typed, monkeypatch, level, text):
    def start(run, **options):
        real(run, **options)
        if run._space is one._driver.space:
            number = next(numbers)
            assert number < 25, "it has run too often"
            other.execute(UNRELATED.format(number))

    one, other, _ = typed
    other.execute(SETUP)
    real = StatementRun.start
    numbers = itertools.count()
    monkeypatch.setattr(StatementRun, "start", start)
    one.execute(f"BEGIN ISOLATION LEVEL {level}; {text}; COMMIT")
    assert next(numbers) > 0
    assert one.execute("SELECT currval('starts')").fetchone() == (1,)


@pytest.mark.parametrize("kind", ["TRIGGER t BEFORE", "TRIGGER t AFTER", "CONSTRAINT TRIGGER t AFTER"])
@pytest.mark.parametrize("call", ["PERFORM rate()", "EXECUTE 'SELECT ra' || 'te()'"])
def test_an_old_snapshot_stores_nothing_after_a_call_of_a_replaced_function(typed, kind, call):
    one, other, _ = typed
    other.execute(FUNCTION("rate", "int", "RETURN 1"))
    other.execute(FUNCTION("rated", "trigger", f"{call}; RETURN NEW; EXCEPTION WHEN others THEN RETURN NEW"))
    timing = "INITIALLY DEFERRED" if "CONSTRAINT" in kind else ""
    other.execute(f"CREATE {kind} INSERT ON notes {timing} FOR EACH ROW EXECUTE FUNCTION rated()")
    one.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM shops")
    other.execute(FUNCTION("rate", "int", "RETURN 2"))
    one.execute("UPDATE shops SET n = 0")
    with pytest.raises(SerializationFailure, match="replaced the function rate"):
        one.execute("INSERT INTO notes VALUES (1); COMMIT")
    assert other.execute("SELECT * FROM notes").fetchall() == []


@pytest.mark.parametrize("text", ["DO $$BEGIN UPDATE shops SET n = rate() WHERE id = 1; END$$", "COMMIT"])
def test_a_replaced_function_is_noticed_although_no_further_lock_is_needed(typed, text):
    one, other, _ = typed
    other.execute(
        f"{FUNCTION('rate', 'int', 'RETURN 1')}; {FUNCTION('rated', 'trigger', 'PERFORM rate(); RETURN NEW')}"
    )
    other.execute(
        "CREATE CONSTRAINT TRIGGER t AFTER INSERT ON notes INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION rated()"
    )
    one.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; UPDATE shops SET n = 0; INSERT INTO notes VALUES (1)")
    other.execute(FUNCTION("rate", "int", "RETURN 2"))
    with pytest.raises(SerializationFailure, match="replaced the function rate"):
        one.execute(text)
