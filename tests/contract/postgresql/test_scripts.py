"""Quotes, comments and the transactions of scripts are those of PostgreSQL, also after an error."""

import contextlib
import random
import sqlite3

import psycopg
import pytest

import quorate.sql
import quorate.sync
from tests.searches import sized

RESET = "DELETE FROM notes; INSERT INTO notes VALUES (1, 'tea'), (2, 'milk')"
FRAGMENTS = [*"';\"`[]()?\\$\n\ré ", "--", "/*", "*/", "$$", "$a$", ":a", "%s", "; DELETE FROM notes;"]
ESCAPES = [
    r"\'",
    r"\\",
    "''",
    ";",
    r"\n",
    r"\x41",
    r"\101",
    r"\u00e9",
    r"\ud83d\ude00",
    r"\303\251",
    r"\q",
    r"\x4",
    "1",
]
BLANKS = [" ", "\n", "/**/", "/* ; /* ' */ DELETE FROM notes; */", "-- ';\n", "-- $$ /*\r", "/*/ -- */"]
GAPS = ["\n", "\r", " -- ';\n", "\n-- ;\n "]
INVALID = [
    *["'a", "$$a", "$a$b$A$", '"a', "/* /* */", r"E'\'", r"E'\u12'", r"E'\0'", r"E'\ud83d'", r"E'\xff'", r"U&'\12'"],
    *["'a' 'b'", "'a' /**/\n'b'", "$$a$$\n'b'", "$$a$$'b'", "U&'a' UESCAPE '+'", "1 +", "(1", "1a"],
]


@pytest.fixture(scope="module")
def sql(postgresql):
    with (
        quorate.sync.open(":memory:") as db,
        contextlib.closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)) as opened,
    ):
        for connection in (opened, postgresql):
            connection.execute("CREATE TABLE notes (id int PRIMARY KEY, body text)")
        yield opened


def quote(rng):
    text = "".join(rng.choices(FRAGMENTS, k=3))
    ordinary = "'" + text.replace("'", "''") + "'"
    first, second = ("".join(rng.choices(ESCAPES, k=2)) for _ in range(2))
    forms = [
        ordinary,
        f"N{ordinary}",
        f"{ordinary}{rng.choice(GAPS)}{ordinary}",
        f"$é1${text}$é1$",
        f"$${text.replace('$', '')}$$",
        f"E'{first}'",
        f"e'{first}'{rng.choice(GAPS)}'{second}'",
        rf"U&'\0061;\\\+01F6'{rng.choice(GAPS)}'00'",
        f"u&'!0027!!'\n{ordinary}{rng.choice(BLANKS)}UESCAPE '!'",
        f"(ARRAY[{ordinary}, ';'])[1]",
    ]
    return rng.choice(forms)


def statement(rng):
    name = rng.choice(["notes", '"notes"', r'U&"n\006Ftes"'])
    forms = [
        ["UPDATE", name, "SET body =", quote(rng), "WHERE id =", str(rng.randint(1, 2))],
        ["INSERT INTO", name, f"VALUES ({rng.randint(2, 9)},", quote(rng), ")"],
        [rng.choice(["BEGIN", "COMMIT", "ROLLBACK", "END", "START TRANSACTION", "", "SELECT 1 / (id - 2) FROM notes"])],
    ]
    return "".join(rng.choice(BLANKS) + word for word in rng.choice(forms))


def outcome(connection, run, script):
    connection.execute(RESET)
    sqlstate = None
    try:
        run(script)
    except (sqlite3.Error, psycopg.Error) as error:
        sqlstate = error.sqlstate
    is_ours = isinstance(connection, sqlite3.Connection)
    is_open = connection.in_transaction if is_ours else bool(connection.info.transaction_status)
    if is_open:
        connection.execute("ROLLBACK" if sqlstate else "COMMIT")
    return sqlstate, is_open, connection.execute("SELECT * FROM notes ORDER BY id").fetchall()


@pytest.mark.slow
@pytest.mark.parametrize("method", ["execute", "executescript"])
def test_generated_scripts_have_the_outcome_of_postgresql(sql, postgresql, method):
    rng = random.Random(method)
    sqlstates = set()
    for _ in range(sized(quick=120, soak=2_000)):
        statements = ["SELECT 1", "SELECT 2", *(statement(rng) for _ in range(rng.randint(1, 6)))]
        rng.shuffle(statements)
        if rng.random() < 0.2:
            statements.append(f"SELECT {rng.choice(INVALID)}")
        script = ";".join(statements)
        expected = outcome(postgresql, postgresql.execute, script)
        assert outcome(sql, getattr(sql, method), script) == expected, script
        sqlstates.add(expected[0])
    assert sqlstates >= {None, "42601", "23505", "22012"}


@pytest.mark.parametrize(
    "expression",
    [
        "N'a  ' || 'b'",
        "N'a ' = 'a'",
        "char 'abc'",
        "5 #-- a comment\n 1",
        "2*/* /* */ */3",
        """'{"a": 1}'::jsonb @? '$.a'""",
        """time ? 'a' FROM (SELECT '{"a": 1}'::jsonb AS time) AS t""",
        "a$b$ FROM (SELECT 1 AS a$b$) AS t",
        "a[n:n], a[1 :n], a[a[1]:n] FROM (SELECT ARRAY[1, 2, 3] AS a, 2 AS n) AS t",
    ],
)
def test_tokens_end_where_they_end_in_postgresql(sql, postgresql, expression):
    assert sql.execute(f"SELECT {expression}").fetchall() == postgresql.execute(f"SELECT {expression}").fetchall()


@pytest.mark.parametrize(
    "text",
    [
        *["VACUUM", "VACUUM ANALYZE", "VACUUM ANALYZE notes", "VACUUM FULL notes", 'VACUUM "notes"'],
        *["VACUUM (ANALYZE, VERBOSE off) public.notes (id), notes", "ANALYZE VERBOSE notes (body)", "ANALYSE"],
        *["VACUUM ANALYZE missing", "BEGIN; DELETE FROM notes; VACUUM notes; SELECT 1", "BEGIN; VACUUM"],
        "BEGIN; SAVEPOINT a; DELETE FROM notes; ROLLBACK /* /* */ */ TO a; DELETE FROM notes WHERE id = 1; COMMIT",
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; DELETE FROM notes",
        "CREATE TABLE gone (a int UNIQUE); DELETE FROM notes; INSERT INTO gone VALUES (1), (1)",
        "; ; -- nothing",
    ],
)
def test_other_statements_have_the_outcome_of_postgresql(sql, postgresql, text):
    assert outcome(sql, sql.execute, text) == outcome(postgresql, postgresql.execute, text)
