"""The invented rows of two years, which are the same in each run."""

import datetime as dt
import itertools
import json
import random
import uuid
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Any

from django.contrib.postgres.indexes import GinIndex
from django.contrib.postgres.search import SearchVector
from django.db import connection

from benchmarks.second_year.models import (
    CUSTOMER_COUNT,
    ORDER_COUNT,
    PRODUCT_COUNT,
    Customer,
    Line,
    Order,
    Product,
    Visit,
)

OPENING = dt.datetime(2030, 1, 1, tzinfo=dt.UTC)
DAY = dt.timedelta(days=1)


def _invented_rows() -> Iterator[tuple[Any, Iterable[tuple[Any, ...]]]]:
    """Yield each model with its rows, without their ids. About one name in ten is not ASCII."""
    rng = random.Random(2)
    syllables = [a + b for a in "bdfghklmnprstvw" for b in ("a", "e", "i", "o", "ur", "an", "el")] + ["mü", "lé"]

    def word(count: int) -> str:
        return "".join(rng.choices(syllables, k=count))

    words = ["cotton", "blue", "garden", "steel", "wooden", "lamps", *(word(3) for _ in range(2000))]
    weights = list(itertools.accumulate(1 / (rank + 10) for rank in range(len(words))))

    def text(count: int) -> str:
        return " ".join(rng.choices(words, cum_weights=weights, k=count))

    cities = [word(3).title() for _ in range(300)]
    customers = [
        (
            f"buyer{n * 7919 % 1000003}@example.com",
            f"{word(2)} {word(3)}".title(),
            rng.choice(cities),
            OPENING + n % 730 * DAY,
            0,
        )
        for n in range(CUSTOMER_COUNT)
    ]
    products = [
        (f"SKU-{n:06}", text(3).title(), text(40), Decimal(rng.randrange(99, 30000)) / 100, 1000)
        for n in range(PRODUCT_COUNT)
    ]

    def order(n: int) -> tuple[Any, ...]:
        buyer = rng.randrange(CUSTOMER_COUNT)
        status = "shipped"
        if n > ORDER_COUNT * 0.99:
            status = rng.choice(["new", "paid"])
        elif rng.random() < 0.04:
            status = "cancelled"
        details = {
            "channel": rng.choice(["web", "web", "app", "phone"]),
            "gift": rng.random() < 0.05,
            "street": f"{word(4)} {n % 90}",
            "payment": {"method": rng.choice(["card", "invoice", "wallet"]), "reference": f"pay_{n:012}"},
        }
        placed = OPENING + 730 * DAY * (n / ORDER_COUNT)
        total = Decimal(rng.randrange(500, 90000)) / 100
        token = uuid.UUID(int=rng.getrandbits(128))
        return buyer + 1, token, status, placed, total, *customers[buyer][1:3], json.dumps(details)

    def line(n: int) -> tuple[Any, ...]:
        product = int(PRODUCT_COUNT * rng.random() ** 2)
        return n // 3 + 1, product + 1, products[product][1], rng.randint(1, 4), products[product][3]

    yield Customer, customers
    yield Product, products
    yield from [(Order, map(order, range(ORDER_COUNT))), (Line, map(line, range(3 * ORDER_COUNT)))]


def load() -> None:
    """Create the tables and fill them."""
    with connection.schema_editor() as editor:
        for model in (Customer, Product, Order, Line, Visit):
            editor.create_model(model)
    with connection.cursor() as cursor:
        is_peer = connection.display_name == "PostgreSQL"
        cursor.execute("BEGIN" if is_peer else "BEGIN IMMEDIATE")
        for model, rows in _invented_rows():
            columns = [field.column for field in model._meta.fields[1:]]
            target = f"{model._meta.db_table} ({', '.join(columns)})"
            if is_peer:
                with cursor.copy(f"COPY {target} FROM STDIN") as copy:
                    for row in rows:
                        copy.write_row(row)
            else:
                cursor.executemany(f"INSERT INTO {target} VALUES ({', '.join(['%s'] * len(columns))})", rows)  # type: ignore[arg-type]  # Django takes any iterable
        cursor.execute("COMMIT")
    with connection.schema_editor() as editor:
        editor.add_index(Product, GinIndex(SearchVector("description", config="english"), name="product_words"))
    if is_peer:
        sql("VACUUM ANALYZE")


def sql(text: str) -> list[tuple[Any, ...]] | None:
    """Run a statement, and return its rows."""
    with connection.cursor() as cursor:
        cursor.execute(text)
        return cursor.fetchall() if cursor.description else None
