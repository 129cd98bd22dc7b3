"""Book a trip, and cancel its bookings if one of them fails."""

import quorate
from quorate.services.workflows import current_step, step, workflow

app = quorate.App()


async def cancel(item: str) -> None:
    current_step().tx.delete(f"booked:{item}")


@step(attempts=2, undo=cancel)
async def book(item: str) -> str:
    if item == "hotel:Atlantis":
        raise LookupError("no rooms")
    current_step().tx.put(f"booked:{item}", "yes")
    return item


@workflow
async def trip(city: str) -> list[str]:
    return [await book(f"{kind}:{city}") for kind in ("flight", "car", "hotel")]


app.workflows(trip)
