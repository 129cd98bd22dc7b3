"""A leader election: one candidate leads at a time. If it fails, the next candidate leads after the lease.

Prints:
    each of 3 candidates led once, in growing terms: True
"""

import asyncio
import sys

import quorate
from quorate.services import Client


async def candidate(db: Client, name: str, terms: list[tuple[int, str]]) -> None:
    """Wait to become the leader, lead once, and resign. The block is cancelled if leadership is lost."""
    async with db.leadership("reports", name, lease=5) as leadership:
        terms.append((leadership.fencing_token, name))
        await db.put("reports:author", name, while_held=leadership)


async def main(url: str | None = None) -> None:
    """Run three candidates, which lead one after the other."""
    async with quorate.connect(url) if url else quorate.open(":memory:") as db:
        terms: list[tuple[int, str]] = []
        async with asyncio.TaskGroup() as group:
            for name in ("ann", "bob", "cleo"):
                group.create_task(candidate(db, name, terms))
        once = len({name for _term, name in terms}) == len(terms)
        print(f"each of {len(terms)} candidates led once, in growing terms: {once and terms == sorted(terms)}")


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:2]))
