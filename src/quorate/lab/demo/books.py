"""The checker of the demo: compares what the buyers were told with the rows at the end.

An order is the operation `order [number, quantity]` on a product, and its result is the stock that it left. An
order with an unknown outcome may exist or not, but if it does, everything that follows from it must exist too.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

import msgspec

from quorate.check import Finding, Operation
from quorate.lab.demo.terms import BUYERS, OPENING_CENTS, OPENING_STOCK, PRICES_CENTS

# What is wrong, and the numbers of the orders that show it.
_Violations = Iterator[tuple[str, list[int]]]


class OrderRow(msgspec.Struct):
    """A stored order."""

    number: int
    buyer_id: str
    product_id: str
    quantity: int
    stock_left: int
    receipt_count: int
    shipment_count: int


class Books(msgspec.Struct):
    """The state of the shop."""

    # Tasks and runs of workflows that wait or run.
    unfinished_count: int
    stock: dict[str, int]
    cents: dict[str, int]
    orders: list[OrderRow]


def check_books(operations: Iterable[Operation], books: Books) -> Finding:
    """Return the verdict, with the first violation. Process n is the buyer n modulo the number of buyers."""
    sent = {one.value[0]: one for one in operations if one.f == "order"}
    violations = [*_orders(sent, books), *_stock(books), *_work(books), *_money(books)]
    if violations:
        text, numbers = violations[0]
        witness = tuple(sent[number] for number in numbers)
        blame = witness[-1] if witness else None
        return Finding(verdict="invalid", model="shop", explanation=text, witness=witness, blame=blame)
    acknowledged_count = sum(one.outcome == "ok" for one in sent.values())
    if books.unfinished_count or not acknowledged_count:
        text = f"{acknowledged_count} orders were acknowledged, and {books.unfinished_count} jobs have not finished."
        return Finding(verdict="unknown", model="shop", explanation=text)
    text = (
        f"All {acknowledged_count} acknowledged orders exist, and no refused one. Stock and money add up exactly: "
        f"{sum(row.quantity for row in books.orders):,} items for {sum(books.cents[name] for name in PRICES_CENTS):,} "
        f"cents. No job was lost or applied twice: each of the {len(books.orders)} stored orders has one receipt, "
        "one charge and one shipment."
    )
    return Finding(verdict="valid", model="shop", explanation=text)


def _orders(sent: Mapping[int, Operation], books: Books) -> _Violations:
    counts = Counter(row.number for row in books.orders)
    for number, one in sent.items():
        if one.outcome == "ok" and not counts[number]:
            yield f"Order {number} was acknowledged, but does not exist.", [number]
        if one.outcome == "fail" and counts[number]:
            yield f"Order {number} was refused, but exists.", [number]
        if counts[number] > 1:
            yield f"Order {number} exists {counts[number]} times.", [number]
    for row in books.orders:
        if row.number not in sent:
            yield f"Order {row.number} exists, but no buyer sent it.", []
            continue
        one = sent[row.number]
        left = one.result if one.outcome == "ok" else row.stock_left
        expected = (BUYERS[one.process % len(BUYERS)], one.key, one.value[1], left)
        if (row.buyer_id, row.product_id, row.quantity, row.stock_left) != expected:
            yield f"Order {row.number} is not stored as its buyer saw it: {row}.", [row.number]


def _stock(books: Books) -> _Violations:
    for product in PRICES_CENTS:
        rows = [row for row in books.orders if row.product_id == product]
        sold_count, left = sum(row.quantity for row in rows), books.stock.get(product)
        sums = f"The shop had {OPENING_STOCK} of {product} and sold {sold_count}, but its stock is {left}."
        readers: dict[int, int] = {}
        for row in rows:
            seen = row.stock_left + row.quantity
            if (first := readers.setdefault(seen, row.number)) != row.number:
                race = f"Orders {first} and {row.number} both took from a stock of {seen}, so one update was lost."
                yield f"{sums} {race}", [first, row.number]
        if left != OPENING_STOCK - sold_count:
            yield sums, []


def _work(books: Books) -> _Violations:
    for row in books.orders:
        for name, count in (("receipts", row.receipt_count), ("shipments", row.shipment_count)):
            if count > 1 or not (count or books.unfinished_count):
                cause = "applied more than once" if count else "lost"
                yield f"Order {row.number} has {count} {name}: its job was {cause}.", [row.number]


def _money(books: Books) -> _Violations:
    if books.unfinished_count:
        return
    expected = Counter(OPENING_CENTS)
    for row in books.orders:
        cents = row.quantity * PRICES_CENTS.get(row.product_id, 0)
        expected.update({row.buyer_id: -cents, row.product_id: cents})
    for name, cents in expected.items():
        if books.cents.get(name) != cents:
            yield f"The account {name} has {books.cents.get(name)} cents, but its orders give {cents}.", []
