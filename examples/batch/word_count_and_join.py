"""Word count and a join over one snapshot, with `map_reduce` and with DuckDB (pip install duckdb pyarrow).

Prints:
    {b'green': 1, b'tea': 2, b'black': 1, b'cake': 1}
    [('Ada', 7), ('Bob', 5)]
    [('Ada', 7), ('Bob', 5)]
"""

import json
import operator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial
from typing import Any

import duckdb

import quorate.sync

ROWS = {
    "user:1": {"user": 1, "name": "Ada"},
    "user:2": {"user": 2, "name": "Bob"},
    "order:1": {"user": 1, "item": "green tea", "price": 3},
    "order:2": {"user": 1, "item": "black tea", "price": 4},
    "order:3": {"user": 2, "item": "cake", "price": 5},
}
JOIN = """SELECT users.value->>'name', sum((orders.value->>'price')::INT) FROM users JOIN orders
ON (users.value->>'user') = (orders.value->>'user') GROUP BY 1 ORDER BY 1"""


def words(_key: bytes, value: bytes) -> list[tuple[bytes, int]]:
    """Map an order to its words."""
    return [(word, 1) for word in json.loads(value)["item"].encode().split()]


def by_user(_key: bytes, value: bytes) -> list[tuple[int, list[Any]]]:
    """Map a user or an order to the key of the join."""
    row = json.loads(value)
    return [(row["user"], [row])]


def main() -> None:
    """Run all three jobs."""
    keyspaces = {"shop": {"placement": {"by": "range", "split_at": ["user:"]}}}
    with quorate.sync.open(":memory:", keyspaces=keyspaces) as db, ThreadPoolExecutor() as pool:
        shop = db.ranges("shop")
        at = max(shop.put(key, json.dumps(row)) for key, row in ROWS.items())
        shop.delete("order:1")  # after the snapshot

        # On a cluster: executor=dask_client.get_executor(), connect=partial(quorate.sync.connect, url).
        job: dict[str, Any] = {"executor": pool, "connect": partial(nullcontext, db), "as_of": at}
        print(shop.map_reduce(words, operator.add, prefix="order:", **job))
        groups = shop.map_reduce(by_user, operator.add, **job).values()  # each in the order of its keys
        print([(user["name"], sum(order["price"] for order in orders)) for *orders, user in groups])

        with duckdb.connect() as engine:
            engine.register("users", shop.to_arrow("user:", as_of=at, text=True))
            engine.register("orders", shop.to_arrow("order:", as_of=at, text=True))
            print(engine.sql(JOIN).fetchall())


if __name__ == "__main__":
    main()
