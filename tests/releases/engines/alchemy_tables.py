"""A table with every kind of column: `python alchemy_tables.py STEP DIRECTORY SCHEME`.

In the step `write`, a release fills it through one of its dialects. In the step `verify`, today's dialect must read and
find each value, before and after `upgrade_tables`.
"""

import sys
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import sqlalchemy as sa
from sqlalchemy.dialects import registry

from quorate.sql.alchemy import upgrade_tables

STEP, DIRECTORY, SCHEME = sys.argv[1:]
COLUMNS = {
    "amount": (sa.Numeric(12, 2), [Decimal("0.10"), Decimal("-9999999999.99"), Decimal(3)]),
    "wide": (sa.Numeric(30, 8), [Decimal("0.00000001"), Decimal("1234567.5")]),
    "ratio": (sa.Double(), [0.1 + 0.2, 1e300]),
    "big": (sa.BigInteger(), [2**63 - 1, -1]),
    "flag": (sa.Boolean(), [True, False]),
    "name": (sa.String(5), ["007", "é😀", ""]),
    "scan": (sa.LargeBinary(), [b"", b"\0\xff"]),
    "day": (sa.Date(), [date.min, date.max]),
    "local": (sa.DateTime(), [datetime.fromisoformat(one) for one in ("2020-01-01", "9999-12-31 23:59:59.999999")]),
    "at": (sa.DateTime(timezone=True), [datetime(2020, 1, 2, 3, tzinfo=UTC)]),
    "clock": (sa.Time(), [time.min, time.max]),
    "wait": (sa.Interval(), [timedelta(microseconds=-1), timedelta(400, 5)]),
    "token": (sa.Uuid(), [UUID(int=1), UUID(int=2**127)]),
    "mood": (sa.Enum("sad", "glad", name="mood"), ["sad", "glad"]),
    "document": (sa.JSON(none_as_null=True), [{"colour": "é", "size": [1, 0.5]}, "1", []]),
}
THINGS = sa.Table(
    "things",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    *(sa.Column(name, kind, unique=name != "document") for name, (kind, _) in COLUMNS.items()),
)
VALUES = [(name, value) for name, (_, values) in COLUMNS.items() for value in values]
ROWS = [dict.fromkeys(COLUMNS) | {name: value} for name, value in VALUES]


def engine_of(scheme):
    return sa.create_engine(f"{scheme}:///app?directory={DIRECTORY}/data", poolclass=sa.NullPool)


def write():
    registry.register("quorate", "quorate.sql.alchemy.older.concurrent", "ConcurrentDialect")
    registry.register("sqlite.quorate", "quorate.sql.alchemy", "Dialect")
    with engine_of(SCHEME).begin() as connection:
        THINGS.create(connection)
        connection.execute(THINGS.insert(), ROWS)


def check_rows(connection):
    found = connection.execute(THINGS.select().order_by(THINGS.c.id)).mappings()
    for number, (stored, row) in enumerate(zip(found, ROWS, strict=True), 1):
        assert stored == {"id": number, **row}, (stored, row)
    for number, (name, value) in enumerate(VALUES, 1):
        if name != "document":
            assert connection.scalars(sa.select(THINGS.c.id).filter_by(**{name: value})).all() == [number], name
    assert connection.scalar(sa.select(sa.func.count()).where(THINGS.c.document["colour"].as_string() == "é")) == 1


def verify():
    with engine_of("postgresql+quorate").connect() as connection:
        check_rows(connection)
        assert upgrade_tables(connection, THINGS.metadata) == (["things"] if SCHEME == "sqlite+quorate" else [])
        connection.commit()
        check_rows(connection)
        assert connection.scalar(THINGS.insert().returning(THINGS.c.id)) > len(ROWS)
    print(len(ROWS), "rows")


{"write": write, "verify": verify}[STEP]()
