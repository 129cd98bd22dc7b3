"""Charge every 30 days until the customer leaves, with a history that does not grow."""

import quorate
import quorate.sync
from quorate.services.workflows import continue_as_new, signal, step, workflow

app = quorate.App()


@step
def charge(customer: str) -> None:
    quorate.sync.current_step().tx.execute("INCRBY", f"charged:{customer}", 10)


@workflow
async def subscription(customer: str, months: int = 1) -> int:
    await charge(customer)
    if await signal("leave", within="30d"):
        return months
    continue_as_new(customer, months + 1)


app.workflows(subscription)
