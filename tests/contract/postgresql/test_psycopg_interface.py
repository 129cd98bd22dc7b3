"""A program for psycopg sees the same on a connection of `pgapi`. Each case runs on both, and yields what it sees."""

import contextlib
import datetime as dt
import enum
import ipaddress
import pickle
import uuid
from decimal import Decimal
from fractions import Fraction

import psycopg
import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from psycopg import rows, sql
from psycopg.adapt import Dumper
from psycopg.types.json import Json, Jsonb, set_json_dumps, set_json_loads
from psycopg.types.numeric import FloatLoader, Int8

import quorate.sql
import quorate.sync
from quorate.api.url_parts import url_of_parts
from quorate.kernel.errors import UsageError
from quorate.sql.pgapi.connection import connect
from quorate.sql.pgapi.options import session_options

TABLE = """DROP TABLE IF EXISTS t;
CREATE TABLE t (id int PRIMARY KEY, name varchar(9) NOT NULL DEFAULT 'é', price numeric(6, 2) CHECK (price > 0));
INSERT INTO t (id) VALUES (1), (2)"""
OPTIONS = {"options": r"-c timezone=UTC -c app.firm=a\ b --lock-timeout=2s", "application_name": "shop"}
NOON = dt.datetime(2024, 7, 1, 12, tzinfo=dt.UTC)
CASES = []
case = CASES.append


def attempt(function, *args):
    try:
        result = function(*args)
    except (psycopg.Error, TypeError) as error:
        return [base.__name__ for base in type(error).__mro__ if base in vars(psycopg.errors).values()]
    return result.fetchall() if getattr(result, "description", None) else None


@case
def parameters(conn):
    values = [None, True, 7, 2**70, 1.5, Decimal("1.50"), "it's %s ?", b"\0'", memoryview(b"a"), NOON.date()]
    values += [NOON.time(), NOON.replace(tzinfo=None), dt.timedelta(1, 2), uuid.UUID(int=1), Int8(1), [[1, None]]]
    values += [Jsonb({"b": 1, "a": [None]}), Json("é"), [Jsonb(1)], ipaddress.ip_address("::1"), ["a b"], [], (1, "a")]
    for value in [*values, enum.Enum("Mood", "sad").sad, psycopg.Binary(b"\xff"), {}, object(), "a\0", [1, "a"]]:
        yield attempt(conn.execute, "SELECT %s", [value]), conn.info.transaction_status


@case
def unregistered_arrays(conn):
    conn.execute("CREATE TYPE mood AS ENUM ('sad', 'so so'); CREATE EXTENSION IF NOT EXISTS citext")
    query = """SELECT '{sad,"so so",NULL}'::mood[], '{Ab}'::citext[], '{a}'::tsvector[], '{a}'::varchar[]"""
    yield attempt(conn.execute, query)
    oid, array_oid = conn.execute("SELECT oid, typarray FROM pg_type WHERE typname = 'mood'").fetchone()
    psycopg.types.TypeInfo("mood", oid, array_oid).register(conn)
    yield attempt(conn.execute, query), conn.rollback()


@case
def types_of_results(conn):
    conn.execute("CREATE FUNCTION idle() RETURNS void LANGUAGE sql AS 'SELECT 1'")
    cursor = conn.execute("SELECT idle(), ARRAY(SELECT name FROM t), format_type('varchar'::regtype, 0)")
    yield [one.type_code for one in cursor.description], cursor.fetchall(), conn.rollback()


@case
def placeholders(conn):
    for text, params in [
        ("SELECT %(a)s + %(a)s, 7 %% 4, '%%'", {"a": 1, "unused": object()}),
        ("SELECT '%%', 7 % 4", None),
        ("SELECT '%%'", ()),
        ("SELECT %b, %t", [1, "a"]),
        ("SELECT %s / 3, %s ? %s, '{}'::jsonb?%s", [1.0, Jsonb({"a": 1}), "a", "a"]),
        ("SELECT id / %(n)s FROM t GROUP BY id / %(n)s", {"n": 5}),
        ("SELECT -id FROM t ORDER BY %s, id", [1]),
        (b"SELECT id FROM t WHERE id = ANY(%s)", [[2, 3]]),
        ("SELECT %s", [1, 2]),
        ("SELECT %(a)s", {}),
        ("SELECT %s", "a"),
    ]:
        yield attempt(conn.execute, text, params), conn.info.transaction_status


@case
def composed_statements(conn):
    literals = sql.SQL(", ").join(map(sql.Literal, ["é\\'", b"\\\0", -1, NOON.date(), Jsonb([1]), [1]]))
    query = sql.SQL("SELECT {}, {} AS {} FROM t").format(literals, sql.Placeholder("a"), sql.Identifier('é"'))
    for one in (query, query.as_string(conn), query.as_string(conn.cursor())):
        yield attempt(conn.execute, one, {"a": 1})


@case
def adapters(conn):
    class FractionDumper(Dumper):
        oid = 1700

        def dump(self, obj):
            return str(float(obj)).encode()

    conn.adapters.register_dumper(Fraction, FractionDumper)
    set_json_dumps(lambda _: "[1]", conn)
    set_json_loads(lambda text: [len(text)], conn)
    cursor = conn.cursor()
    cursor.adapters.register_loader("numeric", FloatLoader)
    for runner in (cursor, conn):
        yield attempt(runner.execute, "SELECT %s, ARRAY[1.5], %s, '1.2.3.4/8'::inet", [Fraction(1, 2), Jsonb(0)])


@case
def results(conn):
    for factory in (rows.dict_row, rows.namedtuple_row, getattr(rows, "scalar_row", rows.tuple_row)):  # from 3.2
        cursor = conn.cursor(row_factory=factory).execute("SELECT *, ARRAY[id] AS ids FROM t ORDER BY id")
        yield cursor.rowcount, list(map(tuple, cursor.description)), cursor.fetchone(), list(cursor), cursor.fetchone()
    cursor = conn.execute("SELECT 1; UPDATE t SET price = 1; SHOW app.firm; COMMIT; CREATE INDEX ON t (name)")
    for _ in range(5):
        yield cursor.rowcount, cursor.statusmessage, attempt(lambda: cursor), attempt(cursor.fetchall), cursor.nextset()
    cursor.executemany("INSERT INTO t (id) VALUES (%s) RETURNING id", [[3], [4]], returning=True)
    yield cursor.fetchall(), cursor.nextset(), cursor.fetchall(), list(cursor.stream("SELECT count(*) FROM t"))
    with conn.cursor("named") as cursor:
        yield cursor.execute("SELECT generate_series(1, 500)").fetchmany(2), len(cursor.fetchall())
    yield cursor.closed, attempt(cursor.fetchall)


@case
def errors(conn):
    for change in ("id = 1", "name = NULL", "price = 0", "id = 1 / 0", "absent = 1", "name = repeat('a', 10)"):
        with pytest.raises(psycopg.Error) as caught:
            conn.execute(f"UPDATE t SET {change}")
        error = pickle.loads(pickle.dumps(caught.value))
        names = ("sqlstate", "severity", "schema_name", "table_name", "column_name", "constraint_name")
        yield type(error).__name__, error.sqlstate, [getattr(error.diag, name) for name in names]
        yield attempt(conn.execute, "SELECT 1"), conn.info.transaction_status, conn.commit()
    yield attempt(conn.execute, "SELECT 1 / (900 - n) FROM generate_series(1, 999) AS n"), conn.info.transaction_status
    conn.close()
    yield attempt(conn.cursor), attempt(conn.commit), conn.closed, conn.info.status


@case
def notices_and_own_errors(conn):
    heard = []
    conn.add_notice_handler(lambda notice: heard.append((notice.severity, notice.message_primary)))
    for code in ("P0001", "23999", "ZZ123"):
        with pytest.raises(psycopg.Error) as caught, conn.transaction():
            conn.execute(f"DO $$ BEGIN RAISE WARNING 'a'; RAISE 'b' USING ERRCODE = '{code}', HINT = 'c'; END $$")
        diag = caught.value.diag
        yield heard, type(caught.value).__name__, diag.sqlstate, diag.message_primary, diag.message_hint


@case
def transactions(conn):
    with conn.transaction() as outer:
        conn.execute("DELETE FROM t WHERE id = 1")
        with contextlib.suppress(psycopg.DataError), conn.transaction():
            conn.execute("DELETE FROM t; SELECT 1 / 0")
        yield attempt(conn.commit), attempt(setattr, conn, "autocommit", 1), attempt(conn.execute, "SELECT id FROM t")
        with conn.transaction():
            raise psycopg.Rollback(outer)
    yield attempt(conn.cursor().executemany, "INSERT INTO t (id) VALUES (%s)", [[8], [9, 9]])
    yield attempt(conn.execute, "SELECT max(id) FROM t"), conn.rollback()
    conn.read_only = True
    conn.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
    yield attempt(conn.execute, "SHOW transaction_isolation"), attempt(conn.execute, "DELETE FROM t"), conn.rollback()
    conn.autocommit = True
    yield attempt(conn.cursor().executemany, "INSERT INTO t (id) VALUES (%s)", [[5], [1]])
    yield attempt(conn.execute, "SELECT count(*) FROM t"), conn.info.transaction_status


@case
def settings(conn):
    yield [attempt(conn.execute, f"SHOW {name}") for name in ("lock_timeout", "application_name")]
    for zone in ("SET TIME ZONE 'Asia/Tokyo'", "SET LOCAL TIME ZONE 'America/Lima'", "COMMIT", "RESET ALL"):
        conn.execute(zone)
        at, [again], day = conn.execute("SELECT %(t)s, ARRAY[%(t)s], date_trunc('day', %(t)s)", {"t": NOON}).fetchone()
        yield str(at), str(again), str(day), conn.info.parameter_status("TimeZone"), str(conn.info.timezone)
    yield conn.info.server_version // 10_000, conn.info.encoding, conn.info.vendor
    yield conn.execute("SELECT pg_backend_pid()").fetchone() == (conn.info.backend_pid,)


@case
def copies(conn):
    cursor = conn.cursor()

    def load(options, ids):
        with cursor.copy(f"COPY t FROM STDIN {options}") as copy:
            copy.set_types(["int4", "text", "numeric"])
            for number in ids:
                copy.write_row([number, "a\té\\", Decimal("1.5")])

    for options, ids in (("", range(10, 3000)), ("(FORMAT binary)", [3])):
        yield load(options, ids), cursor.rowcount, cursor.statusmessage
        for types in (None, ["int4", "text", "numeric"]):
            with cursor.copy(f"COPY (SELECT * FROM t WHERE id < %s ORDER BY 1) TO STDOUT {options}", [11]) as copy:
                if types:
                    copy.set_types(types)
                yield list(copy.rows())
    with cursor.copy("COPY t (id, name) FROM STDIN (FORMAT csv)") as copy:
        copy.write('4,"a')
        copy.write(b',b"\n')
    with cursor.copy("COPY (SELECT * FROM t WHERE id = 4) TO STDOUT (FORMAT csv, HEADER)") as copy:
        yield b"".join(copy)
    with cursor.copy("COPY t (id, name) FROM STDIN") as copy:
        copy.write_row([6, b"\xff"])
    yield attempt(conn.execute, "SELECT name FROM t WHERE id = 6")
    for ids in ([5, 1], [5, 2**40], None):
        yield attempt(load, "", ids), conn.info.transaction_status, conn.rollback()


@pytest.fixture(scope="module")
def db():
    with quorate.sync.open(":memory:") as opened:
        yield opened


@pytest.mark.parametrize("program", CASES)
def test_a_program_sees_what_it_sees_with_psycopg(program, db, postgresql_url):
    seen = []
    ours = connect(db, "app", session_options(db, OPTIONS), psycopg.adapters)
    for conn in (ours, psycopg.connect(postgresql_url, **OPTIONS)):
        with conn:
            conn.execute(TABLE)
            conn.commit()
            seen.append(list(map(repr, program(conn))))
    assert [(one, other) for one, other in zip(*seen, strict=True) if one != other] == []


def test_an_error_is_also_ours(db):
    with connect(db, "app", session_options(db, {}), psycopg.adapters) as conn, pytest.raises(quorate.sql.DataError):
        conn.execute("SELECT 1 / 0")


@pytest.mark.parametrize(
    ("hosts", "ports", "addresses"),
    [("a", "", "a:6380"), ("a, b", 7, "a:7,b:7"), ("a,::1", "1,2", "a:1,[::1]:2"), ("a:1,b", 2, "a:1,b:2")],
)
def test_hosts_and_ports_are_paired_as_in_libpq(hosts, ports, addresses):
    assert url_of_parts(hosts, ports, "a/b") == f"quorate://{addresses}/a%2Fb"


@pytest.mark.parametrize("name", ["sslmode", "channel_binding", "service", "options", "timeout"])
def test_an_option_that_cannot_be_honoured_is_refused(name):
    with pytest.raises(UsageError, match=name):
        session_options("quorate://a:1/app", {name: "require"})


def test_statements_are_spans_without_their_values(db, monkeypatch):
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(kept := InMemorySpanExporter()))
    monkeypatch.setattr("opentelemetry.trace._TRACER_PROVIDER", provider)
    with connect(db, "app", session_options(db, {}), psycopg.adapters) as conn:
        conn.execute("select 'secret', $$secret$$, %s", ["secret"])
        attempt(conn.execute, "DELETE FROM absent")
    spans = [(one.name, one.attributes["db.query.text"], one.status.is_ok) for one in kept.get_finished_spans()]
    assert spans == [("SELECT", "select ?, ?, %s", True), ("DELETE", "DELETE FROM absent", False)]
