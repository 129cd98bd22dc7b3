"""Finds locks that wait for each other in a circle, across processes and groups, with ordinary commands.

A task or thread that waits for a lock inside the blocks of other locks stores a `_Wait` for each of them, in a key that
expires. It then follows the chain: who holds the lock that it wants, what does that holder wait for, and so on.

The chain is not read at one instant, and a record outlives its wait, so a circle in it proves nothing yet. A first
reading shows that all its waits have begun. A second one notes their rounds, which each waiter numbers. When a number
has grown by two, that round began after the second reading, so the waiter still waited then. If this is true of all,
and the holders are the same, all waited at the end of the first reading. Then the one with the highest token gives up.
"""

import asyncio
import contextlib
import contextvars
import logging
import threading
from typing import Final, NamedTuple, Protocol

import msgspec

from quorate.client.executor import Executor
from quorate.kernel.errors import LockCycle, OperationError, Refused

log = logging.getLogger("quorate.locks")

WAIT_PREFIX: Final = b"quorate:lock-wait:"
_ROUND_S: Final = 1.0
# While a waiter sees a circle.
_FAST_ROUND_S: Final = 0.1
_KEEP_MS: Final = b"10000"
_CYCLE_LENGTH_MAX: Final = 1_000


class Block(Protocol):
    """The block of a lock with one place, or of a read-write lock."""

    _name: bytes

    @property
    def holder(self) -> bytes | None:
        """The name under which this process holds the lock; None if it does not."""


# The task or thread that is inside these blocks. Other tasks inherit the variable, but the blocks may end without them.
_blocks: Final[contextvars.ContextVar[tuple[object, tuple[Block, ...]]]] = contextvars.ContextVar(
    "quorate_locks", default=(None, ())
)


def _runner() -> object:
    return threading.current_thread() if asyncio._get_running_loop() is None else asyncio.current_task()


def enclosing_blocks() -> tuple[Block, ...]:
    """Return the blocks that cannot end before the calling code continues."""
    runner, blocks = _blocks.get()
    return tuple(block for block in blocks if block.holder) if blocks and runner is _runner() else ()


def enclosing_names() -> set[bytes]:
    """Return the names of the locks around the calling code, also if another task or thread has entered them."""
    return {block._name for block in _blocks.get()[1] if block.holder}


def set_enclosing_blocks(blocks: tuple[Block, ...]) -> None:
    """Note that the calling task or thread is inside these blocks, or works for one that is and that waits for it."""
    _blocks.set((_runner(), blocks) if blocks else (None, ()))


class _Wait(msgspec.Struct, array_like=True):
    """What the holder of a lock waits for."""

    name: bytes
    # The name under which it waits, which no other wait has.
    waiter: bytes
    round: int


class _Link(NamedTuple):
    """A lock in a circle, and the wait of its holder."""

    epoch: int
    name: bytes
    waiter: bytes


async def find_cycle(executor: Executor, name: bytes, waiter: bytes, blocks: tuple[Block, ...]) -> LockCycle | None:
    """Return an error when this waiter must give up, or None if it cannot tell. Cancel it when the wait ends."""
    first: dict[_Link, int] = {}
    second: dict[_Link, int] = {}
    number = 0
    while True:
        await asyncio.sleep(_FAST_ROUND_S if first else _ROUND_S)
        number += 1
        try:
            await _publish(executor, _Wait(name, waiter, number), blocks)
            rounds = await _follow(executor, name, waiter)
        except Refused as cause:
            log.warning("cannot detect whether locks wait for each other: %s", cause)
            return None
        except OperationError:
            continue
        if rounds.keys() != first.keys():
            first, second = rounds, {}
        elif not second:
            second = rounds
        elif max(rounds).waiter == waiter and all(rounds[link] >= second[link] + 2 for link in rounds):
            return _to_error(list(rounds))


async def _publish(executor: Executor, wait: _Wait, blocks: tuple[Block, ...]) -> None:
    data = msgspec.msgpack.encode(wait)
    for block in blocks:
        if holder := block.holder:
            await executor.write([b"SET", WAIT_PREFIX + holder, data, b"PX", _KEEP_MS])


async def _follow(executor: Executor, name: bytes, waiter: bytes) -> dict[_Link, int]:
    """Return the links from a lock back to its waiter, with their rounds; nothing if they do not lead there."""
    rounds: dict[_Link, int] = {}
    with contextlib.suppress(msgspec.DecodeError):
        while len(rounds) < _CYCLE_LENGTH_MAX:
            holders = await executor.read([b"QUORATE.HOLDERS", name], "linearizable")
            if not holders:
                break
            # A read-write lock lists its whole queue. Every waiter waits for the first one, or for a writer that does.
            holder, epoch, _lease_ms = holders[0]
            data = await executor.read([b"GET", WAIT_PREFIX + holder], "linearizable")
            if data is None:
                break
            wait = msgspec.msgpack.decode(data, type=_Wait)
            if (link := _Link(epoch, name, wait.waiter)) in rounds:
                break  # a circle of others
            rounds[link] = wait.round
            if wait.waiter == waiter:
                return rounds
            name = wait.name
    return {}


def _to_error(links: list[_Link]) -> LockCycle:
    names = [repr(link.name.decode(errors="replace")) for link in (links[-1], *links)]
    advice = "locks are not reentrant" if len(links) == 1 else "take them in the same order everywhere"
    return LockCycle(
        f"locks wait for each other in a circle: {' → '.join(names)}, where the holder of each waits for the next; "
        f"this caller holds {names[0]} and did not get {names[1]}; {advice}"
    )
