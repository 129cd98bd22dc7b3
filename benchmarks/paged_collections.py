"""What one change of a collection costs at several sizes, in one store on LMDB."""

import asyncio
import gc
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final, NamedTuple

from quorate.base.runtime import worker
from quorate.kernel import LogIndex
from quorate.node.storage import LMDBBase
from quorate.node.store import Command, KeyValueStore, Limits, ReplyError

_BATCH_COUNT: Final = 20_000
_CHANGE_COUNT: Final = 200


class Shape(NamedTuple):
    """The commands for one type."""

    # Return the command that adds the elements with these numbers.
    fill: Callable[[range], list[list[bytes]]]
    # Return a command that changes the element with a number, given a random number too.
    change: Callable[[int, int], str]


def _wide(name: bytes, words: Callable[[int], tuple[bytes, ...]]) -> Callable[[range], list[list[bytes]]]:
    def fill(numbers: range) -> list[list[bytes]]:
        parts = (numbers[start : start + 10_000] for start in range(0, len(numbers), 10_000))
        return [[name, b"k", *(word for number in part for word in words(number))] for part in parts]

    return fill


SHAPES: Final = {
    "list": Shape(_wide(b"RPUSH", lambda one: (b"m%015d" % one,)), lambda one, new: f"LSET k {one} n{new:015}"),
    "hash": Shape(_wide(b"HSET", lambda one: (b"m%015d" % one, b"1")), lambda one, new: f"HSET k m{one:015} {new}"),
    "set": Shape(_wide(b"SADD", lambda one: (b"m%015d" % one,)), lambda one, new: f"SADD k m{one:015}.{new}"),
    "zset": Shape(
        _wide(b"ZADD", lambda one: (b"%d" % one, b"m%015d" % one)), lambda one, new: f"ZADD k {new} m{one:015}"
    ),
    "stream": Shape(
        lambda numbers: [[b"XADD", b"k", b"1-*", b"field", b"value"] for _ in numbers],
        lambda _one, new: f"XADD k 1-* field {new}",
    ),
}


class Cost(NamedTuple):
    """Time of one change in µs, and the bytes that it adds to a checkpoint."""

    cached_us: float
    uncached_us: float
    checkpoint_bytes: int


def _apply(store: KeyValueStore, requests: Sequence[list[bytes]]) -> None:
    for args in requests:
        (reply,) = store.apply(LogIndex(store.applied_index + 1), 1, [Command(0, args)])
        assert not isinstance(reply, ReplyError), reply


def _timed_us(store: KeyValueStore, args: list[bytes]) -> float:
    began = time.perf_counter()
    _apply(store, [args])
    return (time.perf_counter() - began) * 1e6


async def _change(store: KeyValueStore, shape: Shape, number: int, new: int) -> Cost:
    """Make one change right after a restart, and then another one with its pages in memory."""
    await store.checkpoint()
    store.reload()
    uncached_us = _timed_us(store, shape.change(number, new).encode().split())
    names = [(space, list(space.dirty)) for space in store.all_spaces]
    await store.checkpoint()
    written = sum(len(store.base.get(space.prefix + key) or b"") for space, keys in names for key in keys)
    return Cost(_timed_us(store, shape.change(number, new + 1).encode().split()), uncached_us, written)


async def _measure(name: str, sizes: Sequence[int], directory: Path) -> list[Cost]:
    """Return the median times for each size. The sizes take turns, because the speed of a machine varies."""
    shape, rng, stores = SHAPES[name], random.Random(1), {}
    with ExitStack() as stack:
        for size in sizes:
            base = LMDBBase(directory / str(size), worker("benchmark"), may_raise_format=lambda: True)
            stores[size] = KeyValueStore(stack.enter_context(closing(base)), Limits(cache_bytes_max=2 << 30))
            for start in range(0, size, _BATCH_COUNT):
                _apply(stores[size], shape.fill(range(start, min(start + _BATCH_COUNT, size))))
        rounds = [
            [await _change(stores[size], shape, rng.randrange(size), rng.randrange(size)) for size in sizes]
            for _ in range(_CHANGE_COUNT)
        ]
    columns = (zip(*costs, strict=True) for costs in zip(*rounds, strict=True))
    return [Cost(statistics.median(warm), statistics.median(cold), max(written)) for warm, cold, written in columns]


def measure_collections(names: Sequence[str], sizes: Sequence[int]) -> Iterator[str]:
    """Yield a line for each type and size; ratios are to the first size."""
    gc.disable()
    for name in names:
        with tempfile.TemporaryDirectory() as directory:
            costs = asyncio.run(_measure(name, sorted(set(sizes)), Path(directory)))
        for size, cost in zip(sorted(set(sizes)), costs, strict=True):
            yield (
                f"{name:6} {size:>10,} elements: cached {cost.cached_us:4.0f} µs "
                f"({cost.cached_us / costs[0].cached_us:.2f}), not cached {cost.uncached_us:4.0f} µs "
                f"({cost.uncached_us / costs[0].uncached_us:.2f}), checkpoint at most {cost.checkpoint_bytes:,} bytes"
            )
        gc.collect()
