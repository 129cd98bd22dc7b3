"""Transfers between accounts in different ranges, next to PostgreSQL at `serializable` with a synchronous standby.

In both, one Python process reads two balances, computes the new ones, and commits them durably on two of three nodes.
All Quorate clients share a connection, on which their requests are bundled. etcd is reached through its JSON gateway.
"""

import asyncio
import base64
import contextlib
import importlib
import random
import statistics
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeAlias

import aiohttp

import quorate
from benchmarks.galera import galera_transfer
from quorate.client import RangeTransaction
from quorate.kernel import NodeId
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.systems.postgres import PostgresSystem
from quorate.lab.systems.quorate import QuorateSystem

Operation: TypeAlias = Callable[[int, int, int], Awaitable[object]]
"""Takes the number of a client, and two accounts."""

CLIENT_COUNTS = (16, 64)
_HALF = 5_000
_KEYSPACE = f"""[keyspaces.bank]
placement = {{ by = "range", split_at = ["{_HALF}"], split_requests_per_s = 1_000_000 }}
"""
_UPDATE = "UPDATE accounts SET balance = CASE id WHEN $1 THEN $3::int ELSE $4::int END WHERE id IN ($1, $2)"


@quorate.transactional
async def _transfer(tx: RangeTransaction, source: str, target: str) -> None:
    old = await tx.get_many([source, target])
    tx.put(source, int(old[0] or 0) - 1)
    tx.put(target, int(old[1] or 0) + 1)


async def _quorate(stack: contextlib.AsyncExitStack) -> dict[str, Operation]:
    system = await start_cluster("quorate", stack, QuorateSystem(extra=_KEYSPACE))
    door = system.door((await system.leader()).node or NodeId(1))
    db = await stack.enter_async_context(quorate.connect(f"quorate://{door}"))
    bank = db.ranges("bank")
    async with bank.transaction() as tx:
        for account in range(2 * _HALF):
            tx.put(f"{account:04}", 0)
    await asyncio.sleep(2)
    assert len(await bank.ranges()) == 2, "the accounts are in two ranges"
    return {
        "transfer": lambda _client, source, target: _transfer(bank, f"{source:04}", f"{target:04}"),
        "transfer in one range": lambda _client, source, target: _transfer(bank, f"t{source}", f"t{target}"),
        "put in a range": lambda _client, key, value: bank.put(f"k{key}", value),
        "db.put": lambda _client, key, value: db.put(f"k{key}", value),
        "get in a range": lambda _client, key, _value: bank.get(f"k{key}"),
        "db.get": lambda _client, key, _value: db.get(f"k{key}"),
    }


async def _postgres(stack: contextlib.AsyncExitStack) -> Operation:
    system = await start_cluster("postgres", stack, PostgresSystem())
    url, asyncpg = f"postgres://postgres@{system.door(NodeId(1))}", importlib.import_module("asyncpg")
    connections = [await asyncpg.connect(url) for _ in range(max(CLIENT_COUNTS))]
    for connection in connections:
        stack.push_async_callback(connection.close)
    # Free space in the pages keeps updates out of the index, whose page locks would cause false conflicts.
    await connections[0].execute(
        "CREATE TABLE accounts (id int PRIMARY KEY, balance int) WITH (fillfactor = 50);"
        f"INSERT INTO accounts SELECT generate_series(0, {2 * _HALF - 1}), 0; ANALYZE accounts"
    )

    async def transfer(client: int, source: int, target: int) -> None:
        connection = connections[client]
        while True:
            with contextlib.suppress(asyncpg.TransactionRollbackError):
                async with connection.transaction(isolation="serializable"):
                    old = dict(await connection.fetch("SELECT * FROM accounts WHERE id IN ($1, $2)", source, target))
                    await connection.execute(_UPDATE, source, target, old[source] - 1, old[target] + 1)
                return

    return transfer


async def _etcd(stack: contextlib.AsyncExitStack) -> Operation:
    system = await start_cluster("etcd", stack)
    url = f"http://{system.door((await system.leader()).node or NodeId(1))}"
    http = await stack.enter_async_context(aiohttp.ClientSession(url, raise_for_status=True))

    def text(number: int) -> str:
        return base64.b64encode(b"%d" % number).decode()

    async def post(**body: object) -> Any:
        async with http.post("/v3/kv/txn", json=body) as response:
            return await response.json()

    async def transfer(client: int, source: int, target: int) -> None:
        keys, compared, puts = [text(source), text(target)], [], []
        read = await post(success=[{"request_range": {"key": key}} for key in keys])
        for key, response, amount in zip(keys, read["responses"], (-1, 1), strict=True):
            (old,) = response["response_range"].get("kvs", [{"mod_revision": 0, "value": text(0)}])
            compared.append({"key": key, "target": "MOD", "mod_revision": old["mod_revision"]})
            puts.append({"request_put": {"key": key, "value": text(int(base64.b64decode(old["value"])) + amount)}})
        if not (await post(compare=compared, success=puts)).get("succeeded"):
            await transfer(client, source, target)

    return transfer


async def _rate(operation: Operation, client_count: int, length_s: float) -> float:
    async def client(number: int) -> int:
        count = 0
        while time.monotonic() < started_at + length_s:
            await operation(number, random.randrange(_HALF), _HALF + random.randrange(_HALF))
            count += 1
        return count

    started_at = time.monotonic()
    return sum(await asyncio.gather(*map(client, range(client_count)))) / (time.monotonic() - started_at)


async def compare_transfers(round_count: int, length_s: float, rival: str) -> list[str]:
    """Measure pairs in alternation; return a line for each, with the median rates and the median of their ratios."""
    lines = []
    async with contextlib.AsyncExitStack() as stack:
        operations = await _quorate(stack)
        pairs = [("put in a range", "db.put", 64), ("get in a range", "db.get", 64)]
        if rival != "default":
            galera = partial(galera_transfer, client_count=max(CLIENT_COUNTS), account_count=2 * _HALF)
            operations[rival] = await (_postgres if rival == "postgres" else _etcd if rival == "etcd" else galera)(
                stack
            )
            pairs = [
                ("transfer in one range" if rival == "etcd" else "transfer", rival, count) for count in CLIENT_COUNTS
            ]
        for *names, count in pairs:
            rounds = [[await _rate(operations[name], count, length_s) for name in names] for _ in range(round_count)]
            ours, theirs = map(statistics.median, zip(*rounds, strict=True))
            ratio = statistics.median(one / other for one, other in rounds)
            lines.append(f"{count} clients: {names[0]} {ours:,.0f}/s, {names[1]} {theirs:,.0f}/s, ratio {ratio:.2f}")
    return lines
