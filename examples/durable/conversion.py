"""Convert pages in a long step that sends heartbeats and continues where it failed."""

import quorate
import quorate.sync
from quorate.services.workflows import step, workflow

app = quorate.App()


def convert_page(number: int) -> None:
    print(f"converted page {number}")


@step(heartbeat="30s", attempts=3)
def convert(page_count: int) -> None:
    attempt = quorate.sync.current_step()
    for number in range(attempt.progress(int) or 0, page_count):
        convert_page(number)
        attempt.heartbeat(number + 1)  # raises StepCancelled when the run is cancelled


@workflow
async def conversion(page_count: int) -> None:
    await convert(page_count)


app.workflows(conversion)
