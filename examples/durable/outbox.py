"""Store an order and start its notification in one transaction."""

import quorate
import quorate.sync
from quorate.services.workflows import step, workflow

app = quorate.App()


@step
def send(number: int) -> None:
    print(f"order {number} was placed")


@workflow
async def notify(number: int) -> None:
    await send(number)


app.workflows(notify)


def place(number: int, item: str) -> None:
    with app.sync.transaction() as tx:
        tx.put(f"order:{number}", item)
        app.sync.start_in(tx, notify, number, id=f"order-{number}")
