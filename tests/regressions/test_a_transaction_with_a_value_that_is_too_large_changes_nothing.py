"""The other writes of such a transaction were applied, and the caller got no error."""

import asyncio

import pytest

import quorate
from quorate.kernel.errors import TooLarge


@pytest.mark.parametrize(("key", "size_bytes"), [("ticket", 21_000_000), ("k" * 481, 1), ("ticket", 22_100_000)])
def test_a_transaction_with_a_write_above_a_limit_changes_nothing(key: str, size_bytes: int) -> None:
    async def play() -> None:
        async with quorate.open(":memory:") as db:
            with pytest.raises(TooLarge):
                async with db.transaction() as tx:
                    tx.put("paid", "yes")
                    tx.put(key, "x" * size_bytes)
            assert await db.get("paid") is None

    asyncio.run(play())
