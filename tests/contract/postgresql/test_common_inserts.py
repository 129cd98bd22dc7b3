"""A write and the INSERT in its WITH see the same rows, beside other writers."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import quorate.sql
import quorate.sync

pytestmark = [pytest.mark.real, pytest.mark.slow]

ROUND_COUNT = 40
ADD = "INSERT INTO inbox VALUES (? % 3, 1) ON CONFLICT (id) DO UPDATE SET amount = inbox.amount + 1"
MOVE = "WITH kept AS (INSERT INTO archive SELECT amount, ? FROM inbox) DELETE FROM inbox"


def test_no_row_is_deleted_without_its_copy():
    with quorate.sync.open(":memory:") as db:

        def connected():
            return closing(quorate.sql.open(db, "app", dialect="postgresql", autocommit=True))

        def repeat(text):
            with connected() as own:
                for number in range(ROUND_COUNT):
                    own.execute(text, [number])

        with connected() as sql, ThreadPoolExecutor(3) as pool:
            sql.execute(
                "CREATE TABLE inbox (id int PRIMARY KEY, amount int); CREATE TABLE archive (amount int, round int)"
            )
            list(pool.map(repeat, [ADD, ADD, MOVE]))
            sql.execute(MOVE, [ROUND_COUNT])
            assert sql.execute("SELECT sum(amount) FROM archive").fetchall() == [(2 * ROUND_COUNT,)]
