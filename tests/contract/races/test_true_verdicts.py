"""A check inside one statement can race, a correct cure holds, and the card says in plain words what went wrong."""

import asyncio
import contextlib
from functools import partial

import httpx
import psycopg
import psycopg2
import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

from quorate.races import crash, race
from quorate.races.cluster import SimCluster
from tests.contract.races.test_drivers import READ, deposit, expect, twice
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

ONLY_ONE = "INSERT INTO account (balance) SELECT 5 WHERE NOT EXISTS (SELECT 1 FROM account WHERE balance = 5)"
LIMIT = """CREATE FUNCTION at_most_three() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN IF (SELECT count(*) FROM account) >= 3 THEN RETURN NULL; END IF; RETURN NEW; END';
    CREATE TRIGGER at_most_three BEFORE INSERT ON account FOR EACH ROW EXECUTE FUNCTION at_most_three()"""
OPEN = f"CREATE FUNCTION open() RETURNS void LANGUAGE sql AS '{ONLY_ONE}'"


@contextlib.contextmanager
def autocommit(url, driver=psycopg):
    with contextlib.closing(driver.connect(url)) as connection:
        connection.autocommit = True
        yield connection.cursor()


def alone(url, statement, driver=psycopg):
    with autocommit(url, driver) as cursor:
        cursor.execute(statement)


CHECKS = [
    ("refuted", psycopg, "", ONLY_ONE),
    ("refuted", psycopg2, LIMIT, "INSERT INTO account (balance) VALUES (5)"),
    ("refuted", psycopg, OPEN, "SELECT open()"),
    (
        "held",
        psycopg,
        "CREATE UNIQUE INDEX ON account (balance) WHERE balance = 5",
        f"{ONLY_ONE} ON CONFLICT DO NOTHING",
    ),
    ("held", psycopg2, "", "UPDATE account SET balance = balance + 1 WHERE id IN (SELECT min(id) FROM account)"),
]


@pytest.mark.parametrize("case", search(CHECKS, quick_count=2))
def test_a_check_inside_one_statement_can_race(url, sql, case):
    verdict, driver, schema, statement = case
    sql(schema)

    words = ["account has 1 row too many", "does not see uncommitted rows"] if verdict == "refuted" else []
    expect(verdict, twice(partial(alone, url, statement, driver)), *words)


def test_a_statement_with_a_check_keeps_its_error_and_the_transaction_of_its_driver(url, sql):
    def request():
        with autocommit(url, psycopg2) as cursor:
            with pytest.raises(psycopg2.DataError):
                cursor.execute("INSERT INTO account (balance) SELECT 1 / balance FROM account")
            with contextlib.suppress(KeyError), cursor.connection:
                cursor.execute(ONLY_ONE)
                raise KeyError
            cursor.execute("UPDATE account SET balance = 1 WHERE id = 1")

    def has_two_accounts():
        return len(psycopg.connect(url).execute("TABLE account").fetchall()) == 2

    expect("held", twice(request, invariant=has_two_accounts, switches=1))


def add_if_unchanged(url, saved, lost, *, logs_the_loss=False):
    with autocommit(url) as cursor:
        [(balance,)] = cursor.execute(READ)
        if cursor.execute(f"UPDATE account SET balance = {balance + 1} WHERE (id, balance) = (1, {balance})").rowcount:
            return saved(balance + 1)
        if logs_the_loss:
            cursor.execute("UPDATE account SET balance = -1 WHERE id = 2")
        return lost(balance + 1)


def status(number):
    return lambda balance: httpx.Response(number, json={"balance": balance})


ANSWERS = [
    ("held", status(200), status(409)),
    ("refuted", status(200), status(200)),
    ("refuted", lambda _: 200, lambda _: 500),
    ("refuted", status(200), status(500)),
    ("held", lambda _: True, lambda _: False),
    ("held", int, lambda _: None),
    ("refuted", int, lambda balance: balance + 7),
    ("refuted", int, lambda _: 1 / 0),
    ("held", status(302), status(200)),
    ("held", lambda _: {"ok": True}, lambda _: {"ok": False}),
    ("refuted", lambda _: None, lambda _: None),
]


@pytest.mark.parametrize("case", search(ANSWERS, quick_count=3))
def test_a_version_check_holds_only_if_the_loser_is_told(url, sql, case):
    verdict, saved, lost = case

    expect(verdict, twice(partial(add_if_unchanged, url, saved, lost)))


def test_a_refused_request_that_writes_is_a_finding(url, sql):
    expect("refuted", twice(partial(add_if_unchanged, url, status(200), status(409), logs_the_loss=True)))


@pytest.mark.parametrize("request_count", search([2, 3], quick_count=1))
def test_nowait_holds_if_it_is_caught(url, sql, request_count):
    def request():
        try:
            deposit(psycopg, url, read=f"{READ} FOR UPDATE NOWAIT")
        except psycopg.errors.LockNotAvailable:
            return httpx.Response(503)
        return httpx.Response(200)

    expect("held", race(*[request] * request_count, switches=1), "is refused and has no effect")


def test_a_reader_that_fails_in_a_gap_is_not_refused(url, sql):
    def replace():
        alone(url, "DELETE FROM account WHERE id = 1")
        alone(url, "INSERT INTO account VALUES (1, 0)")

    def show():
        with autocommit(url) as cursor:
            return httpx.Response(200 if cursor.execute(READ).rowcount else 404)

    expect("refuted", race(replace, show), "Race: request 2 gets 404. One after the other, it gets 200.")


def test_a_serialization_failure_refutes_only_on_request(url, sql):
    request = partial(deposit, psycopg, url, before="SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")

    expect("held", twice(request), "was made again")
    expect("refuted", twice(request, retry_conflicts=False), "a serialization failure, and nothing retries it", "40001")


@pytest.mark.long
def test_a_serialization_failure_is_named_behind_the_500_of_a_framework(url, sql):
    def request():
        try:
            deposit(psycopg, url, before="SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        except psycopg.Error:
            return httpx.Response(500)
        return httpx.Response(200)

    expect("refuted", twice(request), "fails with a serialization failure")


def test_the_card_tells_what_happened_and_marks_the_read_that_decided(url, sql):
    def redeem():
        with autocommit(url) as cursor:
            cursor.execute("SELECT * FROM account WHERE id = 1")
            if cursor.execute(READ).fetchone() != (0,):
                return httpx.Response(409)
            cursor.execute("SELECT id FROM account WHERE id = 1")
            cursor.execute("SELECT * FROM account WHERE balance = 9")
            cursor.execute("DELETE FROM account WHERE balance = 9")
            cursor.execute("UPDATE account SET balance = 1 WHERE id = 1")
            cursor.execute("INSERT INTO account (balance) VALUES (5)")
            return httpx.Response(200)

    card = twice(redeem, schedule="1x5,2x9")

    lines = str(card).splitlines()
    assert lines[0] == (
        "Race: both requests get 200, and account has 1 row too many. One after the other, the second request gets 409."
    )
    assert "serial order" not in str(card)
    assert ["request", "1", "request", "2"] in [line.split() for line in lines]
    [marked] = [index for index, line in enumerate(lines) if line.endswith("<-- stale read")]
    assert lines[marked + 1] == f"    {READ}"
    assert list(card.refuted) == ["the outcome is that of a serial order"]


def test_a_write_before_the_stale_read_is_marked_as_not_committed(url, sql):
    card = twice(partial(deposit, psycopg, url), schedule="1x3,2x2")

    assert str(card).index("<-- not committed before the read below") < str(card).index("<-- stale read")


def test_the_card_of_a_crash_tells_what_is_left(url, sql):
    def open_two():
        alone(url, "INSERT INTO account (balance) VALUES (5)")
        alone(url, "INSERT INTO account (balance) VALUES (6)")

    expect("refuted", crash(open_two), "Crash: if the process of request 1 dies at", "account has 1 row too few.")


@pytest.mark.parametrize(("verdict", "clause"), [("refuted", ""), ("held", "FOR UPDATE")])
def test_an_asynchronous_engine_is_followed(url, sql, verdict, clause):
    async def add():
        async with engine.begin() as connection:
            balance = await connection.scalar(text(f"{READ} {clause}"))
            await connection.execute(text(f"UPDATE account SET balance = {balance + 1} WHERE id = 1"))

    engine = create_async_engine(url.replace("postgresql", "postgresql+psycopg", 1))

    expect(verdict, twice(lambda: asyncio.run(add())))


def test_the_node_starts_only_for_code_that_uses_it(url, sql, monkeypatch, tmp_path):
    def start(cluster):
        (tmp_path / "started").touch()
        real(cluster)

    real = SimCluster.start
    monkeypatch.setattr(SimCluster, "start", start)
    monkeypatch.setattr("quorate.races.fixtures._can_answer", lambda _: False)  # the clients of other tests

    expect("refuted", twice(partial(deposit, psycopg, url)))
    assert not (tmp_path / "started").exists()

    expect("held", twice(lambda db: db.increment("n")))
    assert (tmp_path / "started").exists()
