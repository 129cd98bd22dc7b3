"""Remote calls keep the types of their class, in both APIs."""

from typing import Protocol, assert_type

import httpx

import quorate
import quorate.sync
from quorate.services import Instance


class Shop(Protocol):
    async def price(self, item: str) -> int: ...


class SyncShop(Protocol):
    def price(self, item: str) -> int: ...


async def asynchronous() -> None:
    async with quorate.open("data") as db, db.serve("shop", port=80, check=lambda: True) as registration:
        assert_type(registration.instance, Instance)
        assert_type(await db.service("shop").client(Shop).price("tea"), int)
        httpx.AsyncClient(transport=db.service("shop").transport())


def synchronous(shop: Shop) -> None:
    with quorate.sync.open("data") as db, db.expose("shop", shop, zone="a"):
        assert_type(db.service("shop").client(SyncShop).price("tea"), int)
        httpx.Client(transport=db.service("shop").transport())
