"""An upgrade keeps what the application has read, or names the table, the row and the column."""

import random
import sqlite3
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import pytest
import sqlalchemy as sa

import quorate.sql
from quorate.sql.alchemy import upgrade_tables
from quorate.sql.typed.schema import columns
from quorate.sql.typed.schema.upgrade import upgrade
from tests.searches import sized
from tests.unit.sql.test_typed_schemas import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811, DTZ001, DTZ901
DRAW = random.Random(2)
HALVES = [Decimal(DRAW.randrange(-(10**6), 10**6) * 5).scaleb(-3) for _ in range(sized(quick=200, soak=5000))]
LONG = [Decimal(DRAW.randrange(10**15 + 5, 10**16, 10)).scaleb(-10) for _ in range(50)]
TYPES = [
    (sa.Numeric(9, 2), [*HALVES, Decimal("0.125"), 3]),
    (sa.Numeric(30, 2), HALVES),
    (sa.Numeric(20, 10), LONG),
    (sa.Numeric(), [*LONG, Decimal("0.1")]),
    (sa.Float(), [0.1 + 0.2, 1e300]),
    (sa.BigInteger(), [2**63 - 1]),
    (sa.Boolean(), [True, False]),
    (sa.CHAR(5), ["a", "007"]),
    (sa.LargeBinary(), [b"", b"\0"]),
    (sa.Date(), [date.min]),
    (sa.DateTime(), [datetime.max, datetime(2020, 1, 1)]),
    (sa.Time(), [time.min, time.max]),
    (sa.Interval(), [timedelta(microseconds=-1), timedelta(400)]),
    (sa.Uuid(), [UUID(int=1)]),
    (sa.Enum("b", "a", name="letter"), ["a"]),
    (sa.JSON(), [{"long": 1e23, "a": "\0é"}, 0.1 + 0.2, "1", [1.0]]),
]


def connected(site):
    place = {"source": site.db, "name": site.name}
    return sa.create_engine("postgresql+quorate://", connect_args=place, poolclass=sa.NullPool).begin()


def untyped(site):
    """SQLAlchemy's own dialect for SQLite makes the tables and values that `sqlite+quorate://` made."""
    return sa.create_engine(
        "sqlite://", creator=lambda: quorate.sql.open(site.db, site.name), poolclass=sa.NullPool
    ).begin()


def filled(site, kind, values):
    table = sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), sa.Column("a", kind))
    with untyped(site) as old:
        table.create(old)
        old.execute(table.insert(), [{"a": one} for one in values])
        return table, old.execute(table.select()).all()


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "values"), TYPES, ids=[repr(kind) for kind, _ in TYPES])
def test_both_dialects_of_sqlalchemy_read_the_same(site, kind, values):
    table, expected = filled(site, kind, values)
    with connected(site) as new:
        assert new.execute(table.select()).all() == expected
        assert upgrade_tables(new, table.metadata) == ["t"]
        assert new.execute(table.select()).all() == expected


def test_a_decimal_that_was_stored_whole_does_not_get_the_error_of_its_float(site):
    table, read = filled(site, sa.Numeric(38, 18), [Decimal("0.1")])
    assert read == [(1, Decimal("0.100000000000000006"))]
    with connected(site) as new:
        upgrade_tables(new, table.metadata)
        assert new.scalar(sa.select(table.c.a)) == Decimal("0.1")


def test_a_new_document_is_spelled_as_the_old_ones(site):
    document = {"colour": "é", "size": 1}
    table, _ = filled(site, sa.JSON(), [document])
    with connected(site) as new:
        new.execute(table.insert().values(a=new.scalar(sa.select(table.c.a))))
    with untyped(site) as old:
        assert old.scalars(sa.select(table.c.id).where(table.c.a == document)).all() == [1, 2]


@pytest.mark.parametrize("kind", [sa.Numeric(9), sa.Numeric(9, 2, asdecimal=False)], ids=repr)
def test_places_that_sqlalchemy_has_read_are_not_rounded_away(site, kind):
    table, _ = filled(site, kind, [1, 1.005])
    with pytest.raises(sa.exc.DataError, match='"id" = 2, column "a"'), connected(site) as new:
        upgrade_tables(new, table.metadata)


@pytest.mark.parametrize(
    ("declared", "hint", "good", "odd"),
    [
        ("integer", "int", 1, 1.5),
        ("integer", "int", 1, "many"),
        ("bool", None, 1, 2),
        ("text", None, "a", b"a"),
        ("blob", None, b"a", "a"),
        ("date", None, "2020-01-01", "2020-01-01 10:00:00"),
        ("time", None, "10:00", "10:00:00+02:00"),
        ("DATETIME", "timestamp", "2020-01-01T10:00", "2020-01-01 10:00:00+02:00"),
        ("decimal(5,2)", None, 0.1 + 0.2, 1.005),
        ("decimal", "numeric(5,2)", 1.005, 1000),
        ("decimal CHECK (a > 0)", "numeric(5,2)", 1, 0.001),
        ("JSON", "json", "[1]", "[NaN]"),
    ],
)
def test_a_value_that_would_change_is_named(site, declared, hint, good, odd):
    site.plain.execute(f"CREATE TABLE t (name text PRIMARY KEY, a {declared})")
    site.plain.execute("INSERT INTO t VALUES ('z', ?), ('odd', ?), ('a', NULL)", (good, odd))
    site.typed._type_hints = lambda _, name: hint if name == "a" else None
    with pytest.raises(sqlite3.DatabaseError, match=""""t" does not fit: where "name" = 'odd', column "a" """):
        upgrade(site.typed)
    assert site.plain.execute("DELETE FROM t WHERE name = 'odd' RETURNING a").fetchall() == [(odd,)]
    assert upgrade(site.typed) == ["t"]


def test_rows_that_would_become_equal_are_named(site):
    site.plain.executescript("CREATE TABLE t (a decimal UNIQUE); INSERT INTO t VALUES (5), (1.001), (1.002)")
    site.typed._type_hints = lambda *_: "numeric(5,2)"
    with pytest.raises(sqlite3.IntegrityError, match=r'rowid = [23], column "a" would equal'):
        upgrade(site.typed)


def test_the_comparison_finds_a_wrong_conversion(site, monkeypatch):
    monkeypatch.setattr(columns, "decimal_reading", lambda _: "pg_numeric_of_real({0}, 2)")
    site.plain.executescript("CREATE TABLE t (planted decimal); INSERT INTO t VALUES (2.505)")
    site.typed._type_hints = lambda *_: "numeric(5,2)"
    with pytest.raises(sqlite3.DataError, match=r"has 2\.505, which would become '2\.51'"):
        upgrade(site.typed)


def test_a_time_that_raw_sql_has_stored_with_its_offset_is_read(site):
    site.plain.executescript("CREATE TABLE t (a datetime); INSERT INTO t VALUES ('2020-01-01 10:00:00+02:00')")
    assert site.rows("SELECT a FROM t") == [(datetime(2020, 1, 1, 8, tzinfo=UTC),)]


@pytest.mark.parametrize(("kind", "whole"), [(sa.DateTime(), datetime(2020, 1, 1)), (sa.Time(), time(9))])
def test_whole_seconds_are_compared_alike_before_and_after_an_upgrade(site, kind, whole):
    table, _ = filled(site, kind, [whole, whole.replace(microsecond=1)])
    a = table.c.a
    exactly = a.between(whole, whole)
    conditions = [a == whole, a != whole, a >= whole, a > whole, a <= whole, a < whole, exactly, ~exactly]

    def found():
        with connected(site) as new:
            return [new.scalars(sa.select(table.c.id).where(one)).all() for one in conditions]

    before = found()
    with connected(site) as new:
        upgrade_tables(new, table.metadata)
    assert found() == before == [[1], [2], [1, 2], [2], [1], [], [1], [2]]
