"""Four workloads at once, through Python and Redis clients, and the checks of what they saw.

The list-append, register, bank and long-fork checkers know nothing about the store. A fifth check uses the times that
the store states: a read at a time must contain exactly the acknowledged appends up to that time.
"""

import asyncio
import contextlib
import json
import random
from collections import Counter
from collections.abc import Awaitable
from itertools import count
from typing import Any, Final

from quorate.check import Event, History, Operation, txn, workloads
from quorate.client import Executor, RangeKeyspace, RangeTransaction
from quorate.kernel.errors import DefiniteError, OperationError
from quorate.lab.campaigns.options import Failed
from quorate.node.server import Keyspace
from quorate.node.store import Command, transaction

SLOTS: Final = "abcdef"
"""The first letters of all keys. A split at one of them divides every workload."""
LISTS, REGISTERS, ACCOUNTS = ([f"{slot}:{kind}" for slot in SLOTS] for kind in ("list", "register", "account"))
_OPERATIONS: Final = ("list", "register", "redis", "latest", "past", "transfer", "audit", "fork")
# Isolation level → what the checkers call it with hybrid time, and with interval time.
_JUDGED_AS: Final = {
    "read-committed": ("monotonic-atomic-view", "monotonic-atomic-view"),
    "snapshot": ("snapshot-isolation", "strong-snapshot-isolation"),
    "serializable": ("serializable", "strict-serializable"),
    "strict-serializable": ("strict-serializable", "strict-serializable"),
}

Steps = list[list[Any]]


def _numbers(value: bytes | None) -> list[int]:
    return [int(word) for word in (value or b"").split()]


def _balance(value: bytes | None) -> int:
    return int(json.loads(value)["balance"]) if value else 0


def _seen(key: str, value: bytes | None) -> list[int] | int | None:
    return _numbers(value) if key in LISTS else int(value) if value else None


class Workload:
    """The operations of all clients of one run, in a mixture of its own."""

    def __init__(self, keyspace: Keyspace, rng: random.Random, outcomes: Counter[str]) -> None:
        self._level = _JUDGED_AS[keyspace.isolation][keyspace.time == "interval"]
        assert self._level in txn.LEVEL_NAMES, "the checkers can refute this level"
        self._has_snapshot = keyspace.isolation != "read-committed"
        self._has_index = bool(keyspace.indexes)
        self._rng = rng
        self._weights = [6, *(rng.choice((1, 1, 5)) for _ in _OPERATIONS[1:])]
        self._outcomes = outcomes
        self._numbers = count(1)
        self._lists: list[Event] = []
        self._registers: list[Event] = []
        self._audits: list[Operation] = []
        self._forks: list[Operation] = []
        self._fork_count = 0
        # Key → number → commit time of the acknowledged appends; and key, time and result of reads.
        self._appended: dict[str, dict[int, int]] = {key: {} for key in LISTS}
        self._reads: list[tuple[str, int, list[int]]] = []

    async def step(self, shop: RangeKeyspace, executor: Executor) -> None:
        """Run one random operation; sometimes three at once, whose requests the client combines."""
        operation, copy_count = self._rng.choices(_OPERATIONS, self._weights)[0], self._rng.choice((1, 1, 1, 1, 3))
        await asyncio.gather(*(self._perform(operation, shop, executor) for _ in range(copy_count)))

    async def _perform(self, operation: str, shop: RangeKeyspace, executor: Executor) -> None:
        rng = self._rng
        write, pool = ("w", REGISTERS) if operation == "register" else ("append", LISTS)
        keys = rng.sample(pool, rng.randint(1, 3))
        steps: Steps = [[write, key, next(self._numbers)] if rng.random() < 0.5 else ["r", key, None] for key in keys]
        try:
            match operation:
                case "list" | "register":
                    await self._record(steps, self._transact(shop, steps))
                case "redis":
                    await self._record(steps, _multi(executor, steps))
                case "latest":
                    await self.read_latest(shop, keys)
                case "past":
                    ahead_us = rng.choice((0, 5_000, rng.randrange(300_000), -rng.randrange(2_000_000)))
                    await self._read_at(shop, LISTS, ahead_us)
                case "transfer":
                    await shop.run(self._transfer, retry_for=0.05)
                case "audit":
                    await self.audit(shop, staleness=rng.choice((0, 0.5)))
                case _:
                    await self._fork(shop)
            self._outcomes["ok"] += 1
        except OperationError as cause:
            self._outcomes[_outcome(cause)] += 1

    async def _record(self, steps: Steps, result: Awaitable[Steps]) -> None:
        process, events = next(self._numbers), self._lists if steps[0][1] in LISTS else self._registers

        def note(kind: Any, value: Steps) -> None:
            events.append(Event(index=len(events), process=process, type=kind, f="txn", value=value))

        note("invoke", steps)
        try:
            note("ok", await result)
        except OperationError as cause:
            note(_outcome(cause), steps)
            raise

    async def _transact(self, shop: RangeKeyspace, steps: Steps) -> Steps:
        async def body(tx: RangeTransaction) -> tuple[RangeTransaction, Steps]:
            done = []
            for f, key, number in steps:
                value = b""
                if f == "r" and self._rng.random() < 0.3:
                    value = b"".join([value async for _key, value in tx.scan(key)])
                elif f != "w":
                    value = await tx.get(key, lock=f == "append" and not self._has_snapshot) or b""
                if self._has_snapshot and key in LISTS:
                    self._reads.append((key, tx.read_time, _numbers(value)))
                if number:
                    tx.put(key, value + b" %d" % number)
                done.append([f, key, number or _seen(key, value)])
            return tx, done

        tx, done = await shop.run(body, retry_for=self._rng.choice((0, 0.05)))
        for f, key, number in steps:
            if f == "append":
                self._appended[key][number] = tx.commit_time
        return done

    async def _read_at(self, shop: RangeKeyspace, keys: list[str], ahead_us: int) -> None:
        at = await shop.now() + ahead_us
        values = await shop.get_many(keys, as_of=at)
        self._reads += [(key, at, _numbers(value)) for key, value in zip(keys, values, strict=True)]

    async def probe(self, old: RangeKeyspace, new: RangeKeyspace, key: str) -> None:
        """Read a list from a leader that is being replaced, and append to it through another node."""
        steps: Steps = [["append", key, next(self._numbers)]]
        with contextlib.suppress(OperationError):
            await self._read_at(old, [key], 0)
            await self._record(steps, self._transact(new, steps))

    async def read_latest(self, shop: RangeKeyspace, keys: list[str]) -> None:
        """Read lists or registers, with all their acknowledged writes."""
        acknowledged = {key: list(self._appended.get(key, ())) for key in keys}

        async def read() -> Steps:
            values = dict(zip(keys, await shop.get_many(keys), strict=True))
            for key, value in values.items():
                if missing := sorted(set(acknowledged[key]).difference(_numbers(value))):
                    raise Failed("anomaly", f"a linearizable read of {key} misses the acknowledged appends {missing}")
            return [["r", key, _seen(key, value)] for key, value in values.items()]

        await self._record([["r", key, None] for key in keys], read())

    async def _fork(self, shop: RangeKeyspace) -> None:
        """Write the next key of a group, then read the group: in steps if the level has snapshots."""
        group, place = divmod(self._fork_count, 3)
        keys = [f"{slot}:fork:{group}" for slot in SLOTS[group % 2 :: 2]]
        self._fork_count += 1
        await shop.put(keys[place], 1)
        async with shop.transaction() as tx:
            values = [await tx.get(key) for key in keys] if self._has_snapshot else await tx.get_many(keys)
        self._forks.append(Operation(process=0, f="read", result=dict(zip(keys, values, strict=True))))

    async def _transfer(self, tx: RangeTransaction) -> None:
        keys = self._rng.sample(ACCOUNTS, 2)
        values = await tx.get_many(keys, lock=not self._has_snapshot)
        for key, value, amount in zip(keys, values, (1, -1), strict=True):
            if balance := _balance(value) + amount:
                tx.put(key, json.dumps({"balance": balance}))
            else:
                tx.delete(key)

    async def audit(self, shop: RangeKeyspace, staleness: float = 0) -> None:
        """Read all accounts; their sum is 0."""
        if staleness:
            values = dict(zip(ACCOUNTS, await shop.get_many(ACCOUNTS, staleness=staleness), strict=True))
        elif self._has_index:
            values = {key.decode(): value for key, value in await shop.find("balance", low=-(10**9), high=10**9)}
        else:
            values = {key.decode(): value async for key, value in shop.scan(end="{")}  # not the collections
        self._audits.append(Operation(process=0, f="read", result={key: _balance(values.get(key)) for key in ACCOUNTS}))

    async def maybe_finish(self, shop: RangeKeyspace) -> bool:
        """Read everything and write to every range; return whether that was possible."""
        with contextlib.suppress(OperationError):
            await self.read_latest(shop, LISTS)
            await self.read_latest(shop, REGISTERS)
            await self.audit(shop)
            async with shop.transaction() as tx:
                for slot in SLOTS:
                    tx.delete(slot)
            return True
        return False

    def judge(self) -> None:
        """Raise Failed if the clients saw anything that the isolation level forbids."""
        for name, found in (
            ("lists", txn.check_list_append(History(self._lists))),
            ("registers", txn.check_rw_register(History(self._registers))),
        ):
            if self._level in found.refuted:
                raise Failed("anomaly", f"the history of the {name} is not {self._level}: {', '.join(found.anomalies)}")
        bank = workloads.check_bank(self._audits, total=0, allow_negative=True)
        for finding in (bank, workloads.check_long_fork(self._forks)):
            if finding.verdict == "invalid":
                raise Failed("anomaly", str(finding))
        for key, at, numbers in self._reads:
            for number, time in self._appended[key].items():
                if (number in numbers) != (time <= at):
                    raise Failed(
                        "anomaly", f"{number} was appended to {key} at {time}, but a read at {at} got {numbers}"
                    )


def _outcome(cause: OperationError) -> str:
    return "fail" if isinstance(cause, DefiniteError) else "info"


async def _multi(executor: Executor, steps: Steps) -> Steps:
    commands = [
        [b"APPEND", key.encode(), b" %d" % number] if number else [b"GET", key.encode()] for _, key, number in steps
    ]
    replies = await executor.send(transaction(0, [], [Command(0, args) for args in commands]).args, is_write=True)
    return [[f, key, number or _numbers(reply)] for (f, key, number), reply in zip(steps, replies, strict=True)]
