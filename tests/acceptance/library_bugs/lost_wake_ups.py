"""What the simulator reports for two fixed releases, on asyncio's own loop: `python lost_wake_ups.py aiohttp`.

A pool has one connection and two waiters. The first is cancelled between its wake-up and its next step, and the second
then waits although the connection is free. If the first is cancelled earlier, the second gets the connection.
"""

import asyncio
import contextlib
import json
import sys


@contextlib.asynccontextmanager
async def aiohttp_pool(port):
    import aiohttp

    async def release(connection):
        connection.release()

    async with aiohttp.TCPConnector(limit=1) as connector:
        request = aiohttp.ClientRequest("GET", aiohttp.client.URL(f"http://127.0.0.1:{port}/"))
        yield lambda: connector.connect(request, [], aiohttp.ClientTimeout()), release


@contextlib.asynccontextmanager
async def redis_pool(port):
    import redis.asyncio

    pool = redis.asyncio.BlockingConnectionPool(
        host="127.0.0.1", port=port, max_connections=1, timeout=None, lib_name=None, lib_version=None
    )
    yield lambda: pool.get_connection("PING"), pool.release
    await pool.disconnect()


async def is_stuck(pool, *, is_early):
    writers = []
    server = await asyncio.start_server(lambda _, writer: writers.append(writer), "127.0.0.1", 0)
    async with pool(server.sockets[0].getsockname()[1]) as (acquire, release):
        held = await acquire()
        first, second = asyncio.ensure_future(acquire()), asyncio.ensure_future(acquire())
        await asyncio.sleep(0.1)
        if is_early:
            first.cancel()
        await release(held)
        first.cancel()
        _, waiting = await asyncio.wait([second], timeout=5)
        second.cancel()
    server.close()
    return bool(waiting)


if __name__ == "__main__":
    chosen = {"aiohttp": aiohttp_pool, "redis": redis_pool}[sys.argv[1]]
    moments = {"early": True, "between": False}
    print(json.dumps({name: asyncio.run(is_stuck(chosen, is_early=early)) for name, early in moments.items()}))
