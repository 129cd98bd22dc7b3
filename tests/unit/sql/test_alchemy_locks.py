"""Row locks and generated keys in SQLAlchemy. `make acceptance` runs SQLAlchemy's own suite."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from sqlalchemy import exc, select, text
from sqlalchemy.dialects.sqlite import insert
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, aliased, joinedload, mapped_column, relationship

import quorate.sync
from quorate import sql
from quorate.sqlalchemy import connection_of

pytestmark = [pytest.mark.real]

NUMBERS = itertools.count()


class Base(DeclarativeBase):
    metadata = sa.MetaData(naming_convention={"pk": "pk_%(table_name)s"})


class Account(Base):
    __tablename__ = "Accounts"
    id: Mapped[int] = mapped_column(sa.BigInteger, primary_key=True)
    balance: Mapped[int] = mapped_column(default=0)
    cards: Mapped[list["Card"]] = relationship(cascade="all, delete", passive_deletes=True)


class Card(Base):
    __tablename__ = "cards"
    id: Mapped[int] = mapped_column(primary_key=True)
    account_id: Mapped[int] = mapped_column(sa.ForeignKey(Account.id, ondelete="CASCADE"))


@pytest.fixture(scope="module")
def db():
    with quorate.sync.open(":memory:") as opened:
        yield opened


@pytest.fixture
def place(db):
    return {"source": db, "name": f"app{next(NUMBERS)}"}


@pytest.fixture
def engine(place):
    engine = sa.create_engine("postgresql+quorate://", connect_args=place)
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add_all([Account(cards=[Card()]), Account(cards=[Card()])])
    yield engine
    engine.dispose()


def run(engine, statement):
    with engine.begin() as connection:
        return connection.scalars(statement).all()


def balances(engine):
    return run(engine, select(Account.balance).order_by(Account.id))


def free(engine, model, **options):
    return run(engine, select(model.id).order_by(model.id).with_for_update(skip_locked=True, **options))


def deposit(engine, number):
    with Session(engine) as session, session.begin():
        session.get(Account, number, with_for_update=True).balance += 1


def test_writers_of_one_row_wait_and_lose_nothing(engine):
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda _: deposit(engine, 1), range(12)))
    assert balances(engine) == [12, 0]


def test_the_four_locks_conflict_as_in_postgresql(engine):
    engine = engine.execution_options(compiled_cache=None)  # the cache of SQLAlchemy 2.0.11 ignores `key_share`
    weakest_first = [{"read": True, "key_share": True}, {"read": True}, {"key_share": True}, {}]
    for strength, held in enumerate(weakest_first):
        with Session(engine) as session:
            session.execute(select(Account).filter_by(id=1).with_for_update(**held))
            found = [free(engine, Account, **wanted) for wanted in weakest_first]
            assert found == [[1, 2]] * (3 - strength) + [[2]] * (1 + strength)
            with pytest.raises(exc.OperationalError) as caught:
                run(engine, select(Account.id).with_for_update(nowait=True))
            assert caught.value.orig.sqlstate == "55P03"


OTHER = aliased(Account)
JOINED = select(Card).join(Account).where(Card.id == 1)
FIRST = select(Account.id).order_by(Account.id).limit(1).with_for_update(skip_locked=True)
EAGER = select(Account).options(joinedload(Account.cards)).order_by(Account.id).limit(1)
FORMS = {
    "join": (JOINED.with_for_update(), [2], [2]),
    "of a table": (JOINED.with_for_update(of=Account), [2], [1, 2]),
    "of a column": (JOINED.with_for_update(of=Card.id), [1, 2], [2]),
    "of an alias": (select(Card).join(OTHER).where(Card.id == 1).with_for_update(of=OTHER), [2], [1, 2]),
    "eager": (EAGER.with_for_update(of=Account), [2], [1, 2]),
    "subquery": (select(FIRST.subquery()), [2], [1, 2]),
    "of a subquery": (select(select(Account).filter_by(id=1).subquery()).with_for_update(), [2], [1, 2]),
    "in an update": (sa.update(Account).where(Account.id.in_(FIRST)).values(balance=1), [2], [1, 2]),
    "with": (sa.update(Account).where(Account.id == FIRST.cte().c.id).values(balance=1), [2], [1, 2]),
}


@pytest.mark.parametrize("form", FORMS)
def test_a_statement_locks_the_rows_that_it_names(engine, form):
    statement, *expected = FORMS[form]
    with Session(engine) as session:
        session.execute(statement)
        assert [free(engine, Account), free(engine, Card)] == expected


@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_a_level_lasts_until_its_connection_returns_to_the_pool(engine, level):
    query = select(Account.balance).filter_by(id=1)
    with engine.connect().execution_options(isolation_level=level) as connection:
        connection.scalar(query)
        deposit(engine, 1)
        assert connection.scalar(query) == 0
        with pytest.raises(exc.OperationalError) as caught:
            connection.execute(sa.update(Account).values(balance=9))
        assert isinstance(caught.value.orig, sql.SerializationFailure)
    with engine.connect() as one, engine.connect() as two:
        assert [one.scalar(query), two.scalar(query)] == [1, 1]
        deposit(engine, 1)
        assert [one.scalar(query), two.scalar(query)] == [2, 2]


def test_ordinary_work_never_locks_the_database(db, engine):
    """That lock would have to wait for the open transaction."""
    with Session(engine) as holder, Session(engine) as session:
        holder.execute(sa.insert(Account))
        Base.metadata.create_all(engine)
        session.add_all(Account(cards=[Card(), Card()]) for _ in range(20))
        session.execute(sa.insert(Card), [{"account_id": 1}] * 50)
        session.execute(insert(Account).values(id=2).on_conflict_do_update(["id"], set_={"balance": 5}))
        with pytest.raises(exc.IntegrityError), session.begin_nested():
            session.add(Card(account_id=-1))
        session.delete(session.get(Account, 1))
        db.queue("mail").put_in(connection_of(session), "sent")
        session.commit()
    assert (balances(engine), len(free(engine, Card))) == ([5] + [0] * 20, 41)
    assert db.queue("mail").counts().ready == 1


def test_sessions_of_a_handler_lock_rows_and_commit_with_it(db, engine, place):
    with db.transaction() as tx:
        joined = sa.create_engine("postgresql+quorate://", connect_args=place | {"source": tx})
        deposit(joined, 1)
        with Session(joined) as session:
            session.execute(sa.update(Account).filter_by(id=1).values(balance=9))
        deposit(joined, 1)
        deposit(engine, 2)
        assert (balances(engine), balances(joined), free(engine, Account)) == ([0, 1], [2, 1], [2])
    assert balances(engine) == [2, 1]


def test_asynchronous_sessions_wait_for_rows_without_blocking_the_loop(engine, place):
    other = create_async_engine("postgresql+quorate://", connect_args=place)

    async def add():
        async with AsyncSession(other) as session, session.begin():
            (await session.get(Account, 1, with_for_update=True)).balance += 1

    async def main():
        await asyncio.gather(*(add() for _ in range(4)))
        async with other.execution_options(isolation_level="REPEATABLE READ").begin() as connection:
            await connection.scalar(select(Account.id))
            await add()
            found = [balance async for balance in await connection.stream_scalars(select(Account.balance))]
        async with other.begin() as connection:
            await connection.run_sync(Base.metadata.drop_all)
        await other.dispose()
        return found

    assert asyncio.run(main()) == [4, 0]
    assert sa.inspect(engine).get_table_names() == []


@pytest.mark.parametrize(
    ("kind", "column", "table", "is_generated"),
    [
        (sa.Integer, {}, {}, True),
        (sa.SmallInteger, {}, {}, True),
        (sa.BigInteger, {}, {"sqlite_autoincrement": True}, True),
        (sa.Integer, {"sqlite_on_conflict_primary_key": "IGNORE"}, {}, True),
        (sa.Integer, {"autoincrement": False}, {}, False),
        (sa.Integer, {}, {"sqlite_with_rowid": False}, True),
        (sa.Text, {}, {}, False),
    ],
)
def test_generated_keys_do_not_reuse_ids(engine, kind, column, table, is_generated):
    made = sa.Table("made", sa.MetaData(), sa.Column("an (id)", kind, primary_key=True, **column), **table)
    with engine.begin() as connection:
        made.create(connection)
        stored = connection.scalar(text("SELECT sql FROM sqlite_schema WHERE name = 'made'"))
        assert ("AUTOINCREMENT" in stored) == is_generated
        assert isinstance(sa.inspect(connection).get_columns("made")[0]["type"], kind)
    for number in [1, 2] * is_generated:
        assert run(engine, made.insert().returning(made)) == run(engine, made.delete().returning(made)) == [number]


@pytest.mark.slow
def test_alembic_rebuilds_a_table_and_keeps_its_children_and_its_ids(engine):
    from alembic.autogenerate import compare_metadata
    from alembic.migration import MigrationContext
    from alembic.operations import Operations

    with engine.begin() as connection:
        connection.execute(sa.delete(Account).filter_by(id=2))
        with Operations(context := MigrationContext.configure(connection)).batch_alter_table("Accounts") as table:
            table.alter_column("balance", nullable=True)
        assert [change[0] for one in compare_metadata(context, Base.metadata) for change in one] == ["modify_nullable"]
    assert sa.inspect(engine).get_pk_constraint("Accounts")["name"] == "pk_Accounts"
    assert (free(engine, Card), run(engine, sa.insert(Account).returning(Account.id))) == ([1], [3])
    assert run(engine, text("PRAGMA foreign_keys")) == [1]


@pytest.mark.parametrize("level", ["READ COMMITTED", "AUTOCOMMIT"])
def test_a_table_to_which_rows_refer_cannot_be_dropped(engine, level):
    with pytest.raises(exc.InternalError, match='"cards" depends on it'):
        Account.__table__.drop(engine.execution_options(isolation_level=level))
    assert free(engine, Account) == free(engine, Card) == [1, 2]
