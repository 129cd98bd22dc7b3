"""Event sourcing: the events are the only record of a bank account, and every other state is computed from them.

A withdrawal replays the account, decides, and appends with the position that it has seen. If another withdrawal came
first, the append is refused and it decides again. A consumer group maintains a total, which counts each event once.

Prints:
    3 of 10 withdrawals of 30 succeeded
    the account has 10
    the bank holds 10
"""

import asyncio
import contextlib
import sys
from dataclasses import dataclass

import quorate
from quorate import Conflict
from quorate.services import Event, Stream


@dataclass
class Booked:
    """Money was paid into an account, or out of it."""

    amount: int


async def load(accounts: Stream, account: str) -> tuple[int, int]:
    """Return the balance of an account and the position of its last event."""
    balance = position = 0
    async for event in accounts.read(Booked, key=account):
        balance, position = balance + event.payload.amount, event.position
    return balance, position


async def withdraw(accounts: Stream, account: str, amount: int) -> bool:
    """Take an amount from an account if it has that much."""
    while True:
        balance, position = await load(accounts, account)
        if balance < amount:
            return False
        with contextlib.suppress(Conflict):
            await accounts.append(Booked(-amount), key=account, expected=position)
            return True


async def main(url: str | None = None) -> None:
    """Run ten withdrawals at the same time, then build the total from the first event."""
    async with quorate.connect(url) if url else quorate.open(":memory:") as db:
        accounts = db.stream("accounts", keep=None)
        await accounts.append(Booked(100), key="ann", expected=0)
        outcomes = await asyncio.gather(*(withdraw(accounts, "ann", 30) for _ in range(10)))
        print(f"{sum(outcomes)} of 10 withdrawals of 30 succeeded")
        balance, _ = await load(accounts, "ann")
        print(f"the account has {balance}")

        @accounts.consumer("total")
        async def add_up(event: Event[Booked]) -> None:
            event.tx.execute("INCRBY", "{accounts}total", event.payload.amount)

        async for _ in db.follow("{accounts}total"):
            if not (await accounts.counts("total")).waiting:
                break
        print(f"the bank holds {int(await db.get('{accounts}total') or 0)}")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:2]))
