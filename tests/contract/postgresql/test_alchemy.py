"""SQLAlchemy and Alembic do the same under both names of the dialect as on a real PostgreSQL."""

import asyncio
import enum
import re
import textwrap
import uuid
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import pytest
import sqlalchemy as sa
from alembic import autogenerate
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import Column, exc, func, orm, select, text
from sqlalchemy.dialects import postgresql as pg
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

import quorate.sync
from tests.contract.postgresql.server import new_database

pytestmark = [pytest.mark.real, pytest.mark.slow]

Mood = enum.Enum("Mood", "sad fine glad")
NOON = datetime(2024, 2, 29, 12, 0, 0, 5, tzinfo=UTC)
VERSION = tuple(map(int, re.findall(r"\d+", sa.__version__)))
ONE_NULL = {"postgresql_nulls_not_distinct": True} if VERSION >= (2, 0, 16) else {}


def distinct_on(query, key):
    return query.ext(pg.distinct_on(key)) if VERSION >= (2, 1) else query.distinct(key)


class Base(orm.DeclarativeBase):
    pass


class Shop(Base):
    __tablename__ = "shops"
    id = Column(sa.BigInteger, sa.Identity(start=5), primary_key=True)
    code = Column(sa.CHAR(3), comment="short")
    __table_args__ = (sa.UniqueConstraint(code, **ONE_NULL), {"comment": "it's all"})


class Item(Base):
    __tablename__ = "items"
    id = Column(sa.Integer, primary_key=True)
    number = Column(sa.Integer, sa.Sequence("numbers", start=10, increment=5))
    shop_id = Column(sa.ForeignKey(Shop.id, ondelete="CASCADE", deferrable=True, initially="DEFERRED"), index=True)
    name = Column(sa.String(12), nullable=False, unique=True)
    note = Column(sa.String, server_default="")
    body = Column(sa.Text)
    price = Column(sa.Numeric(10, 2), sa.CheckConstraint("price >= 0", name="positive"))
    wide = Column(sa.Numeric(30, 10))
    ratio = Column(sa.Float)
    is_new = Column(sa.Boolean, server_default=sa.true())
    mood = Column(sa.Enum(Mood))
    moods = Column(pg.ARRAY(sa.Enum(Mood)))
    tags = Column(pg.ARRAY(sa.String))
    grid = Column(pg.ARRAY(sa.Integer, dimensions=2))
    data = Column(pg.JSONB)
    plain = Column(sa.JSON)
    either = Column(sa.JSON().with_variant(pg.JSONB, "postgresql"))
    token = Column(sa.Uuid, server_default=func.gen_random_uuid())
    at = Column(sa.DateTime(timezone=True), server_default=func.now())
    day = Column(sa.Date)
    clock = Column(sa.Time)
    wait = Column(sa.Interval)
    scan = Column(sa.LargeBinary)
    words = Column(pg.TSVECTOR, sa.Computed("to_tsvector('english', body)", persisted=True))
    __table_args__ = (
        sa.Index("by_name", func.lower(name), unique=True, postgresql_where=is_new),
        sa.Index("by_price", price.desc().nulls_last(), day, postgresql_include=["name"]),
        sa.Index("by_words", words, postgresql_using="gin").ddl_if(dialect="postgresql"),
        sa.Index("by_part", name, postgresql_using="gin", postgresql_ops={"name": "gin_trgm_ops"}),
        sa.Index("by_tags", tags, postgresql_using="gin"),
        sa.Index("by_data", data, postgresql_using="gin", postgresql_ops={"data": "jsonb_path_ops"}),
        sa.CheckConstraint("NOT data ?| ARRAY['secret']", name="open"),
    )


def item(n, name):
    data = {"n": n, "name": name, "list": [1.5, None, {"ok": n == 1}]}
    return Item(
        name=name, shop_id=5, body=["Running shoes", "He runs fast", "A brunch"][n], price=Decimal("10.005") * n,
        wide=Decimal("12345678901234567890.1234567891") * n, ratio=n / 3, mood=Mood(n + 1), moods=list(Mood)[n:],
        tags=["a,b", "c", name][n:], grid=[[n, 2], [3, None]], data=data, plain=data, either=[n], token=uuid.UUID(int=n),
        at=NOON + timedelta(days=n), day=date(2024, 1, 31 - n), clock=time(n, 30), wait=timedelta(hours=20 * n), scan=b"\0\xff" * n,
    )  # fmt: skip


@pytest.fixture(scope="module")
def place():
    with quorate.sync.open(":memory:") as db:
        yield {"source": db, "name": "app"}


@pytest.fixture(scope="module")
def engines(place):
    with new_database() as url:
        theirs = sa.create_engine(url.replace(":", "+psycopg:", 1), connect_args={"options": "-c timezone=UTC"})
        both = [sa.create_engine("postgresql+quorate://", connect_args=place), theirs]
        for engine in both:
            with engine.begin() as connection:
                connection.execute(text("CREATE EXTENSION pg_trgm; CREATE EXTENSION hstore; CREATE EXTENSION citext"))
            engine.dispose()
        # A dialect looks for hstore at its first connection.
        both = [
            sa.create_engine("postgresql+quorate://", connect_args=place),
            sa.create_engine(theirs.url, connect_args={"options": "-c timezone=UTC"}),
        ]
        for engine in both:
            Base.metadata.create_all(engine)
            with orm.Session(engine) as session, session.begin():
                session.add_all([Shop(), *map(item, range(3), ["Émile", "zoë", "Zebra_1"])])
                session.add(Item(name="empty", token=uuid.UUID(int=9), at=NOON, data=None))
        yield both
        for engine in both:
            Base.metadata.drop_all(engine)
            engine.dispose()


def compare(engines, work):
    results = []
    for engine in engines:
        with engine.connect() as connection:
            results.append(repr(work(connection)).replace("zoneinfo.ZoneInfo(key='UTC')", "datetime.timezone.utc"))
    assert results[0] == results[1]


QUERY = func.websearch_to_tsquery("english", "run -fast")
VALUES = [
    Item, Item.price / 3, Item.price // 3, Item.price * 1.5, Item.wide * Item.price, Item.id / 3, Item.ratio + Item.price,
    sa.cast(Item.ratio, sa.Numeric(5, 2)), func.sum(Item.wide).over(order_by=Item.name), func.round(Item.price, 1),
    Item.name.ilike("é%"), Item.name.contains("_", autoescape=True), Item.name.istartswith("Z"), Item.name + Item.note,
    Item.name.regexp_match("^z", "i"), Item.name.regexp_replace("e", "x", "g"), Item.name.collate("C") < "a",
    Item.mood > Mood.sad, Item.mood.in_([Mood.glad]), Item.moods.contains([Mood.fine]), Item.id.in_([]), Item.name.not_in([]),
    sa.tuple_(Item.id, Item.name).in_([(2, "zoë")]), sa.tuple_(Item.id, Item.name).in_([]), Item.token.in_([uuid.UUID(int=1)]),
    Item.tags.contains(["c"]), Item.tags.overlap(["a,b"]), Item.tags.contained_by([]), Item.tags[1], Item.tags[2:3],
    Item.tags + ["x"], sa.any_(Item.tags) == "c", Item.id == sa.any_([1, 2]), Item.grid[1][1], Item.grid[1:2][1:1],  # noqa: RUF005
    pg.array([Item.id, 7]), Item.data["list"][2], Item.data["name"].astext, Item.data["n"].as_integer(), Item.data["n"] == func.to_jsonb(1),
    Item.data["list", 2, "ok"].as_boolean(), Item.plain["list"][0].as_float(), Item.plain["list", 0].as_numeric(4, 2),
    Item.data.contains({"n": 1}), Item.data.has_key("n"), Item.data.has_any(pg.array(["x", "n"])), Item.data.concat({"x": 1}),
    Item.data == sa.JSON.NULL,
    func.jsonb_build_object("a", Item.price, "b", Item.at), sa.cast(Item.either, pg.JSONB).delete_path(["0"]),
    Item.at + Item.wait, Item.at - NOON, Item.wait + Item.wait, Item.day + 30, sa.extract("epoch", Item.wait), func.date_trunc("month", Item.at),
    Item.body.match("shoe", postgresql_regconfig="english"), Item.words.bool_op("@@")(QUERY), func.ts_rank(Item.words, QUERY),
    func.ts_headline("english", Item.body, QUERY), sa.case((Item.is_new, Item.price), else_=0), Item.price.is_distinct_from(None),
]  # fmt: skip
UPSERT = pg.insert(Item).values(id=20, number=0, name="zoë", price=1)
ELEMENTS = func.jsonb_array_elements(Item.data["list"]).table_valued("value", with_ordinality="ordinality")
GIVEN = sa.values(sa.column("id", sa.Integer), sa.column("note", sa.String), name="given").data([(1, "a"), (2, "b")])
STATEMENTS = [
    *(select(one).order_by(Item.id) for one in VALUES),
    *(select(Item.id).order_by(one.desc(), Item.id) for one in (Item.name, Item.mood, Item.wide, Item.tags, Item.wait)),
    distinct_on(select(Item.name), Item.shop_id).order_by(Item.shop_id, Item.price.desc()).offset(0),
    select(func.avg(Item.price), func.max(Item.mood)),
    select(func.jsonb_agg(pg.aggregate_order_by(Item.data, Item.id)), func.count().filter(Item.price > 0)),
    select(func.array_agg(pg.aggregate_order_by(Item.data, Item.id)), func.array_agg(Item.price.distinct())),
    select(Item.id, ELEMENTS.c.value).join(ELEMENTS, sa.true()).order_by(Item.id, ELEMENTS.c.ordinality).fetch(4),
    select(func.unnest(Item.tags).label("tag"), func.count()).group_by("tag").order_by("tag"),
    select(Item.id).where(Item.tags.contains(["c"]), Item.words.bool_op("@@")(QUERY), Item.data.contains({"n": 0})),
    UPSERT.on_conflict_do_nothing().returning(Item.id),
    UPSERT.on_conflict_do_update("items_name_key", set_={"price": Item.price + UPSERT.excluded.price}).returning(Item),
    UPSERT.on_conflict_do_update(None, [func.lower(Item.name)], Item.is_new, {"tags": []}).returning(Item.tags),
    sa.update(Item).filter_by(id=2).values(price=Item.price / 3, body="Cats").returning(Item.price, Item.words),
    sa.update(Item).where(Item.id == GIVEN.c.id).values(note=GIVEN.c.note).returning(Item.note),
    sa.update(Item)
    .filter_by(id=1)
    .values({Item.tags[5]: "e", Item.tags[1:2]: ["x", "y"], Item.grid[2][1]: 0})
    .returning(Item),
    sa.delete(Item).where(Item.shop_id == Shop.id, Item.id == 1).returning(Item.name),
    text("SELECT data, price, at, token, tags FROM items WHERE id = :id").bindparams(id=2),
    text("SELECT id FROM items WHERE either = :list").bindparams(sa.bindparam("list", [1], pg.JSONB)),
]
if VERSION >= (2, 1):  # with SQLAlchemy 2.0.11, these fail on PostgreSQL too
    STATEMENTS += [
        select(Item.data["list"].path_exists("$[*] ? (@.ok == true)")).order_by(Item.id),
        select(Item.data.path_match("$.n > 0")).order_by(Item.id),
        select(func.array_agg(pg.aggregate_order_by(Item.mood, Item.name))),
        sa.update(Item)
        .filter_by(id=1)
        .values({Item.data["list"][-1]["a"][2]: 1, Item.data["n"]: {}})
        .returning(Item.data),
    ]


@pytest.mark.parametrize("statement", STATEMENTS)
def test_statement_gives_the_rows_of_postgresql(engines, statement):
    compare(engines, lambda connection: [tuple(row) for row in connection.execute(statement)])


@pytest.mark.parametrize(
    "values",
    [{"name": "x" * 13}, {"name": "ZOË"}, {"name": None}, {"price": -1}, {"price": 10**8}, {"price": Item.price / 0},
     {"number": 2**31}, {"mood": "angry"}, {"data": {"secret": 1}}, {"shop_id": 1}],
)  # fmt: skip
def test_bad_value_gives_the_error_of_postgresql(engines, values):
    def work(connection):
        with pytest.raises(exc.DBAPIError) as caught, connection.begin():
            connection.execute(sa.update(Item).filter_by(id=1).values(values))
        return caught.type, caught.value.orig.sqlstate

    compare(engines, work)


def without_sql(value):
    """PostgreSQL rewrites the expressions of a definition, and Quorate keeps their text."""
    if isinstance(value, dict):
        skipped = ("default", "sqltext", "expressions")
        if VERSION < (2, 1):  # its own dialect lacks the first, and repeats `postgresql_include` as the second
            skipped += ("postgresql_ops", "include_columns")
        kept = {key: without_sql(one) for key, one in sorted(value.items()) if key not in skipped}
        return {key: one for key, one in kept.items() if one}
    return list(map(without_sql, value)) if isinstance(value, list) else value


@pytest.mark.parametrize(
    "part", ["columns", "pk_constraint", "foreign_keys", "indexes", "unique_constraints", "check_constraints", "table_comment"]
)  # fmt: skip
def test_reflection_is_that_of_postgresql(engines, part):
    compare(engines, lambda connection: without_sql(getattr(sa.inspect(connection), f"get_multi_{part}")()))


def migrate(connection, metadata):
    """Generate a migration, run its source, and return what is still different."""
    context = MigrationContext.configure(connection, opts={"compare_server_default": True})
    operations = autogenerate.produce_migrations(context, metadata).upgrade_ops
    source = textwrap.dedent("    " + autogenerate.render_python_code(operations, migration_context=context))
    exec(source, {"op": Operations(context), "sa": sa, "postgresql": pg})
    return autogenerate.compare_metadata(context, metadata)


def test_generated_migration_leaves_no_difference(place):
    with sa.create_engine(
        "postgresql+quorate://", connect_args=place | {"name": "new"}, poolclass=sa.NullPool
    ).begin() as connection:
        assert migrate(connection, Base.metadata) == []
        (reflected := sa.MetaData()).reflect(connection)
        reflected.drop_all(connection)
        assert sa.inspect(connection).get_table_names() == []
        reflected.create_all(connection)
        assert autogenerate.compare_metadata(MigrationContext.configure(connection), Base.metadata) == []


def test_alembic_changes_tables_without_batch_mode(engines):
    def work(connection):
        op = Operations(MigrationContext.configure(connection))
        op.alter_column("items", "price", type_=sa.Numeric(20, 1), new_column_name="cost", server_default="1")
        op.alter_column("items", "day", type_=sa.Integer, postgresql_using="length(name)::int", nullable=False)
        op.alter_column("items", "plain", type_=pg.JSONB, comment="binary")
        op.add_column("items", Column("parent", sa.Integer, sa.ForeignKey("items.id"), server_default="1"))
        op.drop_column("items", "tags")
        op.drop_constraint("items_name_key", "items")
        op.drop_constraint("items_shop_id_fkey", "items")
        op.create_unique_constraint(None, "items", ["cost", "day"], deferrable=True)
        op.create_check_constraint("short", "items", "length(name) < 9")
        op.execute("ALTER TYPE mood ADD VALUE 'calm' BEFORE 'glad'")
        op.rename_table("items", "goods")
        goods = sa.Table("goods", sa.MetaData(), autoload_with=connection)
        names = sorted(one.name for one in goods.constraints | goods.indexes)
        return names, [one.type for one in goods.c], list(map(tuple, connection.execute(goods.select().order_by("id"))))

    compare(engines, work)


@pytest.mark.parametrize(
    "condition",
    [
        Item.tags.contains(["c"]),
        Item.words.match("run"),
        Item.name.icontains("BRA_1", autoescape=True),
        Item.data.contains({"n": 0}),
    ],
)
def test_gin_index_is_used(engines, condition):
    def explain(_connection, _cursor, statement, parameters, *_):
        return "EXPLAIN " + statement, parameters

    compare(engines, lambda connection: sorted(connection.scalars(select(Item.id).where(condition))))
    with engines[0].connect() as connection:
        sa.event.listen(connection, "before_cursor_execute", explain, retval=True)
        assert "SEARCH items" in str(connection.scalars(select(Item.name).where(condition)).all())


@pytest.mark.parametrize("kind", [pg.INT4RANGE, pg.TSTZMULTIRANGE, pg.MONEY])
def test_type_outside_the_scope_is_refused_by_name(engines, kind):
    with pytest.raises(exc.NotSupportedError, match=kind.__name__.lower()):
        sa.Table("other", sa.MetaData(), Column("value", kind)).create(engines[0])


def test_raw_sql_has_the_syntax_of_postgresql(engines):
    raw = text("SELECT * FROM items WHERE name ILIKE 'z%'")
    with orm.Session(engines[0]) as session:
        for statement in (raw, raw.columns(Item.id), select(Item).from_statement(raw)):
            assert len(session.execute(statement).all()) == 2
        assert session.query(Item).filter(text("name ILIKE 'z%'")).count() == 2


@pytest.mark.long
def test_large_statements_work(engines):
    for condition, count in [
        (Item.id.in_(range(2, 100_002)), 3),
        (sa.or_(*[Item.price == n for n in range(10_000)]), 1),
    ]:
        with engines[0].connect() as connection:
            assert connection.scalar(select(func.count()).where(condition)) == count


def test_read_only_lasts_until_the_connection_returns(engines):
    with pytest.raises(exc.DBAPIError), engines[0].execution_options(postgresql_readonly=True).begin() as connection:
        connection.execute(sa.delete(Item))
    compare(engines, lambda connection: connection.execute(sa.delete(Item)).rowcount)


def test_asynchronous_engine_has_the_same_types_and_reflection(engines, place):
    query = select(Item.__table__).order_by(Item.id)

    async def main():
        async with AsyncSession(
            create_async_engine("postgresql+quorate://", connect_args=place, poolclass=sa.NullPool)
        ) as session:
            names = await session.run_sync(lambda inner: sa.inspect(inner.connection()).get_table_names())
            return names, (await session.execute(query)).all(), await (await session.stream(query)).all()

    with engines[1].connect() as connection:
        assert asyncio.run(main()) == (["items", "shops"], *[connection.execute(query).all()] * 2)


def test_hstore_citext_and_materialized_views_work(engines):
    if VERSION < (2, 0, 21):
        pytest.skip("SQLAlchemy 2.0.21")  # earlier versions lack CITEXT, or compare it with a parameter as text
    people = sa.Table("people", sa.MetaData(), Column("mail", pg.CITEXT, unique=True), Column("tags", pg.HSTORE))
    tags = people.c.tags
    terms = [tags, tags["a"], tags.keys(), tags.vals(), tags.matrix(), tags.defined("b"), tags.delete("a")]
    terms += [tags + {"c": "3"}, tags.slice(pg.array(["a"])), pg.hstore("k", "v"), func.to_jsonb(people.table_valued())]

    def work(connection):
        people.create(connection)
        connection.execute(people.insert(), {"mail": "Éva", "tags": {"a": '"', "b": None}})
        connection.execute(text("CREATE MATERIALIZED VIEW mails AS SELECT * FROM people"))
        query = select(*terms).where(people.c.mail == "éVA", tags.has_all(pg.array(["a"])), tags.contains({"b": None}))
        types = [type(one["type"]) for one in sa.inspect(connection).get_columns("mails")]
        return connection.execute(query).one(), types

    compare(engines, work)
