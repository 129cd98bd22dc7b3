"""Sleep for a time that a signal can replace."""

import quorate
from quorate.services.workflows import signal, workflow

app = quorate.App()


@workflow
async def timer(seconds: float) -> int:
    changes = 0
    while (later := await signal("reset", float, within=seconds)) is not None:
        seconds, changes = later, changes + 1
    return changes


app.workflows(timer)
