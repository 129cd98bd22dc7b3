"""The clients of a simulated cluster: the shipped client, unchecked background commands, and an operator."""

import asyncio
import random

from quorate.base.env import Address, Env
from quorate.client import Connection, Database, RemoteExecutor
from quorate.kernel import MICROSECOND, SECOND, errors, seconds
from quorate.races.cluster.cluster import SimCluster


class ShippedClient:
    """The shipped Python client. It retries a request of unknown outcome at the next node, and the request counts once.

    Args:
        env: the client's host.
        addresses: of the nodes.
        timeout_s: for one request, including all attempts.
    """

    def __init__(self, env: Env, addresses: list[Address], *, timeout_s: float) -> None:
        self._env, self._addresses, self._timeout = env, addresses, seconds(timeout_s)
        self._open()

    def _open(self) -> None:
        self._database = Database(RemoteExecutor(self._env, self._addresses, timeout=self._timeout))

    async def read(self, key: str) -> int | None:
        """Return the number at a key."""
        value = await self._database.get(key)
        return int(value) if value is not None else None

    async def write(self, key: str, value: int) -> None:
        """Set a key."""
        await self._database.put(key, value)

    async def compare_and_set(self, key: str, *, expected: int, value: int) -> bool:
        """Set a key if it holds a number; return whether it did."""
        found, version = await self._database.get_versioned(key)
        if found is None or int(found) != expected:
            return False
        await self._database.put(key, value, if_version=version)
        return True

    async def increment(self, key: str) -> int:
        """Add one; return the sum."""
        return await self._database.increment(key)

    async def close(self) -> None:
        """Close the connections; the next request opens new ones."""
        await self._database.close()
        self._open()


_CHORES = (
    (b"SET", b"v", b"PX"),
    (b"SET", b"v"),
    (b"GET",),
    (b"INCR",),
    (b"PEXPIRE",),
    (b"PEXPIRE",),
    (b"PERSIST",),
    (b"SADD",),
    (b"SPOP",),
    (b"HSET",),
    (b"RPUSH",),
    (b"ZADD",),
    (b"DEL",),
    (b"PTTL",),
    (b"FLUSHDB",),
)


def draw_chore(rng: random.Random, *, large_values: bool = False) -> list[bytes]:
    """Draw a command whose reply is not checked: other types, expiring keys, random ones; some values are large."""
    if large_values and rng.random() < 0.4:
        return [b"SET", b"chore-large-%d" % rng.randrange(4), rng.randbytes(rng.randrange(1_000, 14_000))]
    name, *rest = _CHORES[rng.randrange(len(_CHORES) if rng.random() < 0.03 else len(_CHORES) - 1)]
    key = b"chore-%d" % rng.randrange(8)
    element = b"e%d" % rng.randrange(40)
    match name:
        case b"SET":
            return [name, key, *rest, *([b"%d" % rng.randrange(20, 1_500)] if len(rest) > 1 else [])]
        case b"PEXPIRE":
            # Some keys outlive the run, and must be equal on all nodes at its end.
            return [name, key, b"%d" % rng.choice((rng.randrange(20, 1_500), 3_600_000))]
        case b"SADD":
            return [name, key + b"-set", *(b"e%d" % rng.randrange(40) for _ in range(rng.randrange(1, 9)))]
        case b"SPOP":
            return [name, key + b"-set"]
        case b"HSET":
            return [name, key + b"-hash", element, element]
        case b"RPUSH":
            return [name, key + b"-list", element]
        case b"ZADD":
            return [name, key + b"-sorted", b"%d" % rng.randrange(100), element]
        case b"FLUSHDB":
            return [name]
        case b"INCR":
            return [name, key + b"-count"]
        case _:
            return [name, key]


async def do_chores(env: Env, cluster: SimCluster, rng: random.Random, stop_at_ns: int, *, large_values: bool) -> None:
    """Send unchecked commands to database 1, through one node after another, until a deadline."""
    now = cluster.world
    while now.now < stop_at_ns:
        address = cluster.address_of(rng.randrange(len(cluster.hosts)))
        connection: Connection | None = None
        try:
            async with asyncio.timeout(2.0):
                connection = await Connection.open(env.streams, address)
                await connection.request([b"SELECT", b"1"])
            for _ in range(rng.randrange(5, 40)):
                if now.now >= stop_at_ns:
                    break
                async with asyncio.timeout(1.0):
                    try:
                        await connection.request(draw_chore(rng, large_values=large_values))
                    except errors.DefiniteError, errors.UsageError:
                        await asyncio.sleep(0.02)
                await asyncio.sleep(rng.randrange(1_000, 20_000) * MICROSECOND / SECOND)
        except errors.QuorateError, OSError:
            await asyncio.sleep(0.1)
        finally:
            if connection is not None:
                connection.close()


async def operate(cluster: SimCluster, rng: random.Random, stop_at_ns: int) -> None:
    """Now and then ask leaders to transfer leadership."""
    while cluster.world.now < stop_at_ns:
        await asyncio.sleep(rng.randrange(400, 2_500) / 1_000)
        leader = cluster.leader()
        if leader is None or cluster.world.now >= stop_at_ns:
            continue
        to = rng.randrange(1, len(cluster.hosts) + 1)
        cluster.administer(leader, b"TRANSFER", [b"%d" % to])
