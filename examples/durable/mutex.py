"""Only one run at a time uses a resource. A run for each resource grants it, in the order of the requests."""

import contextlib
from datetime import datetime

import quorate
from quorate.services.workflows import Failed, current_step, now, send_signal, signal, sleep, step, workflow

app = quorate.App()


@workflow
async def mutex() -> None:
    while True:
        holder = await signal("request", str)
        with contextlib.suppress(Failed):  # the holder has ended while it waited
            await send_signal(deploy, holder, "granted")
            await signal(f"release:{holder}", within="1h")


@step
async def request(resource: str) -> str:
    attempt = current_step()
    await app.db.signal_with_start(mutex, id=resource, signal="request", value=attempt.run_id, key=attempt.key)
    return attempt.run_id


@workflow
async def deploy() -> tuple[datetime, datetime]:
    holder = await request("staging")
    await signal("granted")
    start = await now()
    await sleep("10m")
    end = await now()
    await send_signal(mutex, "staging", f"release:{holder}")
    return start, end


app.workflows(mutex, deploy)
