"""The lock of each system, used as its documentation recommends.

Every client knows all servers, renews its lease in the background, and waits through a failover.

Sources: Redis, "Distributed Locks with Redis"; kazoo, `recipe.lock`; etcd, "API reference: concurrency"; PostgreSQL,
"Advisory Locks".
"""

import asyncio
import base64
import contextlib
import os
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.api import connect
from quorate.base.env import Address
from quorate.kernel import errors
from quorate.lab.processes import client_library
from quorate.lab.systems import EtcdClient, PostgresClient, RedisClient

LEASE_S: Final = 4
_VALID_S: Final = LEASE_S * 0.98  # allows for clock drift
_TIMEOUT_S: Final = 1.0
_BLOCKING_TIMEOUT_S: Final = 600.0
_RETRY_S: Final = 0.1
_IF_OWNED: Final = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call({}) end"
_EXTEND: Final = _IF_OWNED.format(f"'EXPIRE', KEYS[1], {LEASE_S}")
_DELETE: Final = _IF_OWNED.format("'DEL', KEYS[1]")


class Grant(NamedTuple):
    """A lock that a client has got."""

    # None if the lock has no fencing token.
    token: int | None
    # Returns whether the client may still rely on the lock.
    is_held: Callable[[], Awaitable[bool]]


@contextlib.asynccontextmanager
async def _renewing(renew: Callable[[], Awaitable[bool]], began: float) -> AsyncIterator[Callable[[], Awaitable[bool]]]:
    """Renew a lease during a block. Yield a function that says whether the last renewal is still valid."""
    ends_at = began + _VALID_S

    async def repeat() -> None:
        nonlocal ends_at
        while True:
            asked_at = time.monotonic()
            if await renew():
                ends_at = asked_at + _VALID_S
                await asyncio.sleep(LEASE_S / 3)
            else:
                await asyncio.sleep(_RETRY_S)

    async def is_held() -> bool:
        return time.monotonic() < ends_at

    task = asyncio.create_task(repeat())
    try:
        yield is_held
    finally:
        task.cancel()


@contextlib.asynccontextmanager
async def _quorate(addresses: list[Address], name: str) -> AsyncIterator[Grant]:
    async def is_held() -> bool:
        return held.remaining > 0

    async with connect("quorate://" + ",".join(map(str, addresses))) as db:
        # Not `async with`, which would cancel the late write. The other locks have no such help.
        lock = db.lock(name, lease=LEASE_S)
        held = await lock.acquire()
        yield Grant(held.fencing_token, is_held)
        await lock.release()


@contextlib.asynccontextmanager
async def _redlock(addresses: list[Address], name: str) -> AsyncIterator[Grant]:
    owner = os.urandom(20).hex()

    async def agrees(address: Address, *words: str | int) -> bool:
        client = RedisClient(lambda: address, timeout_s=_TIMEOUT_S)
        try:
            return bool(await client.command(*words))
        except errors.OperationError:
            return False
        finally:
            await client.close()

    async def majority_agrees(*words: str | int) -> bool:
        answers = await asyncio.gather(*(agrees(address, *words) for address in addresses))
        return 2 * answers.count(True) > len(addresses)

    while True:
        began = time.monotonic()
        if await majority_agrees("SET", name, owner, "NX", "EX", LEASE_S) and time.monotonic() < began + _VALID_S:
            break
        await majority_agrees("EVAL", _DELETE, 1, name, owner)
        await asyncio.sleep(random.uniform(_RETRY_S, 3 * _RETRY_S))
    async with _renewing(partial(majority_agrees, "EVAL", _EXTEND, 1, name, owner), began) as is_held:
        yield Grant(None, is_held)
    await majority_agrees("EVAL", _DELETE, 1, name, owner)


@contextlib.asynccontextmanager
async def _zookeeper(addresses: list[Address], name: str) -> AsyncIterator[Grant]:
    """Use kazoo's lock. It blocks this event loop, but has threads of its own. The token is the number of its node."""
    failure = client_library("kazoo.exceptions").KazooException
    client = client_library("kazoo.client").KazooClient(
        ",".join(map(str, addresses)), timeout=LEASE_S, connection_retry={"max_tries": -1, "max_delay": _RETRY_S}
    )

    async def is_held() -> bool:
        with contextlib.suppress(failure):
            return client.exists(f"/{name}/{lock.node}") is not None
        return False

    try:
        client.start(_BLOCKING_TIMEOUT_S)
        lock = client.Lock(f"/{name}")
        lock.acquire()
        yield Grant(int(lock.node[-10:]), is_held)
    except failure as cause:
        raise errors.ConnectionLost(repr(cause)) from cause
    finally:
        client.stop()  # the end of the session releases the lock
        client.close()


@contextlib.asynccontextmanager
async def _etcd(addresses: list[Address], name: str) -> AsyncIterator[Grant]:
    """Use etcd's lock service. The token is the revision that created the key of the holder."""

    async def post(path: str, body: dict[str, Any], timeout_s: float = _TIMEOUT_S) -> dict[str, Any]:
        for address in addresses:
            client = EtcdClient(address, timeout_s=timeout_s)
            try:
                with contextlib.suppress(errors.OperationError):
                    return await client.post(f"/v3/{path}", body)
            finally:
                await client.close()
        raise errors.ConnectionLost(f"no member of etcd has answered {path}")

    async def renew() -> bool:
        with contextlib.suppress(errors.OperationError):
            answer = await post("lease/keepalive", {"ID": lease})
            return int(answer.get("result", {}).get("TTL", 0)) > 0
        return False

    began = time.monotonic()
    lease = (await post("lease/grant", {"TTL": LEASE_S}))["ID"]
    async with _renewing(renew, began) as is_held:
        request = {"name": base64.b64encode(name.encode()).decode(), "lease": lease}
        granted = await post("lock/lock", request, _BLOCKING_TIMEOUT_S)
        found = await post("kv/range", {"key": granted["key"]})
        if "kvs" not in found:
            raise errors.LeaseLost("the lease ended during the wait")
        yield Grant(int(found["kvs"][0]["create_revision"]), is_held)
    with contextlib.suppress(errors.OperationError):  # it may have ended
        await post("lease/revoke", {"ID": lease})


@contextlib.asynccontextmanager
async def _postgres(addresses: list[Address], name: str) -> AsyncIterator[Grant]:
    """Use an advisory lock, which has no lease and lasts as long as its connection."""
    client = PostgresClient(lambda: addresses[0], timeout_s=_BLOCKING_TIMEOUT_S)

    async def is_held() -> bool:
        with contextlib.suppress(errors.OperationError):
            own = await client.query("SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()")
            return bool(own)
        return False

    try:
        await client.query("SELECT pg_advisory_lock(hashtext($1))", name)
        yield Grant(None, is_held)
    finally:
        await client.close()


LOCKS: Final = {"quorate": _quorate, "redlock": _redlock, "zookeeper": _zookeeper, "etcd": _etcd, "postgres": _postgres}
