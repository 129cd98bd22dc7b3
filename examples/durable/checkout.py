"""Sell a widget once per idempotency key, and return it to the stock unless it is paid."""

import quorate
import quorate.sync
from quorate.services.workflows import Undo, signal, step, workflow

app = quorate.App()


def release() -> None:
    attempt = quorate.sync.current_step()
    if attempt.undoes.has_succeeded:
        attempt.tx.execute("INCRBY", "stock", 1)


@step(undo=release)
def reserve() -> None:
    tx = quorate.sync.current_step().tx
    stock = int(tx.get("stock") or 0)
    if stock == 0:
        raise Undo("sold out")
    tx.put("stock", stock - 1)


@workflow
async def checkout() -> str:
    await reserve()
    if not await signal("paid", within="15m"):
        raise Undo("not paid")
    return "dispatched"


app.workflows(checkout)


def buy(idempotency_key: str):
    return app.sync.start(checkout, id=idempotency_key)
