"""Transactions on lists and accounts, through Python and Redis clients, and the checks of what they saw.

The list-append and bank checkers know nothing about the store. A third check uses the times that the store states: a
read at a time must contain exactly the acknowledged appends up to that time.
"""

import contextlib
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any, Final

from quorate.check import Event, History, Operation, txn, workloads
from quorate.client import Executor, Isolation, RangeKeyspace, RangeTransaction
from quorate.kernel.errors import DefiniteError, OperationError
from quorate.lab.campaigns.options import Failed
from quorate.store import Command, transaction

LISTS: Final = tuple(f"list:{number}" for number in range(8))
ACCOUNTS: Final = tuple(f"account:{number}" for number in range(4))
_JUDGED_AS: Final = {"read-committed": "monotonic-atomic-view", "snapshot": "snapshot-isolation"}

Steps = list[list[Any]]


def _numbers(value: bytes | None) -> list[int]:
    return [int(word) for word in (value or b"").split()]


class Workload:
    """The operations of all clients of one run."""

    def __init__(self, isolation: Isolation, rng: random.Random, outcomes: Counter[str]) -> None:
        self._isolation = isolation
        self._rng = rng
        self._outcomes = outcomes
        self._numbers = count(1)
        self._events: list[Event] = []
        self._audits: list[Operation] = []
        # Key → number → commit time of the acknowledged appends; and key, time and result of reads.
        self._appended: dict[str, dict[int, int]] = {key: {} for key in LISTS}
        self._reads: list[tuple[str, int, list[int]]] = []

    async def step(self, shop: RangeKeyspace, executor: Executor) -> None:
        """Run one random operation."""
        rng = self._rng
        keys = rng.sample(LISTS, rng.randint(1, 3))
        steps: Steps = [
            ["append", key, next(self._numbers)] if rng.random() < 0.5 else ["r", key, None] for key in keys
        ]
        with contextlib.suppress(OperationError):
            match rng.choice(("python",) * 5 + ("redis", "latest", "past", "past", "transfer", "audit")):
                case "python":
                    await self._record(steps, lambda: self._transact(shop, steps))
                case "redis":
                    await self._record(steps, lambda: _multi(executor, steps))
                case "latest":
                    await self.read_latest(shop, keys)
                case "past":
                    at = await shop.now() + rng.choice((0, 0, 5_000, -rng.randrange(2_000_000)))
                    values = await shop.get_many(keys, as_of=at)
                    self._reads += [(key, at, _numbers(value)) for key, value in zip(keys, values, strict=True)]
                case "transfer":
                    await shop.run(self._transfer, retry_for=0.2)
                case _:
                    await self.audit(shop, staleness=rng.choice((0, 0.5)))

    async def _record(self, steps: Steps, run: Callable[[], Awaitable[Steps]]) -> None:
        process = next(self._numbers)

        def note(kind: Any, value: Steps) -> None:
            self._events.append(Event(index=len(self._events), process=process, type=kind, f="txn", value=value))
            self._outcomes.update([kind] if kind != "invoke" else [])

        note("invoke", steps)
        try:
            note("ok", await run())
        except OperationError as cause:
            note("fail" if isinstance(cause, DefiniteError) else "info", steps)
            raise

    async def _transact(self, shop: RangeKeyspace, steps: Steps) -> Steps:
        has_snapshot = self._isolation != "read-committed"

        async def body(tx: RangeTransaction) -> tuple[RangeTransaction, Steps]:
            done = []
            for f, key, number in steps:
                if f == "r" and self._rng.random() < 0.3:
                    value = b"".join([value async for _key, value in tx.scan(key)])
                else:
                    value = await tx.get(key, lock=f == "append" and not has_snapshot) or b""
                if has_snapshot:
                    self._reads.append((key, tx.read_time, _numbers(value)))
                if f == "append":
                    tx.put(key, value + b" %d" % number)
                done.append([f, key, number or _numbers(value)])
            return tx, done

        tx, done = await shop.run(body, retry_for=self._rng.choice((0, 0.1)))
        for _f, key, number in steps:
            if number:
                self._appended[key][number] = tx.commit_time
        return done

    async def read_latest(self, shop: RangeKeyspace, keys: list[str]) -> None:
        """Read lists linearizably."""
        acknowledged = {key: list(self._appended[key]) for key in keys}

        async def read() -> Steps:
            lists = dict(zip(keys, map(_numbers, await shop.get_many(keys)), strict=True))
            for key, numbers in lists.items():
                if missing := sorted(set(acknowledged[key]).difference(numbers)):
                    raise Failed("anomaly", f"a linearizable read of {key} misses the acknowledged appends {missing}")
            return [["r", key, numbers] for key, numbers in lists.items()]

        await self._record([["r", key, None] for key in keys], read)

    async def _transfer(self, tx: RangeTransaction) -> None:
        keys = self._rng.sample(ACCOUNTS, 2)
        values = await tx.get_many(keys, lock=self._isolation == "read-committed")
        for key, value, amount in zip(keys, values, (1, -1), strict=True):
            if balance := int(value or 0) + amount:
                tx.put(key, balance)
            else:
                tx.delete(key)

    async def audit(self, shop: RangeKeyspace, staleness: float = 0) -> None:
        """Read all accounts; their sum is 0."""
        if staleness:
            values = dict(zip(ACCOUNTS, await shop.get_many(ACCOUNTS, staleness=staleness), strict=True))
        else:
            values = {key.decode(): value async for key, value in shop.scan("account:")}
        self._audits.append(Operation(process=0, f="read", result={key: int(values.get(key) or 0) for key in ACCOUNTS}))

    def judge(self) -> None:
        """Raise Failed if the clients saw anything that the isolation level forbids."""
        level, found = _JUDGED_AS.get(self._isolation, self._isolation), txn.check_list_append(History(self._events))
        if level in found.refuted:
            raise Failed("anomaly", f"the history is not {level}: {', '.join(found.anomalies)}")
        if not (bank := workloads.check_bank(self._audits, total=0, allow_negative=True)).is_valid:
            raise Failed("anomaly", str(bank))
        for key, at, numbers in self._reads:
            for number, time in self._appended[key].items():
                if (number in numbers) != (time <= at):
                    raise Failed(
                        "anomaly", f"{number} was appended to {key} at {time}, but a read at {at} got {numbers}"
                    )


async def _multi(executor: Executor, steps: Steps) -> Steps:
    commands = [
        [b"APPEND", key.encode(), b" %d" % number] if number else [b"GET", key.encode()] for _, key, number in steps
    ]
    replies = await executor.send(transaction(0, [], [Command(0, args) for args in commands]).args, is_write=True)
    return [[f, key, number or _numbers(reply)] for (f, key, number), reply in zip(steps, replies, strict=True)]
