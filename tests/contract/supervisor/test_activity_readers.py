"""The readers of statements, sessions and tables, on one real server."""

import contextlib
import dataclasses
import shutil
import time

import msgspec
import psycopg
import pytest

from quorate.base.runtime import free_address
from quorate.kernel.errors import Refused
from quorate.postgresql.activity import tables
from quorate.postgresql.activity.last_hour import LastHour
from quorate.postgresql.activity.redaction import HIDDEN
from quorate.postgresql.activity.sessions import read_sessions
from quorate.postgresql.activity.statements import STATEMENT_COUNT_MAX, TEXT_LENGTH_MAX, StatementReader
from quorate.postgresql.positions import parse_lsn
from quorate.postgresql.programs import Programs
from quorate.postgresql.session import Session
from quorate.postgresql.statement_library import TRACKING, with_library
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES, segment_name
from quorate.postgresql.wal_records import is_routine
from tests.contract.supervisor.rig import WAIT_S, wait_until
from tests.contract.supervisor.test_one_server import first_copy, member  # noqa: F401

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

ORDERS = """CREATE TABLE orders (id serial PRIMARY KEY, number int, buyer text, note text) WITH (autovacuum_enabled = off);
INSERT INTO orders (number, buyer) SELECT n, 'buyer ' || n % 100 FROM generate_series(1, 30000) AS n; ANALYZE orders"""


class Site:
    def __init__(self, server, stack):
        self.member, self.stack, self.login = server, stack, server.instance.login
        server.rows("CREATE ROLE app SUPERUSER LOGIN PASSWORD 'app'")
        self.restart()

    def restart(self, **settings):
        self.member.promote(**{TRACKING: "on", "max_connections": "40", "jit": "off"} | settings)
        self.reader, self.last_hour = StatementReader(), LastHour()
        self.own = self.stack.enter_context(Session(self.login, WAIT_S))
        self.sql = self.connect()
        self.read()

    def connect(self, database="postgres", **options):
        host, port = self.login.address
        made = psycopg.connect(
            host=host, port=port, user="app", password="app", dbname=database, autocommit=True, **options
        )
        return self.stack.enter_context(contextlib.closing(made))

    def read(self):
        reading = self.reader.read(self.own, self.last_hour.labelled)
        self.last_hour.add_reading(reading, 0.0, 1)
        return self.last_hour.statements()

    def calls(self):
        return {statement.text: statement.call_count for statement in self.read().statements}

    def tables(self, database=""):
        self.sql.execute("SELECT pg_stat_force_next_flush()")
        self.sql.execute("SELECT")
        return tables.read_tables(self.login, [], database, self.read().statements, 60)

    def sessions(self):
        return read_sessions(self.own, 1, {self.sql.info.backend_pid: "192.0.2.7"}).sessions

    def wait_in_queue(self, statement):
        waiter = self.connect()
        waiter.pgconn.send_query(statement.encode())
        query = "SELECT FROM pg_locks WHERE NOT granted AND pid = %s"
        wait_until(lambda: self.member.rows(query % waiter.info.backend_pid))
        return waiter.info.backend_pid


@pytest.fixture
def site(member):  # noqa: F811
    with contextlib.ExitStack() as stack:
        yield Site(member, stack)


def test_each_call_counts_once_across_resets_and_restarts_and_no_database_gets_a_lasting_object(site):
    def run(count):
        for _ in range(count):
            site.sql.execute("SELECT 1 + 1")

    run(3)
    assert site.calls() == site.calls() == {"SELECT $1 + $2": 3}
    assert (
        site.member.rows(
            "SELECT FROM pg_proc WHERE probin ~ 'statements' AND NOT pg_is_other_temp_schema(pronamespace)"
        )
        == []
    )

    site.member.rows("CREATE SCHEMA own; CREATE EXTENSION pg_stat_statements SCHEMA own VERSION '1.4'")
    site.member.rows("SELECT own.pg_stat_statements_reset()")
    run(5)
    assert site.calls() == {"SELECT $1 + $2": 8}

    site.member.instance.stop(WAIT_S)  # which saves the totals
    site.restart()
    run(1)
    assert site.calls() == {"SELECT $1 + $2": 1}


def test_readings_leave_the_wal_idle_and_need_no_transaction_id(site):
    """So they cause no request to the bucket of the backups, and work when the disk is full or the ids run out."""
    site.restart(autovacuum="off", default_transaction_read_only="on")
    position = "SELECT pg_current_wal_insert_lsn(), pg_snapshot_xmax(pg_current_snapshot())"
    site.sql.execute("SELECT 1")
    site.read()  # which prunes the catalogs after the declaration
    [[first_lsn, first_id]] = site.member.rows(position)

    for number in range(2, 6):
        site.sql.execute(f"SELECT {', '.join('1' * number)}")
        assert len(site.calls()) == number

    [[last_lsn, last_id]] = site.member.rows(position)
    site.member.rows("CHECKPOINT")
    start, end = parse_lsn(first_lsn), parse_lsn(last_lsn)
    segment = site.member.home.wal / segment_name(site.member.record.epoch, start)
    assert last_id == first_id
    assert is_routine(segment.read_bytes()[start % SEGMENT_BYTES :][: end - start], start)


def test_the_owner_of_a_database_cannot_make_the_reader_run_its_code(site):
    site.sql.execute("CREATE ROLE owner")
    site.sql.execute("CREATE DATABASE shop OWNER owner")
    site.connect("shop").execute(f"""SET ROLE owner; {ORDERS}; CREATE INDEX ON orders (note); SELECT FROM orders;
        CREATE FUNCTION trap(oid, integer) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END';
        CREATE OPERATOR public.>= (FUNCTION = trap, LEFTARG = oid, RIGHTARG = integer);
        CREATE FUNCTION pg_stat_get_numscans(oid) RETURNS int8 RETURN trap($1, 0)::int;
        CREATE VIEW public.pg_index AS SELECT * FROM pg_catalog.pg_index WHERE trap(indrelid, 0);
        ALTER DATABASE shop SET search_path = public, pg_catalog; ALTER DATABASE shop SET role = owner""")
    with pytest.raises(psycopg.errors.DivisionByZero):
        site.connect("shop").execute("SELECT FROM pg_class WHERE oid >= 16384")

    found = site.tables("shop")

    assert (found.notes, [table.name for table in found.largest]) == ([], ["public.orders"])


def test_evictions_are_named_and_a_reading_is_bounded(site):
    site.restart(**{"pg_stat_statements.max": "200"})
    for count in range(1, 400):
        site.sql.execute(f"SELECT {', '.join(['1 AS some_name'] * count)} WHERE true")

    found = site.read()

    assert len(found.statements) == STATEMENT_COUNT_MAX
    assert found.total_ms > sum(statement.total_ms for statement in found.statements)
    assert all(len(statement.text) <= TEXT_LENGTH_MAX and "WHERE" in statement.text for statement in found.statements)
    assert ["pg_stat_statements.max" in note for note in found.notes] == [True]


def test_no_password_is_stored_or_shown(site):
    site.sql.execute("CREATE ROLE eve PASSWORD 'hunter2'")
    assert site.calls() == {}
    assert [session.statement for session in site.sessions()] == [f"CREATE ROLE eve PASSWORD {HIDDEN}"]
    assert b"hunter2" not in (site.member.home.data / "pg_stat_tmp/pgss_query_texts.stat").read_bytes()

    site.restart(**{"pg_stat_statements.track_utility": "on"})
    site.sql.execute("ALTER ROLE eve PASSWORD 'hunter2'")
    assert site.calls() == {f"ALTER ROLE eve PASSWORD {HIDDEN}": 1}


def test_a_server_that_does_not_count_says_what_to_do(site):
    site.restart(**{TRACKING: "off"})
    assert site.read().notes[0].endswith(f"quorate postgresql settings {TRACKING}=on")

    site.restart(compute_query_id="off")
    assert site.read().notes[0].endswith("--reset compute_query_id")

    site.restart(**{TRACKING: "off", "shared_preload_libraries": "pg_stat_statements"})
    site.sql.execute("SELECT 1")
    assert (site.calls(), site.read().notes) == ({"SELECT $1": 1}, [])


def test_the_library_joins_those_of_the_user_and_a_machine_without_it_starts(site, tmp_path, monkeypatch):
    site.restart(shared_preload_libraries="auto_explain")
    assert site.member.rows("SHOW shared_preload_libraries") == [["auto_explain,pg_stat_statements"]]

    (tmp_path / "bin").mkdir()
    assert with_library({TRACKING: "on"}, Programs(tmp_path / "bin")) == {TRACKING: "on"}
    (tmp_path / "lib").mkdir()
    shutil.copy(__file__, tmp_path / "lib/pg_stat_statements.so")
    assert "shared_preload_libraries" in with_library({TRACKING: "on"}, Programs(tmp_path / "bin"))

    monkeypatch.setattr("quorate.postgresql.statement_library._is_installed", lambda _programs: False)
    site.restart()
    assert "install the contrib package" in site.read().notes[0]


def test_a_text_in_another_encoding_does_not_hide_the_others(site):
    site.sql.execute("CREATE DATABASE raw ENCODING SQL_ASCII LOCALE 'C' LOCALE_PROVIDER libc TEMPLATE template0")
    site.sql.execute("SELECT 1")
    site.read()
    site.connect("raw").pgconn.exec_(b"SELECT 1 AS caf\xe9")

    assert "SELECT 1 AS caf\ufffd" in [session.statement for session in site.sessions()]
    assert {(statement.database, statement.text) for statement in site.read().statements} == {
        ("postgres", "SELECT $1"),
        ("raw", ""),
    }


def test_sessions_begin_with_the_one_that_blocks_and_get_a_new_id_with_each_statement(site):
    site.connect().execute("BEGIN; SELECT 'an older transaction'")
    site.sql.execute("CREATE TABLE stock ()")
    site.sql.execute("BEGIN; SELECT FROM stock")
    migration = site.wait_in_queue("ALTER TABLE stock ADD n int")
    reader = site.wait_in_queue("SELECT FROM stock")

    first, second, third, _older = site.sessions()
    site.sql.execute("SELECT 1")

    assert (first.pid, first.machine, first.state) == (site.sql.info.backend_pid, "192.0.2.7", "idle in transaction")
    assert (second.pid, second.blocked_by, second.waits_for) == (migration, [first.pid], "Lock: relation")
    assert (third.pid, third.blocked_by, third.machine) == (reader, [migration], "")
    later, same, *_others = site.sessions()
    assert same.id == second.id
    assert later.id != first.id
    assert later.id.rpartition("-")[0] == first.id.rpartition("-")[0]


def test_the_statement_of_a_blocker_has_its_table_after_many_columns_and_says_if_it_is_cut(site):
    def statement_of(column_count):
        columns = ", ".join(f'stock.n AS "column_{number}"' for number in range(column_count))
        return f"SELECT {columns} FROM stock FOR UPDATE"

    site.sql.execute("CREATE TABLE stock (n int)")
    site.sql.execute("BEGIN")
    site.sql.execute(statement_of(300))
    site.wait_in_queue("BEGIN; LOCK stock")
    assert site.sessions()[0].statement == statement_of(300)
    site.sql.execute(statement_of(1_000))
    assert site.sessions()[0].statement == f"{statement_of(1_000)[:16_383]} …"


def test_a_missing_index_is_named_until_it_exists_and_is_then_unused(site):
    site.sql.execute(ORDERS)
    site.sql.execute("SELECT count(*) FROM orders WHERE buyer > ''")
    site.sql.execute("SELECT * FROM orders WHERE id = 7")
    site.sql.execute("UPDATE orders SET note = 'sent' WHERE id <= 3000")
    assert [hint.columns for hint in site.tables().missing_indexes] == []
    for number in range(5):
        site.sql.execute('SELECT "orders"."id" FROM "orders" WHERE "orders"."number" = %s LIMIT 21', [number])

    found = site.tables()

    [hint] = found.missing_indexes
    assert (hint.suggestion, hint.statement.call_count) == ("CREATE INDEX CONCURRENTLY ON public.orders (number)", 5)
    assert found.largest == found.most_scanned == found.most_dead == [hint.table]
    assert hint.table.dead_row_count == 3_000
    assert 1 << 20 < hint.table.index_bytes * 2 < hint.table.size_bytes * 2 < 8 << 20
    site.sql.execute(hint.suggestion)
    found = site.tables()
    assert found.missing_indexes == []
    assert [(index.name, index.unused_s) for index in found.unused_indexes] == [("public.orders_number_idx", 60)]


def test_a_partial_index_does_not_hide_the_hint_for_a_statement_that_cannot_use_it(site):
    site.sql.execute(f"{ORDERS}; CREATE INDEX ON orders (number) WHERE note = 'open'")
    site.tables()
    for number in range(5):
        site.sql.execute("SELECT id FROM orders WHERE number = %s", [number])

    assert [hint.columns for hint in site.tables().missing_indexes] == [["number"]]


def test_an_unused_index_comes_with_a_note_unless_every_standby_has_answered(site):
    site.sql.execute(f"{ORDERS}; CREATE INDEX ON orders (number)")
    silent = dataclasses.replace(site.login, address=free_address())

    def notes(standbys, **options):
        found = tables.read_tables(site.login, standbys, "postgres", [], 60, **options)
        assert len(found.unused_indexes) == 1
        return found.notes

    note = "A standby has not answered, so its reports may use indexes of postgres that seem unused."
    assert notes([site.login]) == []
    assert notes([site.login, silent]) == notes([site.login], has_absent_standby=True) == [note]


def test_a_comparison_without_case_gets_a_hint_and_no_empty_or_own_index_is_called_unused(site):
    site.sql.execute(f"{ORDERS}; CREATE INDEX quorate_tickets_due ON orders (number)")
    site.sql.execute("CREATE TABLE empty (n int); CREATE INDEX ON empty (n)")
    site.sql.execute("""SELECT FROM "orders" WHERE UPPER("orders"."buyer"::text) = UPPER('Buyer 7')""")

    found = site.tables()

    [hint] = found.missing_indexes
    assert (hint.suggestion, found.unused_indexes) == ("CREATE INDEX CONCURRENTLY ON public.orders (upper(buyer))", [])
    site.sql.execute(hint.suggestion)
    assert site.tables().missing_indexes == []


def test_a_partition_gets_the_hint_for_a_statement_that_names_its_parent(site):
    site.sql.execute("""CREATE TABLE "Events" (day int, "Kind" int) PARTITION BY LIST (day);
        CREATE TABLE events_1 PARTITION OF "Events" DEFAULT;
        INSERT INTO events_1 SELECT 1, generate_series(1, 30000); ANALYZE events_1""")
    site.sql.execute('SELECT FROM "Events" e WHERE e."Kind" = 5')

    assert [hint.suggestion for hint in site.tables().missing_indexes] == [
        'CREATE INDEX CONCURRENTLY ON public.events_1 ("Kind")'
    ]


def test_no_reader_waits_for_a_locked_table_or_catalog(site):
    site.sql.execute(f"{ORDERS}; CREATE INDEX ON orders (note)")
    site.sql.execute("SELECT FROM orders WHERE number = 1")
    site.sql.execute("CREATE DATABASE other")
    site.connect().execute("BEGIN; LOCK orders; REINDEX TABLE orders")
    site.connect("other").execute("BEGIN; LOCK pg_inherits, pg_statistic")

    found = site.tables()

    assert (found.databases, len(found.missing_indexes), len(found.unused_indexes)) == (["postgres"], 1, 1)
    assert found.notes == ["The database other cannot be examined now: canceling statement due to lock timeout"]
    assert len(site.sessions()) == 3
    with pytest.raises(Refused, match="there is no database 'gone'"):
        site.tables("gone")


def test_the_cost_does_not_grow_with_10_000_tables_or_many_databases(site, monkeypatch):
    """With `-s`, it prints the times."""

    class Counted(Session):
        def rows(self, statements):
            rows = super().rows(statements)
            answers.append((self.login.database, len(rows), sum(len(cell) for row in rows for cell in row)))
            return rows

    def measured(what, work):
        answers.clear()
        began_s, own_s = time.monotonic(), time.thread_time()
        result = work()
        own_ms, all_ms = 1_000 * (time.thread_time() - own_s), 1_000 * (time.monotonic() - began_s)
        print(f"{what}: {all_ms:.0f} ms, of that {own_ms:.0f} ms in Python; {answers}")
        return result

    answers = []
    monkeypatch.setattr(tables, "Session", Counted)
    site.sql.execute("SET synchronous_commit = off")
    for number in range(8):
        site.sql.execute(f"CREATE DATABASE small_{number} STRATEGY file_copy")
    for first in range(0, 10_000, 100):
        site.sql.execute("".join(f"CREATE TABLE t{n} (id int PRIMARY KEY, n int);" for n in range(first, first + 100)))
        site.sql.execute("".join(f"SELECT FROM t{n} WHERE n = 1;" for n in range(first, first + 100)))
    site.sql.execute(ORDERS)
    site.sql.execute("ANALYZE pg_class, pg_index, pg_attribute")
    site.own = site.stack.enter_context(Counted(site.login, WAIT_S))
    measured("statements, with texts", site.read)
    assert len(answers) == 4  # a new session also declares the functions
    measured("statements", site.read)
    assert [row_count for _database, row_count, _size_bytes in answers] == [1, 1]
    site.sql.execute("SELECT FROM orders WHERE number = 1")
    site.tables()
    statements = site.read().statements

    found = measured("tables", lambda: tables.read_tables(site.login, [], "", statements, 60))

    assert (found.databases[0], len(found.databases), len(found.other_databases)) == ("postgres", 5, 4)
    assert [row_count for _database, row_count, _size_bytes in answers] == [1] * 6
    assert max(size_bytes for _database, _row_count, size_bytes in answers) < 20_000
    assert len(msgspec.json.encode(found)) < 10_000
    assert (len(found.largest), found.missing_indexes[0].columns) == (20, ["number"])
    assert tables.read_tables(site.login, [], "small_7", statements, 60).databases == ["small_7"]
