"""The port answers a request with the messages that PostgreSQL sends."""

import random

import pytest

from quorate.sim.postgres.backend import message
from tests.contract.port.nodes import connect
from tests.contract.port.wire import (
    SYNC,
    bind,
    comparable,
    copy_in,
    describe,
    exchange,
    execute,
    extended,
    parse,
    query,
)
from tests.searches import sized

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCHEMA = """SET TIME ZONE 'UTC'; CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE TABLE t (id int PRIMARY KEY, up int REFERENCES t);
CREATE TABLE late (id int REFERENCES t DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE w (n int8 GENERATED ALWAYS AS IDENTITY PRIMARY KEY, s varchar(9), c char(3), d numeric(6, 2), m mood,
  ms mood[], at timestamptz(3), j jsonb, tags varchar(4)[], twice numeric GENERATED ALWAYS AS (d * 2) STORED);
INSERT INTO t SELECT generate_series(1, 5); INSERT INTO w (s, c, d, m) VALUES ('a', 'b', 1.5, 'sad')"""
IDS = "SELECT id FROM t ORDER BY id"


@pytest.fixture
def compare(url, peer_url):
    """Yield a function that sends a request to both, and returns PostgreSQL's answer. Differences fail the test."""
    differences = []

    def send(request, without=b""):
        data = query(request) if isinstance(request, str) else request
        answers = [exchange(one, data) for one in (ours, theirs)]
        found, expected = ([comparable(*one) for one in answer if one[0] not in without] for answer in answers)
        if any(kind == b"E" for kind, _ in expected):  # the plan decides how early a statement fails
            found, expected = ([one for one in answer if one[0] not in b"12tnTG"] for answer in (found, expected))
        if found != expected:
            errors = [body for kind, body in answers[0] if kind == b"E"]
            differences.append(f"{request!r}\n  ours {found} {errors}\n  real {expected}")
        return answers[1]

    with connect(url) as ours, connect(peer_url) as theirs:
        send(SCHEMA, without=b"S")
        yield send
    assert not differences, "\n".join(differences)


def parts(text):
    return [one.strip() for line in text.splitlines() for one in line.split(" | ")]


SIMPLE = f"""; | -- nothing | SELECT 1; SELECT 2 | INSERT INTO t VALUES (6); SELECT 1 / 0 | {IDS} | SELECT $1 | SELEC 1
INSERT INTO t VALUES (6); COMMIT; INSERT INTO t VALUES (7); SELECT 1 / 0 | INSERT INTO t VALUES (7); SELECT (
INSERT INTO t VALUES (8); BEGIN; INSERT INTO t VALUES (9) | BEGIN | ROLLBACK | {IDS} | COMMIT | SAVEPOINT a
SELECT 1; SAVEPOINT a | INSERT INTO late VALUES (99) | SELECT 1; INSERT INTO late VALUES (99) | SELECT 1; VACUUM
BEGIN; INSERT INTO late VALUES (99) | COMMIT | START TRANSACTION READ ONLY | DELETE FROM t | SHOW jit | ; | END
BEGIN; SAVEPOINT a; SELECT nothing | RELEASE a | ROLLBACK TO b | ROLLBACK TO a | COMMIT AND CHAIN | ABORT
BEGIN; SET TIME ZONE 'Asia/Tokyo' | SHOW timezone | ROLLBACK | SET application_name = 'x' | RESET application_name
UPDATE t SET up = 1 WHERE id = 2 RETURNING * | WITH a AS (SELECT 6) DELETE FROM t WHERE id IN (SELECT * FROM a)
CREATE UNIQUE INDEX i ON t (up); DROP INDEX i; CREATE OR REPLACE VIEW v AS SELECT 1; COMMENT ON TABLE t IS 'x'
CREATE INDEX CONCURRENTLY i ON t (up) | TRUNCATE late | ANALYZE t | VACUUM t | VACUUM | VALUES (1) | UNLISTEN *
CREATE TABLE made AS {IDS} | CREATE TABLE bare (); INSERT INTO bare DEFAULT VALUES; SELECT * FROM bare
DECLARE c CURSOR FOR {IDS} | BEGIN; DECLARE c NO SCROLL CURSOR FOR {IDS} | FETCH 0 c | FETCH c | MOVE 1 IN c
FETCH ABSOLUTE 4 FROM c | FETCH ALL c | FETCH c | FETCH PRIOR c | ROLLBACK | FETCH c | CLOSE c | CLOSE ALL
DECLARE h BINARY CURSOR WITH HOLD FOR {IDS} | DELETE FROM t WHERE id = 5 | BEGIN; FETCH 2 h; ROLLBACK | FETCH 9 h
DECLARE h CURSOR WITH HOLD FOR {IDS} | BEGIN; DECLARE g CURSOR WITH HOLD FOR {IDS}; ROLLBACK | FETCH g
BEGIN; DECLARE a CURSOR FOR {IDS}; SAVEPOINT s; DECLARE b CURSOR FOR {IDS}; SELECT 1 / 0 | ROLLBACK TO s
FETCH RELATIVE 2 a | FETCH b | ROLLBACK | INSERT INTO t SELECT generate_series(100, 600)
BEGIN; DECLARE g CURSOR WITH HOLD FOR {IDS}; DELETE FROM t WHERE id > 99; COMMIT | MOVE 400 g; FETCH g; MOVE ALL g
BEGIN; DECLARE e CURSOR FOR SELECT 1 / (300 - n) FROM generate_series(1, 400) n; SAVEPOINT s | MOVE ALL e
ROLLBACK TO s | FETCH e | ROLLBACK
PREPARE p (int, numeric(4, 1)) AS SELECT $1 + 1, $2, $3 = 'x' | EXECUTE p (1 + 1, '2.55', NULL) | EXECUTE p (1)
PREPARE p AS SELECT 1 | DEALLOCATE p | EXECUTE p | DEALLOCATE PREPARE ALL | DEALLOCATE p
CREATE TEMP TABLE x (a serial) | DISCARD TEMP | SELECT * FROM x | DISCARD PLANS | DISCARD SEQUENCES
CREATE TEMP TABLE x (a int); SET app.x = 'y'; PREPARE p AS SELECT 1 | SELECT 1; DISCARD ALL | SELECT pg_sleep(0)
DO $$BEGIN RAISE NOTICE 'a'; RAISE WARNING 'b'; RAISE 'c' USING ERRCODE = '22012'; END$$ | BEGIN; LOCK t; END | LOCK t
SET client_min_messages = error; DO $$BEGIN RAISE WARNING 'a'; RAISE INFO 'b'; END$$; RESET client_min_messages
CREATE MATERIALIZED VIEW m AS {IDS}; REFRESH MATERIALIZED VIEW m; DROP MATERIALIZED VIEW m
SET search_path = '' | SELECT count(*) FROM public.t | SELECT * FROM t | RESET search_path
SELECT 1; CREATE DATABASE x | DROP DATABASE nothing | DROP DATABASE IF EXISTS nothing | CREATE DATABASE postgres"""


def test_simple_queries(compare):
    for text in parts(SIMPLE):
        compare(text)
    for text in ("DISCARD ALL", "SELECT * FROM x", "EXECUTE p", "FETCH h"):
        compare(text, without=b"S")


def test_extended_queries(compare):
    add = "INSERT INTO t VALUES ($1)"
    requests = [
        extended(""),
        extended(add, b"6") + extended(add, b"6") + extended(add, b"7"),
        extended(add, b"8") + extended(add, b"x"),
        extended(add, b"9") + extended("COMMIT") + extended(add, None),
        extended(add) + query("SELECT 'skipped'"),
        extended(add, b"\xff"),
        extended(add, b"12345", given=1),
        extended(add, b"10") + execute(),
        extended("INSERT INTO late VALUES (99)"),
        extended("SELECT 1; SELECT 2"),
        extended("SELECT $2::int", b"1", b"2"),
        extended("SELECT $2, $1 + 1, coalesce($3, 1.5)", None, None, None, oids=(20, 1043)),
        extended("SELECT count(*) FROM w WHERE c = $1", b"b ", oids=(1043,)),
        extended("SELECT m FROM w WHERE m < $1", b"glad"),
        extended("SELECT $1::mood", b"mad"),
        extended("SELECT * FROM (VALUES ($1::int), (1)) v ORDER BY 1", None),
        extended("SHOW DateStyle", wanted=1),
        extended("SELECT $1::regclass, $2::regtype[], $3::oid", b"t", b"{int4}", b"7"),
        extended("SELECT $1::regtype::text, $1", (23).to_bytes(4), given=1, wanted=1),
        extended("CREATE FUNCTION f(date) RETURNS date LANGUAGE sql AS 'SELECT $1 + 1'")
        + extended("SELECT f($1)", b"2020-01-01"),
        extended("LOCK t"),
        extended("VACUUM"),
        extended("CREATE INDEX CONCURRENTLY i ON t (up)"),
        extended(f"DECLARE c CURSOR FOR {IDS}"),
        extended("COPY (SELECT 1) TO STDOUT"),
        parse(IDS, "s") + bind(name="s", portal="p", wanted=1) + describe("Pp") + execute("p", 3) * 4,
        execute("p"),
        parse(IDS, "s"),
        extended("BEGIN ISOLATION LEVEL SERIALIZABLE") + bind(name="s", portal="p") + execute("p", 1),
        extended("FETCH 2 p") + execute("p", 1) + extended("EXECUTE s"),
        extended("DECLARE c CURSOR FOR SELECT $1::date", b"2020-01-02")
        + describe("Pc")
        + extended("FETCH c", wanted=1),
        message(b"C", b"Ss\0") * 2 + describe("Ss"),
        parse(IDS),
        extended("ROLLBACK"),
        parse("DELETE FROM t RETURNING *", "all") + extended("ALTER TABLE t ADD more int"),
        bind(name="all") + execute(),
        extended(IDS),
    ]
    for request in requests:
        compare(request + SYNC)


def test_a_query_has_the_rows_of_its_bind(compare, url, peer_url):
    """asyncpg opens a cursor with Bind and Sync, and sends Execute only for the first fetch."""
    opening = parse(IDS) + bind(portal="p")
    emptying = "DELETE FROM t WHERE id > 2"
    requests = [
        [opening + SYNC, query(emptying)],
        [opening + extended(emptying) + SYNC],
        [opening + describe("Pp") + query(emptying)],
        [opening + SYNC, query(f"SAVEPOINT s; {emptying}; RELEASE s")],
        [parse("UPDATE t SET up = 1 RETURNING id") + bind(portal="p") + SYNC, query(emptying)],
    ]
    for steps in requests:
        for step in [query("BEGIN"), *steps, execute("p") + SYNC, query("ROLLBACK")]:
            compare(step)
    compare(opening + extended("INSERT INTO t VALUES (6)") + execute("p") + SYNC)
    compare(parse("SELECT nextval('w_n_seq')") + bind() + SYNC)
    compare("SELECT nextval('w_n_seq')")
    compare("BEGIN")
    compare(opening + SYNC)
    for address in (url, peer_url):
        with connect(address) as other:
            other.execute(emptying)
    assert [kind for kind, _ in compare(execute("p") + SYNC)].count(b"D") == 6


MISSPELLED = """ALTER TABEL t ADD x int | CREATE TABEL x (a int) | DROP TABEL late | CREATE TABLE x (a int,) | CREATE TABLE x (a int
CREATE TABLE x (a int PRIMRY KEY) | CREATE TABLE x (a int) y | CREATE TABLE x AS SELECT 1 + | CREATE VIEW x SELECT 1
CREATE INDEX i t (up) | CREATE UNIQE INDEX ON t (up) | ALTER TABLE t AD x int | ALTER TABLE t ADD x int DEFALT 1
ALTER TABLE t ALTER up SET NOT NUL | ALTER TABLE t ALTER up TYPE int8 USING | ALTER TABLE t RENAME up down
ALTER TABLE t DROP up, | ALTER TABLE t ADD CHECK id > 0 | ALTER TABLE t | DROP TABLE late CASCAD | DROP TABLE
TRUNCATE late t | COMMENT ON TABEL t IS 'x' | COMMENT ON TABLE t 'x' | CREATE SEQUENCE q STRT 5 | CREATE TYPE e AS ENUM 'a'
SET TIME ZONE | SET work_mem 5 | SHOW | RESET | LOCK t IN EXCLUSIV MODE | COPY t FORM STDIN | PREPARE p AS SELEC 1
REFRESH VIEW m"""


def test_a_syntax_error_stops_all_statements_of_its_query(compare):
    for text in parts(MISSPELLED):
        answer = compare(f"INSERT INTO t VALUES (6); COMMIT; {text}")
        assert comparable(*answer[0]) == (b"E", "42601"), text
        compare("DELETE FROM t WHERE id = 6")
    compare("BEGIN; INSERT INTO t VALUES (6); ALTER TABEL t")
    compare("INSERT INTO t VALUES (6); COMMIT; ALTER TABLE nothing ADD x int")
    compare(IDS)


CONDITIONS = """n = $1 | $2 < d AND s = $1 | c = $1 | m = $1 | m = ANY($1) | $1 = ANY(ms) | m IN ($1, $2) | s = ANY($1) | $1
tags @> $1 | at BETWEEN $1 AND $2 | at - $1 > interval '1 h' | j -> $1 = $2 | j ?& $1 | (n, s) > ($1, $2) | s LIKE $1
n = $1 OR $1 IS NULL | s ~* $1 | d / $1 > 1 | n IN (SELECT $1::int2) | true LIMIT $1 OFFSET $2 | s IN ($1, $2)"""
DESCRIBED = """SELECT * FROM w | SELECT $1, $2::varchar(3), $3::mood[], $4 || 'x', NULL | SELECT s FROM w UNION SELECT $1
INSERT INTO w (s, c, d, m, ms, at, j, tags) VALUES ($1, $2, $3, $4, $5, $6, $7, $8) RETURNING *
INSERT INTO w (s, d, m) SELECT $1, $2, $3 WHERE NOT EXISTS (SELECT 1 FROM t WHERE id = $4) | UPDATE w SET (s, d) = ($1, $2)
INSERT INTO t VALUES ($1, $2), ($3, $1) ON CONFLICT (id) DO UPDATE SET up = $4 | UPDATE w SET tags[$1] = $2
SELECT lead(d, $1, $2) OVER (), ntile($3) OVER (), nth_value(s, $4) OVER () FROM w
SELECT sum(n) OVER (ORDER BY n ROWS $1 PRECEDING) FROM w | SELECT max(s), min(d), max(c), max(m), array_agg(s), avg(d) FROM w
SELECT coalesce(s, $1), coalesce(d, $2), nullif(s, 'a'), CASE WHEN $3 THEN s END, greatest(s, s), -d, tags[1] FROM w
SELECT s::text, d::numeric, lower(s), (SELECT s FROM w), ARRAY[s], at::timestamptz, unnest(tags) FROM w
SELECT date_trunc($1, at), count(*) FROM w GROUP BY date_trunc($1, at) | SELECT * FROM generate_series($1, 9, $2)
SELECT s, d FROM w UNION ALL SELECT s, d FROM w | WITH a AS (SELECT * FROM w) SELECT * FROM a | SELECT ARRAY[$1, 1]
SELECT pg_advisory_xact_lock($1), set_config($2, $3, $4) | EXPLAIN SELECT $1 + 1 | SELECT * FROM (SELECT $1) a
SELECT current_user, current_database(), version(), now(), current_date, random(), gen_random_uuid(), pg_backend_pid()"""


def test_described_types(compare):
    for text in [f"SELECT 1 FROM w WHERE {one}" for one in parts(CONDITIONS)] + parts(DESCRIBED):
        answer = compare(parse(text) + describe("S") + SYNC)
        assert answer[0][0] == b"1", text


VALUES = {
    "bool": "t | f",
    "int2": "-32768",
    "int4": "7",
    "int8": "9223372036854775807",
    "float4": "0.1 | -Infinity",
    "float8": "1e-300 | Infinity | 3",
    "numeric": "0 | 0.000 | -1.50 | 10000 | 0.00001234 | 1e40 | 123456789012345678901234567890.1234567890123",
    "text": ' | ä\\ "x", | NULL | [1]',
    "varchar(4)": "ab",
    "char(4)": "ab",
    "bytea": "\\x | \\x00ff5c",
    "uuid": "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
    "date": "0001-01-01 | 2000-01-01 | infinity | -infinity",
    "time": "00:00 | 09:59:59.999999 | 24:00",
    "timestamp": "1999-12-31 23:59:59.5 | infinity",
    "timestamptz": "2024-07-01 12:00 | 1960-01-01 00:00:00.25+05 | -infinity",
    "interval": "0 | 1 year -3 days 00:00:00.5 | -100 hours",
    "inet": "10.1.2.3 | 10.1.2.3/8 | ::1/64",
    "json": '{"b":  1, "a": 1.0} | 1',
    "jsonb": '{"b":  1, "a": [1.0, 1e2]} | null | "x" | 1.50',
    "hstore": 'a=>NULL, "b\\""=>"\\\\" | ',
    "citext": "Ab",
    "tsvector": "a:1A,3 ä b:2 | ",
    "tsquery": "a:*AB & !(b <2> c) | a|b&c",
}


def test_values_as_text_and_binary_in_parameters_results_and_copy(compare):
    compare("SET TIME ZONE 'Europe/Berlin'; CREATE EXTENSION hstore; CREATE EXTENSION citext")
    for kind, texts in VALUES.items():
        compare(f"CREATE TABLE v (a {kind}, b {kind}[], c {kind}[] DEFAULT '{{}}')")
        for text in texts.split(" | "):
            compare(extended(f"INSERT INTO v VALUES ($1::{kind}, ARRAY[[$1], [NULL]]::{kind}[])", text.encode()) + SYNC)
        columns = "a" if kind in ("hstore", "citext") else "abc"  # their arrays contain OIDs that differ
        table = f"v ({', '.join(columns)})"
        for code, name in enumerate(("text", "binary")):
            for column in columns:
                answer = compare(extended(f"SELECT {column} FROM v", wanted=code) + SYNC)
                for value in {body[6:] for what, body in answer if what == b"D"}:
                    cast = kind if column == "a" else f"{kind}[]"
                    compare(extended(f"SELECT $1::{cast}", value, given=code) + SYNC)
            data = b"".join(body for what, body in compare(f"COPY {table} TO STDOUT (FORMAT {name})") if what == b"d")
            compare(copy_in(f"COPY {table} FROM STDIN (FORMAT {name})", *[bytes([one]) for one in data]))
        compare("SELECT * FROM v; DROP TABLE v")


COPIES = [
    ("t FROM STDIN", b"".join(b"%d\t3000\n" % number for number in range(10, 3001))),
    ("t FROM STDIN", b"6\t\\N\n7\t8\n"),
    ("t FROM STDIN", b""),
    ("public.t (id) FROM STDIN", b"6\n6\n"),
    ("t (id) FROM STDIN", b"6\r\n\\.\r\nx"),
    ("t (id, id) FROM STDIN", b"7\t7"),
    ("t (id) FROM STDIN", b"1.5"),
    ("t (no) FROM STDIN", b""),
    ("no FROM STDIN", b""),
    ("t FROM STDIN BINARY", b"not the signature of the format"),
    ("t FROM STDIN (FORMAT csv, HEADER match)", b"up,id\n"),
    ("t FROM STDIN WITH DELIMITER AS ';' CSV HEADER", b"x\n7;"),
    ("t FROM STDIN (QUOTE 'x')", b""),
    ("w (d, m, c) FROM STDIN", b"1.005\tglad\tx"),
    ("w (n, at) FROM STDIN", b"70\t2020-01-01 00:00:00.12345"),
    ("w (m) FROM STDIN", b"mad"),
    ("w (s) FROM STDIN", b"far too long"),
    ("w (s) FROM STDIN", b"\\000"),
    ("w (twice) FROM STDIN", b"1"),
]


def test_copy_is_one_statement(compare):
    compare("""CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.j = '1'; RETURN NEW; END$$;
        CREATE TRIGGER f BEFORE INSERT ON w FOR EACH ROW EXECUTE FUNCTION f()""")
    for text, data in COPIES:
        compare(copy_in(f"COPY {text}", data))
    compare(query("COPY t FROM STDIN") + message(b"d", b"8\t1\n") + message(b"f", b"no\0"))
    compare("BEGIN ISOLATION LEVEL SERIALIZABLE")
    for data in (b"8", b"9"):
        compare(copy_in("COPY t (id) FROM STDIN; SELECT count(*) FROM t", data))
    compare("COMMIT; COPY w TO STDOUT CSV HEADER FORCE QUOTE *; COPY (DELETE FROM w RETURNING n, s) TO STDOUT")


@pytest.mark.parametrize(
    "options", ["", "DELIMITER ',' NULL 'x'", "CSV", "CSV ESCAPE '\\' NULL 'x' FORCE NULL a FORCE NOT NULL b"]
)
def test_generated_lines_of_copy(compare, options):
    rng = random.Random(options)
    words = [
        b'"',
        b'""',
        b'"x"',
        b"\\",
        b"\\\\",
        b"\\N",
        b"\\n",
        b"\\x41",
        b"\\101",
        b"x",
        b" ",
        b",",
        b"\n",
        b'"\r,\n"',
    ]
    delimiter = b"," if options else b"\t"
    compare("CREATE TABLE v (a text, b text)")
    for _ in range(sized(quick=25, soak=2_000)):
        line = delimiter.join(b"".join(rng.choices(words, k=rng.randrange(4))) for _ in "ab")
        data = (line + rng.choice([b"\n", b"\r\n", b"\r"])) * 2
        cut = rng.randrange(len(data))
        compare(copy_in(f"COPY v FROM STDIN {options}", data[:cut], data[cut:]))
        compare(f"COPY (DELETE FROM v RETURNING *) TO STDOUT {options.partition('FORCE')[0]}")
