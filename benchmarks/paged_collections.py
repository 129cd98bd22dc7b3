"""What one change of a collection costs at several sizes, in one store on LMDB."""

import asyncio
import gc
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from quorate.kernel import LogIndex
from quorate.runtime import worker
from quorate.storage import LMDBBase
from quorate.store import Command, KeyValueStore, Limits, ReplyError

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


async def _cost(store: KeyValueStore, shape: Shape, size: int) -> Cost:
    """Return medians of single changes, each first after a restart and then again with its pages in memory."""
    rng, cached, uncached, written = random.Random(size), [], [], []
    for _ in range(_CHANGE_COUNT):
        await store.checkpoint()
        store.reload()
        number, new = rng.randrange(size), rng.randrange(size)
        uncached.append(_timed_us(store, shape.change(number, new).encode().split()))
        names = [(space, list(space.dirty)) for space in store.all_spaces]
        await store.checkpoint()
        written.append(sum(len(store.base.get(space.prefix + key) or b"") for space, keys in names for key in keys))
        cached.append(_timed_us(store, shape.change(number, new + 1).encode().split()))
    return Cost(statistics.median(cached), statistics.median(uncached), max(written))


async def _measure(name: str, sizes: Sequence[int], directory: Path) -> list[Cost]:
    costs, count = [], 0
    with closing(LMDBBase(directory, worker("benchmark"))) as base:
        store = KeyValueStore(base, Limits(cache_bytes_max=2 << 30))
        for size in sizes:
            for start in range(count, size, _BATCH_COUNT):
                _apply(store, SHAPES[name].fill(range(start, min(start + _BATCH_COUNT, size))))
            count = size
            costs.append(await _cost(store, SHAPES[name], size))
    return costs


def measure_collections(names: Sequence[str], sizes: Sequence[int]) -> Iterator[str]:
    """Yield a line for each type and size; ratios are to the first size."""
    gc.disable()
    for name in names:
        with tempfile.TemporaryDirectory() as directory:
            costs = asyncio.run(_measure(name, sorted(sizes), Path(directory)))
        for size, cost in zip(sorted(sizes), costs, strict=True):
            yield (
                f"{name:6} {size:>10,} elements: cached {cost.cached_us:4.0f} µs "
                f"({cost.cached_us / costs[0].cached_us:.2f}), not cached {cost.uncached_us:4.0f} µs "
                f"({cost.uncached_us / costs[0].uncached_us:.2f}), checkpoint at most {cost.checkpoint_bytes:,} bytes"
            )
        gc.collect()
