"""A lock whose former holder cannot write, even if it does not know that it lost the lock.

No lock that expires is safe alone, because a holder may be paused between checking the lock and writing. So the store
refuses writes of former holders (`while_held`), and any other resource compares fencing tokens, which grow from holder
to holder.

Prints:
    ann holds the lock
    ann's process is paused for longer than her lease, and bob gets the lock
    bob writes to the printer: True
    ann wakes and writes to the printer: False
    ann's write to the store was refused

Source: Gray & Cheriton 1989 (leases); Burrows 2006 (Chubby's sequencers).
"""

import asyncio
import sys

import quorate
from quorate import Fenced


class Printer:
    """A resource outside of the cluster. It stores the highest token that it has received."""

    def __init__(self) -> None:
        self.highest_token = 0

    def write(self, _line: str, *, fencing_token: int) -> bool:
        """Accept a line from the current holder; refuse one from a former holder."""
        self.highest_token = max(self.highest_token, fencing_token)
        return fencing_token == self.highest_token


async def main(url: str | None = None) -> None:
    """Show writes by a former holder, which are refused."""
    async with quorate.connect(url) if url else quorate.open(":memory:") as db:
        printer = Printer()
        lock = db.lock("printer", lease=1)
        ann = await lock.acquire()
        print("ann holds the lock")
        lock.stop_renewals()  # as if her process were paused
        async with db.lock("printer") as bob:
            print("ann's process is paused for longer than her lease, and bob gets the lock")
            print("bob writes to the printer:", printer.write("bob's page", fencing_token=bob.fencing_token))
            print("ann wakes and writes to the printer:", printer.write("ann's page", fencing_token=ann.fencing_token))
            try:
                await db.put("pages", 1, while_held=ann)
            except Fenced:
                print("ann's write to the store was refused")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:2]))
