"""The card blames the right statements, and names the values that its verdict does not cover."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import httpx
import psycopg
import pytest

from quorate.races import race

pytestmark = [pytest.mark.real, pytest.mark.slow]


def blamed(card):
    return sorted(text.partition(" (")[2] for _, text in card._remarks if " (request " in text)


def test_a_deadlock_is_blamed_on_the_two_statements_that_wait(url, sql):
    def transfer(source, target):
        with psycopg.connect(url) as connection:
            connection.execute(f"UPDATE account SET balance = balance - 1 WHERE id = {source}")
            connection.execute(f"UPDATE account SET balance = balance + 1 WHERE id = {target}")

    assert blamed(race(partial(transfer, 1, 2), partial(transfer, 2, 1))) == [
        "request 1): UPDATE account SET balance = balance + 1 WHERE id = 2",
        "request 2): UPDATE account SET balance = balance + 1 WHERE id = 1",
    ]


@pytest.mark.parametrize("write", ["DELETE FROM account WHERE id = 1", "UPDATE account SET balance = 1 WHERE id = 1"])
def test_a_row_that_vanishes_is_blamed_on_the_query_that_misses_it(url, sql, write):
    reread = "SELECT id FROM account WHERE id = 1 AND balance = 0"

    def show():
        with psycopg.connect(url, autocommit=True) as connection:
            if connection.execute("SELECT balance FROM account WHERE id = 1").fetchone() == (0,):
                [_] = connection.execute(reread)

    def close():
        with psycopg.connect(url) as connection:
            connection.execute(write)

    assert blamed(race(show, close)) == [f"request 1): {reread}", f"request 2): {write}"]


def test_the_thread_that_does_the_work_of_a_request_is_told_as_that_request(url, sql):
    """FastAPI runs a plain view in this way."""
    sql("CREATE TABLE member (id text PRIMARY KEY, email text UNIQUE)")

    def sign_up(name):
        with psycopg.connect(url) as connection:
            if not connection.execute("SELECT id FROM member WHERE email = 'ann'").rowcount:
                connection.execute("INSERT INTO member VALUES (%s, 'ann')", [name])

    def request(name):
        with ThreadPoolExecutor(1) as pool:
            pool.submit(sign_up, name).result()

    card = race(partial(request, "a"), partial(request, "b"))

    assert "request 1.2" not in str(card)
    assert dict(card._remarks)["row"] == "member email='ann'"
    assert dict(card._remarks)["cure"].startswith("catch IntegrityError")


def test_only_the_headers_and_messages_that_vary_are_left_out(url, sql):
    def count():
        with psycopg.connect(url, autocommit=True) as connection:
            [[n]] = connection.execute("UPDATE account SET balance = balance + 1 WHERE id = 1 RETURNING balance")
        return httpx.Response(200, headers={"ETag": str(n), "Server": "shop"}), KeyError(n), KeyError("same")

    [left_out] = race(count, count, ignore=["result 2"])._left_out

    assert left_out.endswith("these vary: result 1.0.headers.etag, result 1.1.message")


def test_a_key_that_the_code_chooses_is_not_called_chance(url, sql):
    def book(number):
        with psycopg.connect(url) as connection:
            connection.execute("LOCK TABLE account")
            connection.execute(f"INSERT INTO account SELECT {number}, 0 WHERE (SELECT count(*) FROM account) = 2")

    [left_out] = race(partial(book, 7), partial(book, 8))._left_out

    assert left_out.startswith("the numbers in account.id: the code seems to choose them")
