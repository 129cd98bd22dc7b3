"""One function for each kind of proof: `quorate prove shop.py:book`. The scenarios are in prove_shop.py."""

import secrets
from typing import Any

from quorate.resilience import Policy
from quorate.services import Actor, Client, Job, step, workflow
from quorate.services.workflows import current_step

# Clients of other systems. A proof replaces them with stand-ins.
bank: Any = None
catalog: Any = None


async def book(db: Client, guest: str) -> int:
    """Give a guest the next seat."""
    async with db.lock("seats", lease=3) as held:
        seat = int(await db.get("last-seat") or 0) + 1
        await db.put("last-seat", seat, while_held=held)
    print(f"{guest} has seat {seat}")
    return seat


async def bill(job: Job[int]) -> None:
    """Charge an amount, and add it to the revenue."""
    await bank.charge(job.payload, key=f"bill-{job.id}")
    job.tx.execute("INCRBY", "revenue", job.payload)


async def refund(amount: int) -> None:
    """Undo `pay`."""
    await bank.refund(key=current_step().undoes.key)


@step(undo=refund)
async def pay(amount: int) -> None:
    """Charge an amount."""
    await bank.charge(amount, key=current_step().key)


@step
async def ship() -> None:
    """Count a parcel. This commits with the last step or not at all, so it needs no undo."""
    current_step().tx.execute("INCR", "parcels")


@workflow
async def order(amount: int) -> None:
    """Pay and ship, or do neither."""
    await pay(amount)
    await ship()


def install(db: Client) -> None:
    """Define the functions whose decorators need a database."""

    @db.once("voucher:{guest}", resolve="repeat", lease=3)
    async def voucher(guest: str) -> str:
        db.once_transaction().execute("INCR", "vouchers")
        return secrets.token_hex(3)

    @db.cached("price:{item}", staleness=1)
    async def price(item: str) -> int:
        return await catalog.price(item)

    async def set_price(item: str, amount: int) -> None:
        await catalog.set_price(item, amount)
        await price.invalidate(item)


class Cart(Actor):
    """The items that one guest wants to buy."""

    items: tuple[str, ...] = ()

    async def add(self, item: str) -> int:
        """Add an item, and return the number of items."""
        self.items += (item,)
        return len(self.items)


@Policy(timeout=1, attempts=4, idempotent=True)
async def quote(item: str) -> int:
    """Ask for a price, with retries."""
    return await catalog.price(item)
