"""Read by the type checkers only: typed values, and the errors of the package."""

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, assert_type

import quorate
import quorate.sync
from quorate.client import Database, Item, Versioned


@dataclass
class User:
    age: int


async def of_a_database(db: Database) -> None:
    await db.put("k", User(1), ttl=timedelta(days=1))
    await db.put("k", {"a": [1]}, ttl="7d")
    assert_type(await db.get("k", User), User | None)
    assert_type(await db.get("k", kind=list[User], consistency="local"), list[User] | None)
    assert_type(await db.get_versioned("k", str), Versioned[str])
    assert_type(await db.get_many(["k"]), list[bytes | None])
    assert_type(db.scan(kind=User, limit=1), AsyncIterator[Item[User]])
    assert_type(await db.keyspace("s").get("k", User, level="ONE"), User | None)
    assert_type(await db.ranges("s").find("age", kind=User, low=1), list[tuple[bytes, User]])
    async with db.transaction() as tx:
        assert_type(tx.scan("k", User), AsyncIterator[tuple[bytes, User]])


def of_a_synchronous_database(db: quorate.sync.SyncDatabase) -> Any:
    assert_type(db.get("k", User), User | None)
    assert_type(db.follow("k", User), Iterator[Item[User]])
    with db.ranges("s").transaction() as tx:
        assert_type(tx.get_many(["k"], User, lock=True), list[User | None])
        assert_type(tx.find("age", 1), list[tuple[bytes, bytes]])
    return db.get("k", User | int)


def of_errors(error: quorate.Conflict) -> quorate.sync.DefiniteError:
    return error
