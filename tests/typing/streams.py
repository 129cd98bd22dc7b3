"""The types of event streams as users see them."""

from typing import assert_type

from quorate.services import Client, Event
from quorate.sync import SyncDatabase, SyncEvent


async def asynchronous(db: Client) -> None:
    @db.stream("orders").consumer("billing")
    async def bill(event: Event[int]) -> None:
        db.stream("bills").append_in(event.tx, assert_type(event.payload, int))

    await bill.stop()


def synchronous(db: SyncDatabase) -> None:
    @db.stream("orders").consumer("billing", lease=5)
    def bill(event: SyncEvent[int]) -> None:
        db.stream("bills").append_in(event.tx, assert_type(event.payload, int))

    assert_type(db.stream("orders").append(1, key="ann"), int)
    bill.stop()
