"""Statements with more parameters than SQLite binds."""

import contextlib
import enum
import random
import struct

import apsw
import pytest

import quorate.sql
import quorate.sync
from quorate.sql.dbapi.inlining import inlined

pytestmark = pytest.mark.slow
PADDING = f"0 IN ({','.join('?' * 2_000)})"


@pytest.mark.real
@pytest.mark.parametrize("options", [{}, {"isolation": "read committed"}])
def test_a_connection_takes_100000_parameters(options):
    with quorate.sync.open(":memory:") as db, contextlib.closing(quorate.sql.open(db, "app", **options)) as sql:
        sql.executescript("CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (5), (39999), (99999), (-1)")
        assert sql.execute(f"SELECT count(*) FROM t WHERE id IN ({'?,' * 99_999}?)", range(100_000)).fetchall() == [
            (3,)
        ]
        assert sql.executemany(f"DELETE FROM t WHERE id IN ({'?,' * 39_999}?)", [range(40_000)]).rowcount == 2


def test_values_arrive_as_if_they_were_bound():
    values = [None, True, -(2**63), "it's ?", "a\0\\n'", b"\0\xff", b"", -0.0, float("-inf"), float("nan"), "x" * 5_000]
    values += [enum.Enum("Colour", {"RED": "red"}, type=str).RED, enum.IntEnum("Size", "S").S, 5e-324, 2.0]
    values += struct.unpack("2000d", random.Random(1).randbytes(16_000))
    text = f"SELECT column1, '?' AS [a?] /* ? */, {PADDING} AS a$b FROM (VALUES {'(?),' * len(values)} (1-?)) ORDER BY?"
    parameters, engine = [0] * 2_000 + values + [-1, 1], apsw.Connection(":memory:")
    short_text, bound = inlined(text, parameters)
    assert len(bound) == 2_001
    assert repr(engine.execute(short_text, bound).fetchall()) == repr(engine.execute(text, parameters).fetchall())


def test_names_and_numbers_find_their_values():
    engine, names = apsw.Connection(":memory:"), {f"n{number}": number for number in range(3_000)}
    assert engine.execute(*inlined(f"SELECT {PADDING}, ?2002, :a, ?, :a, ?2", range(2_004))).get == (
        1,
        2001,
        2002,
        2003,
        2002,
        1,
    )
    assert engine.execute(*inlined(f"SELECT 2999 IN (:{', :'.join(names)}), @n7, $n8", names)).get == (1, 7, 8)
    with pytest.raises(apsw.BindingsError, match="uses 2002, and there are 2001 supplied"):
        inlined(f"SELECT {PADDING}, ?, ?", range(2_001))
