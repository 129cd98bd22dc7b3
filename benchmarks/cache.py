"""Django's cache on three nodes, with and without copies in the process, next to `RedisCache`."""

import asyncio
import contextlib
import statistics
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from django.conf import settings
from django.core.cache import caches

from benchmarks.distance import start_cluster
from quorate.kernel import NodeId

_VALUE: Final = {"id": 7, "name": "x" * 200, "tags": ["new", "sale"]}
_KEYS: Final = [f"product:{number}" for number in range(20)]
_BATCH_COUNT: Final = 20


def _change_and_get(cache: Any) -> None:
    cache.set("changing", _VALUE)
    cache.get("changing")


_CALLS: Final[dict[str, Callable[[Any], object]]] = {
    "`get`": lambda cache: cache.get(_KEYS[0]),
    "`get_many` of 20 keys": lambda cache: cache.get_many(_KEYS),
    "`set`, then `get`": _change_and_get,
}


def _microseconds_of(call: Callable[[], object], span_s: float) -> float:
    call()
    count, began = 0, time.perf_counter()
    while (elapsed_s := time.perf_counter() - began) < span_s:
        for _ in range(_BATCH_COUNT):
            call()
        count += _BATCH_COUNT
    return elapsed_s / count * 1e6


def _measure(echo: Callable[[str], None], round_count: int, span_s: float) -> None:
    names = list(settings.CACHES)
    for name in names:
        caches[name].set_many(dict.fromkeys(_KEYS, _VALUE), timeout=None)
        assert caches[name].get(_KEYS[0]) == _VALUE
    echo(f"| µs for a call | {' | '.join(names)} | rate with copies / RedisCache |")
    for label, call in _CALLS.items():
        rounds = [[_microseconds_of(partial(call, caches[name]), span_s) for name in names] for _ in range(round_count)]
        medians = [f"{statistics.median(column):,.1f}" for column in zip(*rounds, strict=True)]
        ratio = statistics.median(times[0] / times[-1] for times in rounds)
        echo(f"| {label} | {' | '.join(medians)} | {ratio:.2f} |")


async def compare_caches(echo: Callable[[str], None], *, round_count: int, span_s: float) -> None:
    """Print the time of each call in one thread."""
    async with contextlib.AsyncExitStack() as stack:
        urls = {}
        for name in ("redis", "quorate"):
            system = await start_cluster(name, stack)
            urls[name] = f"{name}://{system.door((await system.leader()).node or NodeId(1))}"
        ours = {"BACKEND": "quorate.django.cache.QuorateCache", "LOCATION": f"{urls['quorate']}/shop"}
        settings.configure(
            CACHES={
                "RedisCache": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": urls["redis"]},
                "QuorateCache": ours | {"KEY_PREFIX": "plain"},
                "with copies": ours | {"KEY_PREFIX": "copies", "OPTIONS": {"COPIES": True}},
            }
        )
        await asyncio.to_thread(_measure, echo, round_count, span_s)
