"""Sleep until a deadline that a signal can move."""

from datetime import datetime, timedelta

import quorate
from quorate.services.workflows import now, signal, workflow

app = quorate.App()


@workflow
async def timer(deadline: datetime) -> int:
    changes = 0
    while moved := await signal("move", datetime, within=max(deadline - await now(), timedelta(0))):
        deadline, changes = moved, changes + 1
    return changes


app.workflows(timer)
