"""Each kind of cure, applied to its example, ends the race and changes nothing for requests that come one at a time."""

import contextlib
from functools import partial

import psycopg
import pytest
from psycopg import errors

from quorate.races import race

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

SCHEMA = """
CREATE TABLE entry (id serial PRIMARY KEY, account int, amount int, name text);
CREATE TABLE invoice (number int UNIQUE, name text UNIQUE);
ALTER TABLE account ADD name text;
INSERT INTO entry (account, amount, name) VALUES (1, 100, 'first')
"""
LOCK = "SELECT 1 FROM account WHERE id = 1 FOR UPDATE"
CONSTRAINT = "unique constraint"


def one(sql, query):
    return (sql.execute(query).fetchone() or [None])[0]


def checked_insert(check, amount="0"):
    """Return a view that inserts an entry unless a query says no, and whose cure is a lock."""

    def view(sql, number, *, is_cured):
        if is_cured:
            sql.execute(LOCK)
        if (value := one(sql, check)) is not None:
            sql.execute(f"INSERT INTO entry (account, amount) VALUES (1, {amount.format(value=value, number=number)})")

    return view


def unique_name(sql, number, *, is_cured):
    name = f"name {number // 2}"
    if one(sql, f"SELECT id FROM entry WHERE name = '{name}'") is None:
        with contextlib.suppress(errors.UniqueViolation), sql.transaction():
            sql.execute("INSERT INTO entry (name) VALUES (%s)", [name])


def get_or_create(sql, number, *, is_cured):
    name = f"name {number // 2}"
    if one(sql, f"SELECT 1 FROM invoice WHERE name = '{name}'") is None:
        with contextlib.suppress(*[errors.UniqueViolation] * is_cured), sql.transaction():
            sql.execute("INSERT INTO invoice (name) VALUES (%s)", [name])


def next_number(sql, number, *, is_cured):
    while True:
        highest = one(sql, "SELECT coalesce(max(number), 0) FROM invoice")
        with contextlib.suppress(*[errors.UniqueViolation] * is_cured), sql.transaction():
            sql.execute(f"INSERT INTO invoice (number) VALUES ({highest + 1})")
            return


def check_in_statement(sql, number, *, is_cured):
    if is_cured:
        sql.execute(LOCK)
    sql.execute("INSERT INTO entry (account, amount) SELECT 1, -70 WHERE (SELECT sum(amount) FROM entry) >= 70")


def deposit(cure, query="SELECT balance FROM account WHERE id = 1"):
    def view(sql, number, *, is_cured):
        if is_cured and cure == "F":
            sql.execute("UPDATE account SET balance = balance + 5 WHERE id = 1")
            return
        if is_cured and cure == "common row":
            sql.execute(LOCK)
        balance = one(sql, f"{query} {cure}" if is_cured and cure.startswith("FOR") else query)
        sql.execute(f"UPDATE account SET balance = {balance + 5} WHERE id = 1")

    return view


def serializable(sql, number, *, is_cured):
    while True:
        sql.execute(f"SET TRANSACTION ISOLATION LEVEL {'SERIALIZABLE' if is_cured else 'READ COMMITTED'}")
        try:
            deposit("")(sql, number, is_cured=False)
            return sql.commit()
        except errors.SerializationFailure:
            sql.rollback()


def retried(sql, number, *, is_cured):
    while True:
        sql.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        with contextlib.suppress(*[errors.SerializationFailure] * is_cured):
            return deposit("")(sql, number, is_cured=False)
        sql.rollback()


def limited(sql, number, *, is_cured):
    if one(sql, "SELECT balance FROM account WHERE id = 1") < 1:
        sql.execute(f"UPDATE account SET balance = balance + 1 WHERE id = 1 {'AND balance < 1' * is_cured}")


def edit(sql, number, *, is_cured):
    row = sql.execute("SELECT id, balance, name FROM account WHERE id = 1").fetchone()
    change = {"name": "new"} if number % 2 else {"balance": 9}
    values = change if is_cured else {"balance": row[1], "name": row[2]} | change
    sql.execute(f"UPDATE account SET {', '.join(f'{name} = %s' for name in values)} WHERE id = 1", [*values.values()])


def transfer(sql, number, *, is_cured):
    if is_cured:
        sql.execute("SELECT 1 FROM account ORDER BY id FOR UPDATE")
    for account, amount in ((1 + number % 2, -1), (2 - number % 2, 1)):
        sql.execute(f"UPDATE account SET balance = balance + {amount} WHERE id = {account}")


def reread(sql, number, *, is_cured):
    if number % 2:
        sql.execute("DELETE FROM account WHERE id = 2")
    elif one(sql, f"SELECT 1 FROM account WHERE id = 2 {'FOR UPDATE' * is_cured}"):
        [_] = sql.execute("SELECT balance FROM account WHERE id = 2")


OUTER_JOIN = "SELECT a.balance FROM account a LEFT JOIN invoice i ON i.name = a.name WHERE a.id = 1"
COMMON_ROW = "in both, first lock a common row"
# The view, and the words of the cure that it applies.
EXAMPLES = {
    "sum": (
        checked_insert("SELECT sum(amount) FROM entry WHERE account = 1 HAVING sum(amount) >= 70", "-70"),
        COMMON_ROW,
    ),
    "count": (checked_insert("SELECT count(*) FROM entry WHERE account = 1 HAVING count(*) < 2"), COMMON_ROW),
    "highest": (checked_insert("SELECT max(amount) FROM entry WHERE account = 1", "{value} + 1"), COMMON_ROW),
    "last": (
        checked_insert("SELECT amount FROM entry WHERE account = 1 ORDER BY amount DESC LIMIT 1", "{value} + 1"),
        COMMON_ROW,
    ),
    "overlap": (
        checked_insert(
            "SELECT 1 WHERE NOT EXISTS (SELECT 1 FROM entry WHERE account = 1 AND amount BETWEEN 0 AND 9)", "{number}"
        ),
        COMMON_ROW,
    ),
    "unique": (unique_name, f"add a {CONSTRAINT} on name, and answer its IntegrityError around a savepoint"),
    "get or create": (get_or_create, "around a savepoint, and then go on as if the query had found the row"),
    "next number": (next_number, "around a savepoint, and then begin again with the query"),
    "check in a statement": (check_in_statement, "first locks a common row"),
    "row lock": (deposit("FOR UPDATE"), "read the row with select_for_update()"),
    "outer join": (deposit("FOR UPDATE OF a", OUTER_JOIN), "name its table in `of`"),
    "aggregate": (deposit("common row", "SELECT max(balance) FROM account WHERE id = 1"), COMMON_ROW),
    "F": (deposit("F"), "change it in one UPDATE, with F()"),
    "serializable": (serializable, 'at the level "serializable", and retry those that fail'),
    "retry": (retried, "catch the serialization failure"),
    "condition": (limited, "put the condition into the filter of the UPDATE"),
    "own columns": (edit, "save only your own columns"),
    "lock order": (transfer, "lock rows in the same order everywhere"),
    "reread": (reread, "keep the row locked from its first use"),
}


@pytest.mark.parametrize("kind", EXAMPLES)
def test_a_cure_ends_its_race_and_keeps_the_application_working(url, sql, kind):
    view, words = EXAMPLES[kind]
    sql(SCHEMA)

    def request(number, *, is_cured):
        with psycopg.connect(url) as connection:
            view(connection, number, is_cured=is_cured)

    def card_of(*, is_cured):
        requests = [partial(request, number, is_cured=is_cured) for number in (0, 1)]
        return race(*requests, switches=1, retry_conflicts=False)

    def rows_after_four_requests(*, is_cured):
        for number in range(4):
            request(number, is_cured=is_cured)
        tables = ("account", "invoice", "(SELECT account, amount, name FROM entry)")
        rows = [sorted(sql(f"SELECT t::text FROM {table} t")) for table in tables]
        sql("DELETE FROM entry WHERE id > 1; DELETE FROM invoice; DELETE FROM account")
        sql("INSERT INTO account VALUES (1, 0), (2, 0)")
        return rows

    cure = dict(card_of(is_cured=False)._remarks)["cure"]
    wanted = rows_after_four_requests(is_cured=False)
    if CONSTRAINT in cure:
        sql("ALTER TABLE entry ADD UNIQUE (name)")

    assert words in cure
    assert (CONSTRAINT in cure) == (CONSTRAINT in words), cure
    card_of(is_cured=True).check()
    assert rows_after_four_requests(is_cured=True) == wanted
