"""Process records in child workflows, at most three at a time."""

import quorate
from quorate.services.workflows import parallel, sleep, workflow

app = quorate.App()


@workflow
async def record(number: int) -> int:
    await sleep("1h")
    return number**2


@workflow
async def batch(count: int) -> int:
    return sum(await parallel(record, range(count), concurrency=3))


app.workflows(batch, record)
