"""Rows of object-relational mappers. Every decimal has at most 15 digits, so the release has stored it exactly."""

import contextlib
import hashlib
import uuid
import warnings
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

from tests.releases.stored import Checks, Site
from tests.releases.third.common import WAIT_S, error_of

PRICES = ["9.99", "-12.50", "100.00", "0.00", "10.00", "123456789012.34", "0.10", "-2.00"]
AMOUNTS = ["10.25", "0.00000001", "-3.75", "1234567.5", "9.5", "0.1", "100", "-20"]
TITLES = ["Zoë", "茶", "straße", "İstanbul", "🙂", "Émile", "plain", "zoë"]
DAYS = [3, -20_000, 0, 40_000, 1, -1, 400, 2]
NOON = datetime(2026, 3, 29, 12, 0, tzinfo=UTC)


def invoice(n: int) -> dict[str, Any]:
    return {
        "id": n + 1,
        "price": Decimal(PRICES[n]),
        "amount": Decimal(AMOUNTS[n]),
        "at": NOON + timedelta(days=DAYS[n], microseconds=n % 2 * 123_456),
        "day": date(2026, 1, 1) + timedelta(days=DAYS[n]),
        "token": uuid.UUID(bytes=hashlib.md5(b"%d" % n, usedforsecurity=False).digest()),
        "title": TITLES[n],
        "details": {"n": n, "city": TITLES[n], "tags": [None, 0.5, n % 2 == 0], "größe": {"cm": 10 * n}},
        "scan": bytes([n, 0, 255]),
        "is_paid": n % 2 == 0,
    }


INVOICES = [invoice(n) for n in range(len(PRICES))]
NEW_INVOICE = INVOICES[0] | {
    "id": 9,
    "price": Decimal("50.5"),
    "amount": Decimal("9.75"),
    "at": NOON + timedelta(hours=30),
    "token": uuid.UUID(int=2**127),
    "title": "Ärger",
}
UNIQUE = ("price", "amount", "at", "token", "title")


def ids(rows: list[dict[str, Any]], order: str = "id", where: Callable[[Any], bool] = lambda _: True) -> list[int]:
    return [row["id"] for row in sorted(rows, key=lambda row: row[order]) if where(row[order])]


def check_mapper(
    rows: list[dict[str, Any]],
    new: dict[str, Any],
    read: Callable[[], list[dict[str, Any]]],
    find: Callable[..., list[int]],
    add: Callable[[dict[str, Any]], object],
) -> Checks:
    """`find(column, comparison, value)` returns ids in the order of the column; the last two are optional."""
    for found, row in zip(read(), rows, strict=True):
        yield f"row {row['id']}", (found, [*map(type, found.values())]), (row, [*map(type, row.values())])
    for column in UNIQUE:
        yield f"order by {column}", find(column), ids(rows, column)
        yield f"{column} equals", [find(column, "exact", row[column]) for row in rows], [[row["id"]] for row in rows]
        copies = [new | {column: row[column]} for row in rows[:3]]
        yield f"unique {column}", [error_of(add, copy) for copy in copies], ["IntegrityError"] * 3
    yield "price with other zeros", (find("price", "exact", Decimal("1E+2")), find("price", "exact", 10)), ([3], [5])
    yield "unique with other zeros", error_of(add, new | {"amount": Decimal("100.000")}), "IntegrityError"
    add(new)
    rows = [*rows, new]
    yield "new row", read(), rows
    for column in UNIQUE:
        yield f"old and new by {column}", find(column), ids(rows, column)
        yield f"{column} above", find(column, "gt", new[column]), ids(rows, column, new[column].__lt__)
        yield f"{column} up to", find(column, "lte", new[column]), ids(rows, column, new[column].__ge__)


@contextlib.contextmanager
def alchemy(site: Site, url: str) -> Iterator[tuple[Any, Any]]:
    """Yield a factory of sessions, and the mapped class."""
    import sqlalchemy as sa
    from sqlalchemy import orm

    class Base(orm.DeclarativeBase):
        pass

    class Invoice(Base):
        __tablename__ = f"{site.phase}_invoices"
        id = orm.mapped_column(sa.Integer, primary_key=True)
        price = orm.mapped_column(sa.Numeric(14, 2), unique=True)
        amount = orm.mapped_column(sa.Numeric(28, 8), unique=True)
        at = orm.mapped_column(sa.DateTime, unique=True)
        day = orm.mapped_column(sa.Date, index=True)
        token = orm.mapped_column(sa.Uuid, unique=True)
        title = orm.mapped_column(sa.Unicode(40), unique=True)
        details = orm.mapped_column(sa.JSON)
        scan = orm.mapped_column(sa.LargeBinary)
        is_paid = orm.mapped_column(sa.Boolean)

    warnings.filterwarnings("ignore", ".*support Decimal objects natively")
    engine = sa.create_engine(url, connect_args={"source": site.db, "name": "books", "timeout": WAIT_S})
    try:
        yield orm.sessionmaker(engine), Invoice
    finally:
        engine.dispose()


def naive(row: dict[str, Any]) -> dict[str, Any]:
    return row | {"at": row["at"].replace(tzinfo=None)}


def write_alchemy(site: Site) -> None:
    with alchemy(site, "sqlite+quorate://") as (sessions, model), sessions.begin() as session:
        model.metadata.create_all(session.connection())
        session.add_all([model(**naive(row)) for row in INVOICES])


def check_alchemy(site: Site) -> Checks:
    import sqlalchemy as sa

    with alchemy(site, "postgresql+quorate://") as (sessions, model):

        def scalars(query: Any) -> list[Any]:
            with sessions() as session:
                return list(session.scalars(query))

        def read() -> list[dict[str, Any]]:
            found = scalars(sa.select(model).order_by(model.id))
            return [{name: getattr(one, name) for name in NEW_INVOICE} for one in found]

        def find(name: str, comparison: str = "", value: object = None) -> list[int]:
            column = getattr(model, name)
            if name == "title" and comparison != "exact":  # the release sorted text by its bytes
                column = column.collate("C")
            method = {"": "__ne__", "exact": "__eq__", "gt": "__gt__", "lte": "__le__"}[comparison]
            return scalars(sa.select(model.id).where(getattr(column, method)(value)).order_by(column))

        def add(row: dict[str, Any]) -> None:
            with sessions.begin() as session:
                session.add(model(**row))

        yield "sum", scalars(sa.select(sa.func.sum(model.price))), [sum(map(Decimal, PRICES))]
        yield "largest", scalars(sa.select(sa.func.max(model.amount))), [Decimal("1234567.5")]
        yield "JSON", scalars(sa.select(model.id).where(model.details["city"].as_string() == "茶")), [2]
        yield from check_mapper([*map(naive, INVOICES)], naive(NEW_INVOICE), read, find, add)
        with sessions.begin() as session:
            session.execute(sa.update(model).where(model.id == 1).values(amount=model.amount + Decimal("0.25")))
        yield "arithmetic", find("amount", "exact", Decimal("10.5")), [1]
