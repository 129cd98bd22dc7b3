"""Decorated functions and settings keep their types."""

from dataclasses import dataclass
from typing import assert_type

from quorate.resilience import Policy
from quorate.services import Client
from quorate.services.openfeature import QuorateProvider
from quorate.sync import SyncDatabase


@dataclass
class Settings:
    """Any dataclass."""

    limit: int = 1


async def asynchronous(db: Client) -> None:
    async def name(number: int) -> str:
        return str(number)

    assert_type(await db.once("{number}")(name)(1), str)
    assert_type(await db.cached("{number}")(name)(1), str)
    assert_type((await db.config("shop", Settings)).now, Settings)
    assert_type(await db.cells({}).run("ann", lambda tx: tx.get("k")), bytes | None)
    QuorateProvider(await db.flags())
    Policy(rate=db.rate_limit("api", 1))


def synchronous(db: SyncDatabase) -> None:
    def name(number: int) -> str:
        return str(number)

    assert_type(db.once("{number}")(name)(1), str)
    assert_type(db.cached("{number}")(name)(1), str)
    assert_type(db.config("shop", Settings).now, Settings)
    assert_type(db.cells({}).run("ann", lambda tx: tx.get("k")), bytes | None)
    QuorateProvider(db.flags())
    Policy(rate=db.rate_limit("api", 1))
