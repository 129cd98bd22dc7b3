"""Tables that SQLAlchemy has made."""

import contextlib
import enum
import uuid
from collections.abc import Iterator
from datetime import time as clock
from datetime import timedelta
from decimal import Decimal
from typing import Any

from tests.releases.fourth.common import (
    NOON,
    WAIT_S,
    Answers,
    Site,
    as_postgresql,
    error_of,
    number,
    shown,
)
from tests.releases.fourth.databases import SENTENCES, WORDS, check_file, details_of, open_sql, open_typed, transact
from tests.releases.stored import Checks
from tests.releases.third.common import TEXT

# Typed tables in other places: in ranges, beside a table of format 1, and after an upgrade from that format


def other_databases(site: Site) -> dict[str, Any]:
    return {
        f"ranges-{site.phase}": site.db.ranges("shop"),
        f"mixed-{site.phase}": site.db,
        f"raised-{site.phase}": site.db,
    }


def write_others(site: Site) -> None:
    import sqlalchemy as sa

    from quorate.sql.alchemy import upgrade_tables

    with open_sql(site.db, f"mixed-{site.phase}") as sql:
        sql.execute("CREATE TABLE old (value)")
    columns = {"name": sa.String(9), "price": sa.Numeric(9, 2), "span": sa.Interval}
    table = sa.Table("bills", sa.MetaData(), *(sa.Column(*pair, unique=pair[0] != "span") for pair in columns.items()))
    for name, source in other_databases(site).items():
        is_raised = name.startswith("raised")
        with (
            engine_of(source, name, "sqlite+quorate://" if is_raised else "quorate://") as engine,
            engine.begin() as one,
        ):
            table.create(one)
            one.execute(
                table.insert().values([("Zoë", Decimal("0.1"), timedelta(10)), ("émile", 10, timedelta(-9, 1))])
            )
        if is_raised:
            with engine_of(source, name, "quorate://") as engine, engine.begin() as one:
                upgrade_tables(one, table.metadata)


def check_others(site: Site) -> Checks:
    rows = [("émile", Decimal("10.00"), timedelta(-9, 1)), ("f", Decimal("9.00"), timedelta(2))]
    for name, source in other_databases(site).items():
        with open_typed(source, name) as sql:
            yield f"{name}: unique", error_of(transact, sql, "INSERT INTO bills (price) VALUES (0.100)"), "23505"
            found = transact(sql, "INSERT INTO bills VALUES ('f', 9, '2 days')", "SELECT * FROM bills ORDER BY name")
            yield f"{name}: rows", shown(found), shown([*rows, ("Zoë", Decimal("0.10"), timedelta(10))])
            yield f"{name}: lookup", transact(sql, "SELECT name FROM bills WHERE span > '3 days'"), [("Zoë",)]
        yield from check_file(source, name)


# SQLAlchemy


class Size(enum.Enum):
    SMALL, MEDIUM, LARGE = range(3)


def item(n: int) -> dict[str, Any]:
    """Return a row for both ORMs. All columns of ORDERED differ between rows."""
    offset = number("offset", n) % 40_000 - 20_000
    return {
        "title": WORDS[n],
        "price": Decimal(f"{number('price', n) % 10 ** (n % 9 + 3) - 400}e-2"),
        "amount": Decimal(f"{'-' * (n % 2)}{number('amount', n) % 10 ** (38 - n % 30)}e-18"),
        "at": NOON + timedelta(offset, microseconds=n % 3 * 123_400),
        "day": NOON.date() - timedelta(offset),
        "opens": clock(offset % 24, n, 0, n % 2 * 500),
        "span": timedelta(offset % 99 - 30, n, n % 2),
        "token": uuid.UUID(int=number("token", n)),
        "ratio": offset / 7,
        "big": number("big", n) % 2**64 - 2**63,
        "body": SENTENCES[n % 5],
        "details": details_of(n),
        "tags": WORDS[n : n + n % 4],
        "rates": [Decimal(n) / 8, Decimal(10)],
        "scan": bytes([n, 0, 255]),
        "is_paid": n % 2 == 0,
    }


ORDERED = list(item(0))[:10]
ITEM_COUNT = 30


@contextlib.contextmanager
def engine_of(source: Any, name: str, url: str = "postgresql+quorate://") -> Iterator[Any]:
    import sqlalchemy as sa

    engine = sa.create_engine(url, connect_args={"source": source, "name": name, "timeout": WAIT_S})
    try:
        yield engine
    finally:
        engine.dispose()


def alchemy_table() -> Any:
    import sqlalchemy as sa
    from sqlalchemy.dialects import postgresql as pg

    kinds = (
        *(sa.String(20), sa.Numeric(12, 2), sa.Numeric(38, 18), sa.DateTime(timezone=True), sa.Date, sa.Time),
        *(sa.Interval, sa.Uuid, sa.Double, sa.BigInteger, sa.Text, pg.JSONB, pg.ARRAY(sa.Text)),
        *(pg.ARRAY(sa.Numeric(20, 3)), sa.LargeBinary, sa.Boolean),
    )
    return sa.Table(
        "items",
        sa.MetaData(),
        sa.Column("id", sa.Integer, sa.Identity(start=100), primary_key=True),
        *(sa.Column(name, kind, unique=name in ORDERED) for name, kind in zip(item(0), kinds, strict=True)),
        sa.Column("size", sa.Enum(Size), index=True, server_default="MEDIUM", comment=TEXT),
        sa.Column("serial", sa.Integer, sa.Sequence("serials", start=7, increment=7)),
        sa.Column("plain", sa.JSON, default={"b": 1, "a": TEXT}),
        sa.Column("words", pg.TSVECTOR, sa.Computed("to_tsvector('german', body)", persisted=True)),
        *(sa.Index(f"gin_{name}", name, postgresql_using="gin") for name in ("words", "tags", "rates")),
        sa.Index("gin_details", "details", postgresql_using="gin", postgresql_ops={"details": "jsonb_path_ops"}),
        sa.Index("unpaid", sa.text("lower(title)"), postgresql_where=sa.text("NOT is_paid")),
    )


def fill_alchemy(engine: Any) -> None:
    (table := alchemy_table()).metadata.create_all(engine)
    with engine.begin() as one:
        one.execute(table.insert(), [item(n) | {"size": Size(n % 3)} for n in range(ITEM_COUNT)])


def ask_alchemy(engine: Any) -> Answers:
    import sqlalchemy as sa

    table = alchemy_table()
    c, new = table.c, item(ITEM_COUNT)

    def rows(statement: Any) -> list[Any]:
        with engine.begin() as one:
            return list(map(tuple, one.execute(statement)))

    def lookups() -> Answers:
        for name in ORDERED:
            yield f"{name} equals", rows(sa.select(c.serial).where(c[name] == item(7)[name]))
            yield f"{name} up to", rows(sa.select(c.serial).where(c[name] <= new[name]).order_by(c[name]))
        for name, where in {
            "stems": c.words.match("Haus", postgresql_regconfig="german"),
            "tags": c.tags.overlap(["Zoë", "お", "한"]),
            "rates": c.rates.contains([Decimal("0.5")]),
            "details": c.details.contains({"size": {"cm": 2.0}}),
            "partial": (sa.func.lower(c.title) == "zoë") & ~c.is_paid,
            "enum": c.size > Size.SMALL,
        }.items():
            yield name, rows(sa.select(c.serial).where(where).order_by(c.size, c.serial))

    yield from ((f"row {row[0]}", row) for row in rows(table.select().order_by(c.id)))
    yield "sums", rows(sa.select(*map(sa.func.sum, (c.price, c.amount, c.span))))
    yield from lookups()
    for name in ORDERED:
        copy = new | {name: item(3)[name], "serial": 0}
        yield f"unique {name}", error_of(rows, table.insert().values(copy).returning(c.id))
    yield "insert", rows(table.insert().values(new).returning(c.id >= 100 + ITEM_COUNT, c.serial, c.size, c.words))
    changes = {"body": "ein Haus", "tags": ["x"], "details": {}, "amount": c.amount / 3}
    yield "update", rows(table.update().where(c.id == 109).values(changes).returning(c.amount))
    yield "delete", rows(table.delete().where(c.id == 102).returning(c.title))
    yield from lookups()
    found = sa.inspect(engine)
    yield "columns", [(o["name"], o["type"].compile(engine.dialect), o["comment"]) for o in found.get_columns("items")]
    yield "indexes", sorted(one["name"] for one in found.get_indexes("items"))
    yield "enums", [(one["name"], one["labels"]) for one in found.get_enums()]


def write_alchemy(site: Site) -> None:
    with engine_of(site.db, f"alchemy-{site.phase}", "quorate://") as engine:
        fill_alchemy(engine)


def check_alchemy(site: Site) -> Checks:
    with engine_of(site.db, f"alchemy-{site.phase}") as engine:
        yield from as_postgresql(site.root, "alchemy", ask_alchemy(engine))
    yield from check_file(site.db, f"alchemy-{site.phase}")
