"""Real clients get from the port what they get from PostgreSQL."""

import asyncio
import contextlib
import io
import subprocess
import sys
from datetime import UTC, datetime
from decimal import Decimal

import asyncpg
import psycopg
import psycopg2.extras
import pytest

import quorate.sql
import quorate.sync
from tests.contract.port.nodes import connect, state_of, url_of

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCHEMA = """CREATE EXTENSION hstore; CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE TABLE t (id serial PRIMARY KEY, s varchar(9), d numeric(6, 2), at timestamptz, a int[], m mood, ms mood[], h hstore)"""
ROW = ("ä", Decimal("1.5"), datetime(2020, 1, 2, tzinfo=UTC), [1, None])
ALL = "SELECT * FROM t ORDER BY id"


def with_psycopg(url):
    with psycopg.connect(url, options="-c timezone=Asia/Tokyo", prepare_threshold=0) as connection:
        cursor = connection.execute(SCHEMA, prepare=False)
        cursor.executemany("INSERT INTO t (s, d, at, a) VALUES (%s, %b, %t, %s)", [ROW, [None] * 4, ROW])
        with cursor.copy("COPY t (s, d, at, a) FROM STDIN") as copy:
            copy.write_row(ROW)
        with contextlib.suppress(psycopg.IntegrityError), connection.transaction():
            cursor.execute("UPDATE t SET id = 1")
        with connection.cursor("named", binary=True) as named:
            named.execute(ALL).scroll(1)
            return list(named), list(map(str, cursor.stream(ALL)))


def with_psycopg2(url):
    with contextlib.closing(psycopg2.connect(url)) as connection:
        cursor = connection.cursor()
        cursor.execute(SCHEMA)
        psycopg2.extras.register_hstore(connection)
        psycopg2.extras.execute_values(cursor, "INSERT INTO t (s, d, at, a, h) VALUES %s", [(*ROW, {"a": None})] * 2)
        cursor.copy_from(io.StringIO("x\tsad\n"), "t", columns=["s", "m"])
        named = connection.cursor("named", withhold=True)
        named.execute(ALL)
        connection.commit()
        rows = list(named)
        connection.reset()
        return rows


def with_asyncpg(url):
    async def main():
        async with asyncpg.create_pool(url, min_size=1, max_size=1) as pool:
            await pool.execute(SCHEMA)
            await pool.executemany("INSERT INTO t (s, d, at, a, ms) VALUES ($1, $2, $3, $4, $5)", [(*ROW, ["sad"])] * 2)
            await pool.copy_records_to_table("t", records=[(*ROW, "glad")], columns=["s", "d", "at", "a", "m"])
            rows = await pool.fetch(ALL)
            await pool.execute("ALTER TABLE t ADD more int")
            rows += await pool.fetch(ALL)
            async with pool.acquire() as connection, connection.transaction(isolation="repeatable_read"):
                await connection.set_builtin_type_codec("hstore", codec_name="pg_contrib.hstore")
                await connection.execute("UPDATE t SET h = $1 WHERE m = ANY($2)", {"a": "b"}, ["glad"])
                cursor = await connection.cursor(ALL)
                await cursor.forward(1)
                return list(map(dict, rows + await cursor.fetch(5)))

    return asyncio.run(main())


def with_psql(url):
    script = f"{SCHEMA};\n\\copy t (s, d) from stdin csv\nx,1\n\\.\n\\set FETCH_COUNT 1\n{ALL};\n{ALL} \\gdesc\n"
    return subprocess.check_output(["psql", "-X", "-vON_ERROR_STOP=1", url], input=script, text=True, timeout=120)


@pytest.mark.parametrize("program", [with_psycopg, with_psycopg2, with_asyncpg, with_psql])
def test_a_client_gets_the_results_of_postgresql(program, url, peer_url):
    assert program(url) == program(peer_url)


def test_the_tools_of_postgresql_create_a_database_restore_a_dump_into_it_and_drop_it(node, peer_url):
    def tool(*command, given=None):
        return subprocess.check_output(command, input=given, text=True, timeout=120)

    with_psycopg(peer_url)
    url = url_of(node, "restored")
    tool("createdb", "--maintenance-db", url_of(node), "restored")
    tool("psql", "-X", "-vON_ERROR_STOP=1", url, given=tool("pg_dump", "--no-owner", "--no-comments", peer_url))
    text = f"SET TIME ZONE 'UTC'; INSERT INTO t DEFAULT VALUES; {ALL}"
    assert tool("psql", "-X", url, given=text) == tool("psql", "-X", peer_url, given=text)
    tool("dropdb", "--maintenance-db", url_of(node), "restored")


def test_a_result_names_the_tables_of_its_columns(url):
    with connect(url) as connection:
        result = connection.execute(SCHEMA).execute("SELECT d AS x, d + 1 FROM t AS y ORDER BY s").pgresult
        (oid,) = connection.execute("SELECT 't'::regclass::oid").fetchone()
    assert [(result.ftable(at), result.ftablecol(at)) for at in (0, 1)] == [(oid, 3), (0, 0)]


def test_databases_in_ranges_and_those_without_types_are_served(node):
    with quorate.sync.connect(f"quorate://{node.redis}") as db:
        with contextlib.closing(quorate.sql.open(db.ranges("shop"), "old")) as old:
            old.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES (1, 2.5)")
        with connect(url_of(node), dbname="shop/old") as connection:
            with connection.transaction(), connection.cursor().copy("COPY t FROM STDIN") as copy:
                copy.write_row([2, "x"])
            connection.execute("UPDATE t SET id = 3 WHERE id = 2; CALL quorate.put('old', '1')")
            assert connection.execute(ALL, binary=True).fetchall() == [(1, "2.5"), (3, "x")]
        assert db.queue("old").counts().ready == 1


PROJECT = """
from django.contrib.auth.models import User
from django.test import TestCase, TransactionTestCase

class InTransaction(TestCase):
    def test_iterator(self):
        User.objects.bulk_create(User(username=str(number)) for number in range(5))
        self.assertEqual(len(list(User.objects.iterator(2))), 5)

class Flushed(TransactionTestCase):
    reset_sequences = True
    test_iterator = test_again = InTransaction.test_iterator
"""


@pytest.mark.long
def test_the_test_runner_of_django_creates_clones_and_drops_its_databases(node, tmp_path):
    host, port = node.postgresql.host, node.postgresql.port
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "shop",
        "USER": "default",
        "HOST": host,
        "PORT": port,
    }
    apps = ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.postgres"]
    (tmp_path / "shop.py").write_text(f"DATABASES = {{'default': {database}}}\nINSTALLED_APPS = {apps}")
    (tmp_path / "test_shop.py").write_text(PROJECT)
    command = [sys.executable, "-m", "django", "test", "--settings=shop", "--parallel=2"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300, check=False)
    assert (done.returncode, "Ran 3 tests" in done.stderr) == (0, True), done.stderr[-2_000:]
    with connect(url_of(node)) as connection:
        assert state_of(connection, "DROP DATABASE test_shop") == "3D000"


def test_template1_serves_to_create_and_drop_databases_and_stays_empty(node):
    with connect(url_of(node, "template1")) as connection:
        connection.execute("""CREATE DATABASE "reset" WITH OWNER = "default" ENCODING = 'UTF8';""")
        assert connection.execute('DROP DATABASE "reset";').statusmessage == "DROP DATABASE"
        with pytest.raises(psycopg.Error, match=r"read-?only"):
            connection.execute("CREATE TABLE t (n int)")
