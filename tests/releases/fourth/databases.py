"""SQL format 2, without an ORM. Each type has a table with a unique index; the last value is added by the checks."""

import contextlib
import json
import uuid
from datetime import timedelta
from typing import Any

import quorate.sql
import quorate.sync
from tests.releases.fourth.common import NOON, WAIT_S, Answers, Site, as_postgresql, error_of, number
from tests.releases.stored import Checks

WORDS = [
    *[
        "a",
        "A",
        "á",
        "Á",
        "ä",
        "ab",
        "Ab",
        "a-b",
        "a_b",
        "b",
        "Zoë",
        "zoë",
        "Zoe",
        "straße",
        "strasse",
        "STRASSE",
        "İstanbul",
        "ıi",
        "Émile",
        "émile",
        "ǅ",
        "æ",
        "ø",
        "Ω",
        "ΟΔΟΣ",
    ],
    *["я", "Ёж", "й", "茶", "お", "カ", "한", "เก", "กา", "א", "ب", "🙂", "10", "9", "½", "_", "$", "ﬁn"],
    *("", " a", "a b", "it's", 'q"\\', "Ärger"),
]
TYPES = {
    "boolean": "true|false",
    "smallint": "-32768|32767|0|7",
    "integer": "-2147483648|2147483647|0|7",
    "bigint": "-9223372036854775808|9223372036854775807|9007199254740993|9007199254740992",
    "real": "0.1|-3.4e38|1e-30|Infinity|1.5",
    "double precision": "0.1|-1e308|5e-324|-Infinity|0.30000000000000004|0.3",
    "numeric": "1.10|-0.001|0|1e30|-12345678901234567890.123456789012345678900|9|10.0|1e-25|9.50",
    "numeric(5, 0)": "99999|-99999|2.5|0|7",
    "numeric(4, 4)": "0.9999|-0.0001|0.00005|0.5",
    "numeric(12, 2)": "9.99|-12.5|100|0|9999999999.99|0.1|1.005|50.5",
    "numeric(15, 6)": "999999999.999999|-999999999.999999|0.000001|999999999.999998",
    "numeric(16, 2)": "99999999999999.99|90071992547409.93|-2|10|9|90071992547409.92",
    "numeric(38, 18)": "99999999999999999999.999999999999999999|1e-18|-1e-18|-20|100|9.75",
    "numeric(78, 0)": f"{2**256 - 1}|{-(2**255)}|0|{2**256 - 2}",
    "numeric(6, -2)": "12345|-50|99999900|700",
    "text": "|".join(WORDS),
    'text COLLATE "C"': "|".join(WORDS[::-4]),
    "varchar(5)": "茶茶茶茶茶|a |a|B|b",
    "char(4)": "ab|abcd||B|é",
    "bytea": r"\x|\x00|\x00ff|\xff|\x7f",
    "date": "0001-01-01|9999-12-31|1969-12-31|2024-02-29|2000-01-01",
    "time": "00:00|23:59:59.999999|12:00:00.5|12:00|12:00:00.000001",
    "time(0)": "01:02:03.5|01:02:03",
    "timestamp": "0001-01-01|9999-12-31 23:59:59.999999|2026-03-29 02:30|2026-03-29 02:30:00.12|1969-12-31 23:59:59.5",
    "timestamptz": "2026-10-25 02:30+02|2026-10-25 02:30+01|1900-01-01 00:00+05:45|2026-10-25 01:00:00.000001+00",
    "timestamp(3) with time zone": "2026-01-01 00:00:00.1235+00|2026-01-01 00:00:00.123+00",
    "interval": "1 mon|31 days|-1 day 02:00|25 hours|0|00:00:00.000001|1 year 2 mons 3 days 04:05:06.7|-3 days|1 day",
    "uuid": "|".join(str(uuid.UUID(int=n)) for n in (0, 2**128 - 1, 0x1E5, number("uuid"), 2**127)),
    "inet": "10.0.0.2|9.0.0.1|10.0.0.0/8|::1|2001:db8::ff|::ffff:192.0.2.1|10.0.0.10",
    "jsonb": 'null|true|1.10|"茶"|[]|{}|[1, [2]]|{"bb": 1, "c": [null, 1e2], "c": 2}|12345678901234567890.1|{"a": "\\n"}',
    "mood": "glad|sad|très bien|fine",
    "tsvector": "a:1 fat:2A cat:3,7|茶|b",
    "integer[]": "{}|{10}|{9,1}|{NULL}|{{1,2},{3,4}}|{9}",
    "bigint[]": "{9223372036854775807}|{-1}",
    "boolean[]": "{t,f,NULL}|{f}",
    "double precision[]": "{0.1,Infinity}|{1e-300}|{2}",
    "numeric(20, 3)[]": "{1.5,12345678901234567.891}|{10}|{9}",
    "text[]": '{a,B}|{"NULL",NULL}|{"","x,y","q\\"\\\\"}|{Á}|{b}',
    "bytea[]": r'{"\\x00ff"}|{"\\x"}',
    "date[]": "{2024-02-29}|{1999-01-01,2000-01-01}",
    "timestamptz[]": '{"2026-10-25 02:30:00.5+02"}|{"2026-10-25 02:30+02"}',
    "interval[]": '{"1 mon","2 days"}|{"3 hours"}',
    "uuid[]": f"{{{uuid.UUID(int=7)}}}|{{}}",
    "jsonb[]": '{"{\\"a\\": 1}","null",NULL}|{1}',
    "mood[]": "{glad,sad}|{sad}|{fine}",
}
ONLY_AS_TEXT = ("inet", "jsonb", "jsonb[]", "mood[]")  # the drivers return other classes
# An index stores their results, so they must never change.
EXPRESSIONS = {
    "lower(title)": "'zoë'",
    "upper(title)": "'STRASSE'",
    "initcap(title)": "'Ab'",
    "md5(title)": "md5('茶')",
    "length(title)": "7",
    "left(reverse(title), 2)": "'bA'",
    "regexp_replace(title, '\\W+', '', 'g')": "'ab'",
    "round(price * 1.19, 2)": "11.90",
    "price / 3": "10.0",
    "CAST(price AS text)": "'10.00'",
    "details ->> 'city'": "'茶'",
    "details -> 'size'": """'{"cm": 3.0}'""",
    "CAST(details ->> 'n' AS integer)": "7",
    "date_trunc('month', made AT TIME ZONE 'UTC')": "'2026-04-01'",
    "EXTRACT(week FROM made AT TIME ZONE 'UTC')": "14.0",
    "cardinality(tags)": "1",
}
SENTENCES = [
    "The cats were running home",
    "A dog runs generously",
    "Häuser und Bäume",
    "mail ann@example.org at 3.50",
    "",
]
SCHEMA = """
CREATE EXTENSION IF NOT EXISTS pg_trgm
CREATE EXTENSION IF NOT EXISTS btree_gist
CREATE SEQUENCE tickets START 1000 INCREMENT 10
CREATE SEQUENCE wheel MINVALUE 1 MAXVALUE 3 INCREMENT -1 START 2 CYCLE
CREATE SEQUENCE unused START 5
CREATE TABLE notes (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, title varchar(20) NOT NULL, body text, \
    price numeric(10, 2) CONSTRAINT positive CHECK (price >= 0), details jsonb, tags text[], made timestamptz, gone int, \
    raw json DEFAULT '{"b":  1, "a": 2, "a": 3}', gross numeric(20, 4) GENERATED ALWAYS AS (price * 1.075) STORED, \
    words tsvector GENERATED ALWAYS AS (to_tsvector('english', body)) STORED)
CREATE INDEX by_two ON notes (title DESC, price NULLS FIRST)
CREATE UNIQUE INDEX dear_once ON notes (lower(title)) WHERE price > 100
CREATE INDEX by_trigrams ON notes USING gin (body gin_trgm_ops)
CREATE TABLE rooms (id serial PRIMARY KEY, name text, wing text, place int, ticket bigint DEFAULT nextval('tickets'), \
    CONSTRAINT one_place UNIQUE (place) DEFERRABLE INITIALLY DEFERRED, UNIQUE NULLS NOT DISTINCT (name, wing))
CREATE TABLE stays (id int PRIMARY KEY, room int REFERENCES rooms ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED, \
    arrives date, leaves date, paid numeric(20, 2), is_off boolean DEFAULT false, turn int UNIQUE DEFERRABLE, \
    EXCLUDE USING gist (room WITH =, daterange(arrives, leaves) WITH &&) WHERE (NOT is_off))
CREATE TABLE trail (stay int, half numeric(20, 3), PRIMARY KEY (stay, half))
TRIGGER
CREATE VIEW income AS SELECT name, sum(paid) AS total, avg(leaves - arrives) AS nights FROM rooms \
    JOIN stays ON room = rooms.id GROUP BY name
CREATE VIEW best AS SELECT upper(name) AS name, total / 3 AS third FROM income WHERE total > 9
INSERT INTO rooms (name, place) VALUES ('Émile', 1), ('attic', 2), ('gone', 3)
DELETE FROM rooms WHERE id = 3
INSERT INTO stays VALUES (1, 1, '2026-01-01', '2026-01-05', 0.1, false, 1), (2, 1, '2026-01-05', '2026-01-06', 10.21, \
    false, 2), (3, 2, '2026-01-01', NULL, -1, false, 3), (4, 1, '2026-02-01', '2026-02-09', 0, true, 4)
SELECT nextval('wheel')
ALTER TABLE stays ADD CONSTRAINT no_debts CHECK (paid >= 0) NOT VALID
COMMENT ON TABLE stays IS 'who sleeps where'
"""
TO_TRAIL = "INSERT INTO trail VALUES (new.id, new.paid / 2);"
TRIGGER = f"CREATE TRIGGER noted AFTER INSERT ON stays BEGIN {TO_TRAIL} END"
THEIR_TRIGGER = f"""CREATE FUNCTION note() RETURNS trigger AS $$ BEGIN {TO_TRAIL} RETURN new; END $$ LANGUAGE plpgsql;
CREATE TRIGGER noted AFTER INSERT ON stays FOR EACH ROW EXECUTE FUNCTION note()"""
CHANGES = """
ALTER TABLE notes DROP COLUMN gone
ALTER TABLE notes ADD COLUMN fee numeric(6, 2) NOT NULL DEFAULT 1.5
ALTER TABLE notes ALTER COLUMN title TYPE varchar(30)
ALTER TABLE rooms RENAME COLUMN wing TO side
UPDATE notes SET body = 'Cats sleep', price = price + 0.01 WHERE id IN (2, 3)
DELETE FROM notes WHERE id = 6
"""
LOOKUPS = {
    "by_two": "title = 'Zoë'",
    "by_trigrams": "body LIKE '%generous%'",
    **{f"by_expression_{n}": f"({text}) = {value}" for n, (text, value) in enumerate(EXPRESSIONS.items())},
}
# A line is one transaction.
QUESTIONS = f"""
SELECT id, title, body, price, CAST(details AS text), tags, made, CAST(raw AS text), gross, words, fee FROM notes ORDER BY 1
SELECT id FROM notes WHERE title LIKE 'a%' ORDER BY title DESC, price NULLS FIRST
SELECT * FROM income ORDER BY name
SELECT * FROM best
SELECT nextval('tickets'), nextval('wheel'), nextval('unused')
SELECT nextval('wheel')
INSERT INTO rooms (name, place) VALUES ('new', 3) RETURNING id > 3, ticket
INSERT INTO rooms (name, place) VALUES ('attic', 9)
UPDATE rooms SET place = 2 WHERE id = 1
UPDATE rooms SET place = 2 WHERE id = 1; UPDATE rooms SET place = 1 WHERE id = 2
UPDATE stays SET turn = 3 - turn WHERE id < 3
UPDATE stays SET turn = 4 WHERE id = 1
INSERT INTO stays VALUES (5, 1, '2026-01-04', '2026-01-05', 1)
INSERT INTO stays VALUES (5, 2, '2030-01-04', '2030-01-05', 1)
INSERT INTO stays VALUES (5, 1, '2026-02-02', '2026-02-03', -1)
INSERT INTO stays VALUES (5, 77, '2026-02-02', '2026-02-03', 1)
INSERT INTO stays VALUES (5, 1, '2026-02-02', '2026-02-03', 0.05)
UPDATE stays SET is_off = false WHERE id = 4
INSERT INTO stays VALUES (6, 77, '2026-02-02', '2026-02-03', 11); INSERT INTO rooms (id, name) VALUES (77, 'late')
ALTER TABLE stays VALIDATE CONSTRAINT no_debts
DELETE FROM rooms WHERE id = 2
ALTER TABLE stays VALIDATE CONSTRAINT no_debts
ALTER TABLE stays ALTER COLUMN turn TYPE numeric(20, 1)
INSERT INTO stays VALUES (7, 1, '2026-01-02', '2026-01-03', 1)
INSERT INTO stays VALUES (7, 1, '2027-01-02', '2027-01-03', 1)
SELECT * FROM stays ORDER BY id
SELECT * FROM trail ORDER BY stay
SELECT * FROM best ORDER BY name
INSERT INTO notes (title, price) VALUES ('äRGER', 101)
INSERT INTO notes (title, price) VALUES ('x', -1)
INSERT INTO notes (title, price) VALUES ('x', 100000000)
INSERT INTO notes (title) VALUES (repeat('x', 31))
INSERT INTO notes (body) VALUES ('x')
INSERT INTO notes (title, price, body) VALUES ('Zoë', 30, 'ungenerous') RETURNING id > 49, gross, words, fee
UPDATE notes SET title = 'AB', body = 'other', price = 10, tags = '{{x}}' WHERE id IN (7, 12)
DELETE FROM notes WHERE id IN (14, 17, 29)
INSERT INTO type_{list(TYPES).index("mood")} VALUES (9, 'angry')
ALTER TYPE mood ADD VALUE 'angry' BEFORE 'sad'
INSERT INTO type_{list(TYPES).index("mood")} VALUES (9, 'angry'); SELECT v FROM type_{list(TYPES).index("mood")} ORDER BY v
"""


def quoted(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def transact(sql: Any, *statements: str) -> list[Any]:
    """Run one transaction, and return the rows of its last statement."""
    try:
        for statement in statements:
            cursor = sql.execute(statement)
            rows = cursor.fetchall() if cursor.description else []
        sql.commit()
    finally:
        sql.rollback()
    return rows


def insert_of(table: int, rows: Any) -> str:
    return f"INSERT INTO type_{table} VALUES " + ", ".join(f"({n}, {quoted(value)})" for n, value in rows)


def fill_raw(sql: Any, trigger: str) -> None:
    transact(sql, "CREATE TYPE mood AS ENUM ('sad', 'glad', 'très bien')")
    transact(sql, "ALTER TYPE mood ADD VALUE 'fine' BEFORE 'glad'")
    transact(sql, "BEGIN", *(f"CREATE TABLE type_{n} (id int PRIMARY KEY, v {t} UNIQUE)" for n, t in enumerate(TYPES)))
    transact(sql, *(insert_of(n, enumerate(values.split("|")[:-1])) for n, values in enumerate(TYPES.values())))
    for line in SCHEMA.strip().splitlines():
        transact(sql, trigger if line == "TRIGGER" else line)
    transact(sql, "BEGIN", *(f"CREATE INDEX by_expression_{n} ON notes (({e}))" for n, e in enumerate(EXPRESSIONS)))
    rows = (
        (
            word,
            SENTENCES[n % 5],
            n * 2.5,
            json.dumps(details_of(n)),
            "{a,B}" if n % 9 else "{c}",
            NOON + timedelta(3 * n),
        )
        for n, word in enumerate(WORDS)
    )
    values = ", ".join(f"({', '.join(quoted(str(one)) for one in row)})" for row in rows)
    transact(sql, f"INSERT INTO notes (title, body, price, details, tags, made) VALUES {values}")
    for line in CHANGES.strip().splitlines():
        transact(sql, line)


def details_of(n: int) -> dict[str, Any]:
    return {"n": n, "city": WORDS[n], "size": {"cm": n % 7}, "list": [None, 0.5, n % 2 == 0]} | {f"key{n % 4}": 1}


def ask_raw(sql: Any) -> Answers:
    def ask(line: str, label: str = "") -> tuple[str, object]:
        rows: list[Any] = []
        return f"{label}{line:.90}", error_of(lambda: rows.extend(transact(sql, *line.split("; ")))) or rows

    for n, (kind, text) in enumerate(TYPES.items()):
        *old, new = text.split("|")
        typed = [f"CAST({quoted(value)} AS {kind.partition(' COLLATE')[0]})" for value in (*old, new)]
        for line in (
            f"SELECT id, CAST(v AS text){', v' * (kind not in ONLY_AS_TEXT)} FROM type_{n} ORDER BY id",
            "SELECT " + ", ".join(f"(SELECT id FROM type_{n} WHERE v = {value})" for value in typed),
            insert_of(n, enumerate([*old, new], 100)) + " ON CONFLICT DO NOTHING RETURNING id",
            f"SELECT id FROM type_{n} ORDER BY v",
            f"SELECT id FROM type_{n} WHERE v >= {typed[-1]} ORDER BY v DESC",
        ):
            yield ask(line, f"{kind}: ")
    lookups = [f"SELECT id FROM notes WHERE {where} ORDER BY id" for where in LOOKUPS.values()]
    yield from map(ask, [*lookups, *QUESTIONS.strip().splitlines(), *lookups])


def open_sql(source: Any, name: str, **options: Any) -> Any:
    return contextlib.closing(quorate.sql.open(source, name, timeout=WAIT_S, **options))


def open_typed(source: Any, name: str) -> Any:
    return open_sql(source, name, dialect="postgresql", statement_timeout=WAIT_S)


def check_file(source: Any, name: str) -> Checks:
    """SQLite computes each entry of each index again, and looks it up with today's collation."""
    with open_sql(source, name) as sql:
        found = {line for (line,) in sql.execute("PRAGMA integrity_check")}
    yield f"integrity of {name}", found - {"ok", "CHECK constraint failed in stays"}, set()  # that one is NOT VALID


def write_raw(site: Site) -> None:
    with open_typed(site.db, f"raw-{site.phase}") as sql:
        fill_raw(sql, TRIGGER)


def check_raw(site: Site) -> Checks:
    yield from check_file(site.db, name := f"raw-{site.phase}")
    with open_typed(site.db, name) as sql:
        for index, where in LOOKUPS.items():
            plan = transact(sql, f"EXPLAIN QUERY PLAN SELECT * FROM notes WHERE {where}")
            yield f"{index} serves {where}", "SCAN notes" in str(plan) and plan, False
        yield from as_postgresql(site.root, "raw", ask_raw(sql))
    with open_sql(site.db, name) as sql:  # the forms that docs/sql/schemas.md promises
        found = transact(sql, "SELECT made, json(tags), is_off FROM notes JOIN stays USING (id) WHERE id = 4")
        yield "without a dialect", found, [("2026-04-07 12:00:00", '["a","B"]', 1)]
        yield "its checks", bool(error_of(transact, sql, "UPDATE notes SET fee = 0.001")), True
    yield from check_file(site.db, name)
