"""The latest time of an idle range can be older than the history of the ranges with its pages and index entries."""

import asyncio

import pytest

from quorate.node.server import Index
from tests.sim.test_range_pages import tiny, words
from tests.sim.test_ranges import Bed, simulated

ITEMS = words(70).encode().split()


async def leave_first_range_idle(bed: Bed):
    ask = await tiny(bed)
    await ask(f"RPUSH s:a {words(70)}")
    await ask('SET s:ada {"age":36}')
    for _ in range(8):
        await asyncio.sleep(3)
        await ask("INCR s:z")
    return ask


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("LRANGE s:a 0 -1", ITEMS),
        ("QUORATE.READ local LRANGE s:a 0 -1", ITEMS),
        ("RPUSH s:a more", 71),
        (f"RPUSH s:another {words(70)}", 70),
        ("DEL s:a", 1),
        ('GETSET s:ada {"age":37}', b'{"age":36}'),
        ("KEYS s:*", [b"s:a", b"s:ada", b"s:z"]),
    ],
    ids=["read", "local read", "change", "create", "delete", "index", "listing"],
)
@simulated(history_s=5, indexes={"age": Index("age", "global")})
async def test_a_command_works_in_a_range_that_was_idle(bed: Bed, line: str, reply: object) -> None:
    ask = await leave_first_range_idle(bed)
    assert await ask(line) == reply


@simulated(history_s=5)
async def test_a_joint_commit_changes_pages_of_a_range_that_was_idle(bed: Bed) -> None:
    ask = await leave_first_range_idle(bed)
    async with bed.db.transaction() as tx:
        tx.execute("RPUSH", "s:a", "more")
        tx.put("plain", 1)
    assert await ask("LRANGE s:a 0 -1") == [*ITEMS, b"more"]
