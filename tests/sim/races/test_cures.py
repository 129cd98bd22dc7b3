"""The cure on a card fits the write that raced."""

import pytest
from sqlalchemy import create_engine

from quorate.races import race


@pytest.mark.long
@pytest.mark.parametrize(
    "write",
    [
        "DELETE FROM t WHERE id = %s",
        "INSERT INTO t VALUES (%s + 2, 1) ON CONFLICT DO NOTHING",
        "UPDATE t SET n = 0 WHERE id = %s",
    ],
)
def test_deletes_upserts_and_write_skew_are_cured_by_a_lock(tmp_path, write):
    engine = create_engine(f"postgresql+quorate:///cures?directory={tmp_path}")
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER)")
        connection.exec_driver_sql("INSERT INTO t VALUES (1, 1), (2, 1)")

    def request(number):
        with engine.begin() as connection:
            if connection.exec_driver_sql("SELECT sum(n) FROM t").scalar() == 2:
                connection.exec_driver_sql(write, (number,))

    card = str(race(lambda: request(1), lambda: request(2)))
    engine.dispose()
    assert "in both, first lock a common row" in card
