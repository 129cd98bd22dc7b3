"""Index documents on a queue, with limits for each tenant."""

import quorate
from quorate.services import Job, Limit

app = quorate.App()
documents = app.queue("documents", keep_results="1d", group_limit=Limit(concurrency=1, rate=2, per="1m"))


@documents.worker(concurrency=10)
async def index(job: Job[str]) -> int:
    return len(job.payload.split())


async def submit(tenant: str, text: str):
    return await documents.put(text, group=tenant)
