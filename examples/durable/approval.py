"""Wait three days for the approval of an order, and report its state meanwhile."""

import quorate
from quorate.services.workflows import answer, signal, workflow

app = quorate.App()


@workflow
async def order(item: str) -> str:
    state = "waiting"
    answer("state", lambda: state)
    approver = await signal("approve", str, within="3d")
    state = "expired" if approver is None else f"approved by {approver}"
    return f"{item}: {state}"


app.workflows(order)
