"""A session of PostgreSQL shortens new names, but finds those that other connections have stored whole."""

import pytest

from quorate.sql.typed.prepared import parse
from quorate.sql.typed.wire.copying import start_copy
from quorate.sql.typed.wire.statements import describe
from tests.contract.postgresql.outcomes import empty_pair

pytestmark = [pytest.mark.real, pytest.mark.slow]

LONG = "long" * 16


@pytest.mark.parametrize("is_whole", [True, False])
def test_each_way_to_name_an_object_finds_it(postgresql, is_whole):
    with empty_pair(postgresql) as (sql, _):
        if not is_whole:
            sql._become_strict()
        sql.execute(
            f"CREATE SEQUENCE s{LONG}; CREATE TABLE t{LONG} ({LONG} int); CREATE INDEX i{LONG} ON t{LONG} ({LONG})"
        )
        sql._become_strict()
        stored = LONG if is_whole else LONG[:63]
        sql.execute(f"ALTER SEQUENCE s{LONG} RESTART 5; DROP INDEX i{LONG}")
        sql.executemany(f"INSERT INTO t{LONG} ({LONG}) VALUES (nextval(?))", [(f"s{LONG}",)] * 2)
        query = f"SELECT {LONG} FROM t{LONG} ORDER BY 1"
        assert sql.execute(query).fetchall() == [(5,), (6,)]
        assert describe(sql, parse(query)).columns[0].name == stored
        assert start_copy(sql, f"COPY t{LONG} TO STDOUT").columns[0].name == stored
        assert sql.execute("SELECT attname FROM pg_attribute WHERE attname = ?", [LONG]).fetchall() == [(stored,)]
