"""Tables with the types of SQLite, as `sqlite+quorate://` made them, before and after `upgrade_tables`."""

import uuid
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from sqlalchemy import exc, func, orm, select

import quorate.sync
from quorate import sql
from quorate.sql.alchemy import upgrade_tables

pytestmark = [pytest.mark.real, pytest.mark.slow]

DIME = Decimal("0.1")


class Base(orm.DeclarativeBase):
    pass


class Line(Base):
    __tablename__ = "lines"
    id = sa.Column(sa.Integer, primary_key=True)
    amount = sa.Column(sa.Numeric(12, 2))
    total = sa.Column(sa.Numeric(12, 2))
    name = sa.Column(sa.String(5), unique=True)
    token = sa.Column(sa.Uuid, index=True)
    at = sa.Column(sa.DateTime(timezone=True))
    wait = sa.Column(sa.Interval)
    mood = sa.Column(sa.Enum("sad", "glad", name="mood"))
    data = sa.Column(sa.JSON)
    __table_args__ = (sa.CheckConstraint(amount * 3 == total, name="thrice"),)


@pytest.fixture(scope="module")
def db():
    with quorate.sync.open(":memory:") as opened:
        yield opened


@pytest.fixture
def place(db, request):
    return {"source": db, "name": request.node.name[5:45]}


@pytest.fixture
def old(place):
    with sa.create_engine(
        "sqlite://", creator=lambda: sql.open(**place), poolclass=sa.NullPool
    ).connect() as connection:
        Base.metadata.create_all(connection)
        yield connection


@pytest.fixture
def new(place):
    with sa.create_engine("postgresql+quorate://", connect_args=place, poolclass=sa.NullPool).connect() as connection:
        yield connection


def test_old_tables_work_through_the_new_dialect_before_and_after_their_upgrade(old, new):
    row = {
        "amount": DIME,
        "token": uuid.UUID(int=2**127),
        "at": datetime(2020, 1, 2, 3, tzinfo=UTC),
        "wait": timedelta(days=2, microseconds=5),
        "mood": "sad",
    }

    def add_and_read(connection, count):
        with orm.Session(connection) as session, session.begin():
            session.add_all([Line(**row, data={"a": [1]}) for _ in range(2)])
        found = new.execute(select(Line).filter_by(**row).where(Line.data["a"][0].as_integer() == 1)).mappings()
        assert [{name: one[name] for name in row} for one in found] == [row] * count
        new.commit()

    old.commit()
    add_and_read(old, 2)
    add_and_read(new, 4)
    assert old.scalar(select(func.count(Line.id)).filter_by(**row)) == 4
    old.commit()
    with new.begin():
        assert upgrade_tables(new, Base.metadata) == ["lines"]
    add_and_read(new, 6)
    assert compare_metadata(MigrationContext.configure(new), Base.metadata) == []
    new.execute(sa.delete(Line))
    assert new.scalar(sa.insert(Line).returning(Line.id)) > 6
    assert upgrade_tables(new, Base.metadata) == []
    new.rollback()
    with pytest.raises(exc.IntegrityError):
        old.execute(sa.insert(Line).values(name="too long"))


def test_a_list_of_times_finds_whole_seconds_before_and_after_an_upgrade(old, new):
    table = sa.Table("t", sa.MetaData(), sa.Column("n", sa.Integer), sa.Column("at", sa.DateTime, index=True))
    times = [datetime.fromisoformat(f"2026-01-01 12:00:0{end}") for end in ("0", "0.5", "1")]
    table.create(old)
    old.execute(table.insert(), [{"n": n, "at": at} for n, at in enumerate([*times, None])])

    old.commit()

    def found():
        tests = [test(some) for some in (times[:2], []) for test in (table.c.at.in_, table.c.at.not_in)]
        return [sorted(new.scalars(select(table.c.n).where(one))) for one in tests]

    assert found() == [[0, 1], [2], [], [0, 1, 2, 3]]
    upgrade_tables(new, table.metadata)
    assert found() == [[0, 1], [2], [], [0, 1, 2, 3]]


def test_upgrade_continues_the_ids_with_a_sequence(old, new):
    table = sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer, sa.Sequence("t_id_seq"), primary_key=True))
    table.create(old)
    old.execute(table.insert().values(id=7))
    old.commit()
    upgrade_tables(new, table.metadata)
    assert new.scalar(table.insert().returning(table.c.id)) == 8


def test_an_upgrade_keeps_wide_decimals_and_durations(old, new):
    table = sa.Table("t", sa.MetaData(), sa.Column("wide", sa.Numeric(30, 2)), sa.Column("wait", sa.Interval))
    table.create(old)
    old.execute(table.insert().values(wide=DIME, wait=timedelta(days=1)))
    old.commit()
    with new.begin():
        upgrade_tables(new, table.metadata)
    assert new.execute(select(table, table.c.wide * 3).where(table.c.wait > timedelta(hours=1))).all() == [
        (DIME, timedelta(days=1), 3 * DIME)
    ]


def test_alembic_finds_no_change_in_a_table_that_was_not_upgraded(place, old):
    metadata = sa.MetaData()
    kinds = [
        sa.SmallInteger,
        sa.BigInteger,
        sa.Float,
        sa.String,
        sa.String(5),
        sa.CHAR(2),
        sa.JSON,
        sa.DateTime,
        sa.Boolean,
    ]
    columns = [sa.Column(f"c{number}", kind, index=number < 2) for number, kind in enumerate(kinds)]
    parent = sa.Column("up", sa.ForeignKey("plain.id"), unique=True)
    sa.Table("plain", metadata, sa.Column("id", sa.Integer, primary_key=True), parent, *columns).create(old)
    old.commit()
    with sa.create_engine("postgresql+quorate://", connect_args=place, poolclass=sa.NullPool).connect() as new:
        only_plain = {"include_name": lambda name, kind, _: kind != "table" or name == "plain"}
        assert compare_metadata(MigrationContext.configure(new, opts=only_plain), metadata) == []
