"""The search must not skip an order because a stored function hides what a statement does."""

from contextlib import closing

import quorate.sql
import quorate.sync
from quorate.races.statements import ALL_TABLES, Reading, Tables

SCHEMA = """CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE b (a int REFERENCES a ON DELETE CASCADE); CREATE TABLE c (n int);
CREATE FUNCTION clear() RETURNS void LANGUAGE sql AS 'DELETE FROM c';
CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM clear(); RETURN NULL; END';
CREATE TRIGGER t AFTER DELETE ON b EXECUTE FUNCTION f()"""


def test_a_call_or_a_trigger_conflicts_with_every_statement():
    with quorate.sync.open(":memory:") as db, closing(quorate.sql.open(db, "app", dialect="postgresql")) as sql:
        sql.execute(SCHEMA)
        tables = Tables(sql.execute("SELECT type, tbl_name, sql FROM sqlite_schema WHERE sql IS NOT NULL"))
    cases = {"SELECT clear()": True, "DELETE FROM a": True, "DO 'BEGIN END'": True, "DELETE FROM c": False}
    for text, is_wide in cases.items():
        reading = tables.with_functions(Reading.of(text))
        now, at_commit = tables.accesses(reading, has_snapshot=False, has_level=True)
        assert not reading.is_local
        assert (ALL_TABLES in now.writes & at_commit.writes) == is_wide, text
