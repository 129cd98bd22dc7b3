"""A ship keeps selling while it is offline, and merges its data with the harbour's when it returns.

Prints:
    at sea: 3 sold
    in the harbour: 8 sold, departure 09:00 or 10:00
    resolved: departure 10:00
"""

import asyncio
import tempfile
from functools import partial

import quorate
from quorate.lab import free_address

KEYSPACES = {"tickets": {"replication": {"by": "multi-leader"}, "conflicts": "siblings"}}


async def main() -> None:
    """Run both nodes in this process."""
    peers = {1: str(free_address()), 2: str(free_address())}
    join = partial(quorate.join, name="ferry", keyspaces=KEYSPACES)
    with tempfile.TemporaryDirectory() as directory:
        async with (
            join(f"{directory}/harbour", node=1, peers={1: peers[1]}) as harbour,
            join(f"{directory}/ship", node=2, peers=peers, is_new=True, ready_timeout=0) as ship,
        ):
            ashore, aboard = harbour.keyspace("tickets"), ship.keyspace("tickets")
            await ashore.put("departure", "09:00")
            await ashore.increment("sold", 5)
            await aboard.put("departure", "10:00")
            print(f"at sea: {await aboard.increment('sold', 3)} sold")

            # The same as `quorate cluster members add-edge 2 HOST:PORT`.
            await harbour.executor.admin([b"MEMBERS", b"EDGE", b"2", peers[2].encode()])
            while (sold := int(await ashore.get("sold") or 0)) < 8:  # noqa: ASYNC110  replication is asynchronous
                await asyncio.sleep(0.01)
            departure = await ashore.siblings("departure")
            print(f"in the harbour: {sold} sold, departure {b' or '.join(sorted(departure.values)).decode()}")

            await ashore.resolve("departure", departure.token, max(departure.values))
            print(f"resolved: departure {(await ashore.get('departure') or b'').decode()}")


if __name__ == "__main__":
    asyncio.run(main())
