"""Ask a service every hour until it is ready. The retries of a step do the polling."""

import quorate
from quorate.services.workflows import step, workflow

app = quorate.App()


@step(attempts=100, delays=["1h"], retry_on=LookupError)
async def fetch(name: str) -> str:
    report = await app.db.get(f"report:{name}")
    if report is None:
        raise LookupError(f"{name} is not ready")
    return report.decode()


@workflow
async def poll(name: str) -> str:
    return await fetch(name)


app.workflows(poll)
