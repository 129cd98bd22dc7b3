"""Types of actors, read by type checkers only."""

from typing import assert_type

from quorate.api import SyncDatabase
from quorate.services import Actor, Client


class Cart(Actor):
    async def add(self, item: str) -> int:
        return len(item)

    def size(self) -> int:
        return 0


async def of_a_proxy(db: Client, blocking: SyncDatabase) -> None:
    async with db.host_actors(Cart, lease="5s"):
        assert_type(await db.actor(Cart, "ann").add("tea"), int)
        await db.actor(Cart, "ann").add(1)  # type: ignore[arg-type]
    with blocking.host_actors(Cart):
        assert_type(blocking.actor(Cart, "ann").size(), int)
