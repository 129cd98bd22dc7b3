"""`race` and `crash` follow the statements, locks and levels of a real PostgreSQL, through both drivers."""

import asyncio
import contextlib
import io
import time
from functools import partial

import asyncpg
import psycopg
import psycopg2.extras
import psycopg2.pool
import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from quorate.kernel.errors import UsageError
from quorate.races import crash, race
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]
long = pytest.mark.long
each_driver = pytest.mark.parametrize("driver", [psycopg, psycopg2], ids=["3", "2"])

READ = "SELECT balance FROM account WHERE id = 1"
ADD = "UPDATE account SET balance = balance + 1 WHERE id = %s"


def run(driver, url, *statements):
    with driver.connect(url) as connection:
        for statement in statements:
            connection.cursor().execute(statement)


def deposit(driver, url, before="SELECT 1", read=READ, **cursor_options):
    with driver.connect(url) as connection:
        connection.cursor().execute(before)
        cursor = connection.cursor(**cursor_options)
        cursor.execute(read)
        [(balance,)] = cursor
        connection.cursor().execute("UPDATE account SET balance = %s WHERE id = 1", [balance + 10])


def expect(verdict, card, *words):
    assert card.verdict == verdict, str(card)
    assert all(word in " ".join(str(card).split()) for word in words), str(card)


def twice(request, **options):
    return race(request, request, **options)


DEPOSITS = [
    ("held", {"read": f"{READ} FOR UPDATE"}),
    ("refuted", {}),
    ("refuted", {"name": "on_the_server"}),
    ("held", {"name": "on_the_server", "read": f"{READ} FOR UPDATE"}),
    ("held", {"before": "SELECT pg_advisory_xact_lock(1)"}),
    ("held", {"before": "SELECT pg_advisory_lock(1)"}),
    ("refuted", {"before": "SELECT pg_try_advisory_lock(1)"}),
    ("held", {"before": "LOCK TABLE account"}),
    ("held", {"before": "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"}),
    ("refuted", {"read": f"{READ} FOR UPDATE NOWAIT"}),
]


@each_driver
@pytest.mark.parametrize("case", search(DEPOSITS, quick_count=1))
def test_a_deposit_holds_only_with_a_lock_or_a_snapshot(driver, url, sql, case):
    verdict, options = case

    expect(verdict, twice(partial(deposit, driver, url, **options)))

    assert sql("TABLE account").fetchall() == [(1, 0), (2, 0)]


@pytest.mark.parametrize("driver", search(["psycopg2", "psycopg"], quick_count=1))
@pytest.mark.parametrize("case", search([("SERIALIZABLE", "held"), ("REPEATABLE READ", "refuted")], quick_count=1))
def test_write_skew_needs_the_highest_level(url, sql, driver, case):
    def withdraw(number):
        with Session(engine) as session, session.begin():
            if session.scalar(text("SELECT sum(balance) FROM account")) >= 0:
                session.execute(text("UPDATE account SET balance = -1 WHERE id = :id"), {"id": number})

    engine = create_engine(url.replace("postgresql", f"postgresql+{driver}", 1), isolation_level=case[0])
    with Session(engine) as own:
        assert own.scalar(text(READ)) == 0
        expect(case[1], race(partial(withdraw, 1), partial(withdraw, 2)))
        assert own.scalar(text(READ)) == 0
    engine.dispose()


@long
def test_a_deadlock_within_executemany_refutes(url, sql):
    def add(*numbers):
        with pool.getconn() as connection, connection.cursor(cursor_factory=psycopg2.extras.DictCursor) as cursor:
            cursor.executemany(ADD, [[number] for number in numbers])
            assert cursor.rowcount == 2

    pool = psycopg2.pool.ThreadedConnectionPool(1, 1, url)
    expect("refuted", race(partial(add, 1, 2), partial(add, 2, 1)), "Deadlock", "same order")
    pool.closeall()


@long
@each_driver
@pytest.mark.parametrize("way", ["copy", "many", "function", "trigger"])
def test_every_way_to_write_is_a_point_and_is_put_back(driver, url, sql, way):
    def fill():
        with driver.connect(url) as connection, connection.cursor() as cursor:
            cursor.execute("SELECT count(*) FROM account")
            if cursor.fetchone() != (2,):
                return
            if way == "many":
                cursor.executemany("INSERT INTO account (balance) VALUES (%s)", [[1], [2]])
            elif way == "function":
                cursor.execute("SELECT open()")
            elif way == "trigger":
                cursor.execute("INSERT INTO door VALUES (1)")
            elif driver is psycopg2:
                cursor.copy_from(io.StringIO("5\n"), "account", columns=["balance"])
            else:
                with cursor.copy("COPY account (balance) FROM STDIN") as copy:
                    copy.write_row([5])

    sql("""CREATE FUNCTION open() RETURNS void LANGUAGE sql AS 'INSERT INTO account (balance) VALUES (5)';
        CREATE FUNCTION knock() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM open(); RETURN NULL; END';
        CREATE TABLE door (n int); CREATE TRIGGER knock BEFORE INSERT ON door FOR EACH ROW EXECUTE FUNCTION knock()""")

    expect("refuted", twice(fill), "too many")

    assert sql("SELECT count(*), nextval('account_id_seq') FROM account").fetchall() == [(2, 3)]


@pytest.mark.parametrize("driver", search([psycopg, psycopg2], quick_count=1))
def test_a_crash_rolls_back_and_frees_the_locks(driver, url, sql):
    request = partial(run, driver, url, "SELECT pg_advisory_lock(1)", f"{ADD % 1} AND balance = 0")

    expect("held", crash(request, retry=True))


@long
@each_driver
def test_a_crash_between_two_commits_refutes(driver, url, sql):
    expect("refuted", crash(partial(run, driver, url, ADD % 1, "COMMIT", ADD % 2)))


@long
@each_driver
def test_the_reply_to_a_commit_is_lost_as_an_error_of_the_driver(driver, url, sql):
    def add():
        try:
            run(driver, url, ADD % 1)
        except driver.OperationalError:
            run(driver, url, ADD % 1)

    def is_once():
        return psycopg.connect(url).execute(READ).fetchone()[0] <= 1

    expect("refuted", crash(add, invariant=is_once), "drop@")


@long
def test_a_polling_lock_holds_with_fresh_globals_and_a_fixed_clock(url, sql):
    calls = []

    def request():
        calls.append(time.time())
        assert len(calls) <= 2
        with psycopg.connect(url, autocommit=True) as connection:
            while not connection.execute("SELECT pg_try_advisory_lock(1)").fetchone()[0]:
                time.sleep(30)
            deposit(psycopg, url)

    expect("held", twice(request))


@pytest.mark.parametrize(
    "way", search(["asyncpg", "async copy", "shared 3", "shared 2", "pipeline", "schema", "bare cursor"], quick_count=1)
)
@pytest.mark.promise("A search of nothing does not pass")
def test_what_is_not_observed_gives_no_verdict(url, sql, way):
    ways = {
        "asyncpg": lambda: asyncio.run(asyncpg.connect(url)),
        "async copy": lambda: asyncio.run(psycopg.AsyncConnection.connect(url)).cursor().copy("COPY account TO STDOUT"),
        "shared 3": lambda: sql(ADD % 2),
        "shared 2": lambda: shared.cursor().execute(ADD % 2),
        "pipeline": lambda: psycopg.connect(url).pipeline(),
        "schema": lambda: run(psycopg, url, "SELECT 1; DROP TABLE account"),
        "bare cursor": lambda: psycopg2.extensions.cursor(psycopg2.connect(url)).execute(f"{ADD % 2}; COMMIT"),
    }

    def request():
        run(psycopg, url, ADD % 1)
        with contextlib.suppress(Exception):
            ways[way]()

    with contextlib.closing(psycopg2.connect(url)) as shared:
        expect("unknown", twice(request))
        shared.cursor().execute(READ)
    assert sql("TABLE account").fetchall() == [(1, 0), (2, 0)]


def test_a_database_without_test_in_its_name_needs_permission(url):
    request = partial(run, psycopg, psycopg.conninfo.make_conninfo(url, dbname="postgres"), "SELECT 1")

    with pytest.raises(UsageError, match="allow_database='postgres'"):
        race(request)
    expect("unknown", race(request, allow_database="postgres"), "no run has written")


def test_uncommitted_fixtures_are_refused(url, sql):
    sql(f"BEGIN; {ADD % 2}")

    with pytest.raises(UsageError, match=r"commit them before \S*test_drivers.py:\d+"):
        twice(partial(deposit, psycopg, url))


@long
@pytest.mark.parametrize("statement", ["NOTIFY paid", "SELECT pg_notify('paid', '1')"])
def test_a_notification_is_reported_as_left_out(url, sql, statement):
    expect("held", twice(partial(run, psycopg, url, ADD % 1, statement)), "left out the messages of notify")
