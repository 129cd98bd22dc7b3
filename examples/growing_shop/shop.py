"""A shop with a table, keys, a checkout workflow and mails. SHOP_URL is a directory, or the URL of a cluster.

python shop.py sell     takes orders until Ctrl-C. The last few are not paid yet, so their runs wait.
python shop.py audit    lets all customers pay, and checks the books.
"""

import asyncio
import os
import signal as signals
import sys
from contextlib import closing, suppress

import quorate
import quorate.sql
import quorate.sync
from quorate import Refused
from quorate.services.workflows import signal, step, workflow

URL = os.environ.get("SHOP_URL", "shop-data")
FIRST_STOCK, PRICE, UNPAID_COUNT = 1_000_000, 7, 3

app = quorate.App(URL, timeout=60) if "://" in URL else quorate.App(directory=URL)
mail = app.queue("mail")


def tables(source) -> quorate.sql.Database:
    return quorate.sql.open(source, "shop", isolation="read committed", timeout=60)


@step
def reserve() -> None:
    quorate.sync.current_step().tx.execute("DECR", "shop:stock")


@step
def confirm(order: int) -> None:
    tx = quorate.sync.current_step().tx  # the row, the key and the mail commit with the step
    tables(tx).execute("UPDATE orders SET paid = paid + ? WHERE id = ?", [PRICE, order])
    tx.execute("INCRBY", "shop:revenue", PRICE)
    mail.sync.put_in(tx, order)


@workflow
async def checkout(order: int) -> None:
    await reserve()
    await signal("paid")
    await confirm(order)


@mail.worker()
def send(job) -> None:
    job.tx.execute("RPUSH", "shop:sent", job.payload)  # stands for a mail server
    tables(job.tx).execute("UPDATE orders SET mails = mails + 1 WHERE id = ?", [job.payload])


app.workflows(checkout)


def query(statement: str) -> list[tuple]:
    with closing(tables(app)) as sql, sql:
        return sql.execute(statement).fetchall()


def open_shop() -> None:
    query("CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, paid INT DEFAULT 0, mails INT DEFAULT 0)")
    app.sync.execute("SETNX", "shop:stock", FIRST_STOCK)


def place_order() -> int:
    with closing(tables(app)) as sql, sql:
        (order,) = sql.execute("INSERT INTO orders DEFAULT VALUES RETURNING id").fetchone()
        app.sync.start_in(sql, checkout, order, id=str(order))  # only if the row commits
    return order


async def pay(order: int) -> None:
    with suppress(Refused):  # the run has ended, so the order is paid already
        await app.db.workflow_run(checkout, str(order)).signal("paid")


async def sell() -> None:
    closed = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signals.SIGINT, closed.set)
    while not closed.is_set():
        order = await asyncio.to_thread(place_order)
        print(f"order {order}", flush=True)
        if order > UNPAID_COUNT:
            await pay(order - UNPAID_COUNT)
        await asyncio.sleep(0.2)


async def audit() -> None:
    for (order,) in await asyncio.to_thread(query, "SELECT id FROM orders WHERE NOT paid"):
        await pay(order)
    while await asyncio.to_thread(query, "SELECT id FROM orders WHERE NOT mails"):  # noqa: ASYNC110
        await asyncio.sleep(0.2)
    rows = await asyncio.to_thread(query, "SELECT id, paid, mails FROM orders ORDER BY id")
    sent = sorted(map(int, await app.db.execute("LRANGE", "shop:sent", 0, -1)))
    assert rows == [(order, PRICE, 1) for order in sent], "each order is paid once, and has one mail"
    assert int(await app.db.get("shop:stock")) == FIRST_STOCK - len(rows), "each order has taken one item"
    assert int(await app.db.get("shop:revenue") or 0) == PRICE * len(rows), "each payment is counted once"
    print(f"{len(rows)} orders, all paid and mailed once")


async def main(task: str) -> None:
    async with app.work():
        await asyncio.to_thread(open_shop)
        await {"sell": sell, "audit": audit}[task]()


if __name__ == "__main__":
    if sys.argv[1:] not in (["sell"], ["audit"]):
        sys.exit(__doc__)
    asyncio.run(main(sys.argv[1]))
