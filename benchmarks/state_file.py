"""Processor time of reads and checkpoints of a state file, in microseconds for each key.

`python benchmarks/state_file.py [KEYS]`. To compare two versions, run it with each of them in PYTHONPATH.
"""

import asyncio
import random
import sys
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory

from quorate.node.storage import LMDBBase

SAMPLE_COUNT = 10_000


def measure(base: LMDBBase, key_count: int, value_bytes: int) -> dict[str, float]:
    """Fill a base, and return the best of five times for each operation."""
    rng = random.Random(1)
    keys = [b"account:%09d" % number for number in range(key_count)]

    def write(some: list[bytes]) -> None:
        asyncio.run(base.checkpoint(dict.fromkeys(some, rng.randbytes(value_bytes)), b"meta"))

    def best(work: Callable[[list[bytes]], object], count: int = SAMPLE_COUNT) -> float:
        times = []
        for _ in range(5):
            some, began = rng.sample(keys, count), time.process_time()
            work(some)
            times.append(time.process_time() - began)
        return min(times) / count * 1e6

    write(keys)
    return {
        "hit": best(lambda some: [base.get(key) for key in some]),
        "miss": best(lambda some: [base.get(key + b"?") for key in some]),
        "miss at the end": best(lambda some: [base.get(b"z" + key) for key in some]),
        "scan": best(lambda some: deque(islice(base.scan(b"", None), len(some)), 0)),
        "scan of one": best(lambda some: [next(base.scan(key, None)) for key in some]),
        "update": best(write),
        "append": best(lambda some: write(list(map((b"z%d" % base.count()).__add__, some)))),
        "checkpoint of one": best(write, 1),
    }


if __name__ == "__main__":
    for size_bytes in (40, 200):
        with (
            TemporaryDirectory() as name,
            closing(LMDBBase(Path(name), ThreadPoolExecutor(1), may_raise_format=lambda: True)) as opened,
        ):
            found = measure(opened, int(sys.argv[1]) if sys.argv[1:] else 300_000, size_bytes)
        print(f"values of {size_bytes} bytes:", ", ".join(f"{what} {cost:.1f}" for what, cost in found.items()))  # noqa: T201
