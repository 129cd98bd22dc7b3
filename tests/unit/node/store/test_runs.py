"""Large numbers of keys are sorted and freed in small steps."""

import random

import pytest

from quorate.node.store.runs import RUN_COUNT, Runs


@pytest.mark.parametrize("seed", range(3))
def test_runs_hold_every_key_in_order(seed: int) -> None:
    rng = random.Random(seed)
    runs, keys = Runs(), set()
    for count in (1, 1, 5, 3, 400, 2, RUN_COUNT, 90, 1):
        more = [b"%d" % rng.randrange(10**9) for _ in range(count)]
        runs.add(more)
        keys.update(more)
    ordered = sorted(keys)
    assert list(dict.fromkeys(runs.between(b"", None))) == ordered
    assert list(dict.fromkeys(runs.between(b"3", b"7"))) == [key for key in ordered if b"3" <= key < b"7"]


def test_flushed_keys_are_freed_in_small_steps(drive) -> None:
    """Freeing a million keys at once takes longer than the election timeout."""
    driven = drive()
    driven.do("MSET a 1 b 2")
    driven.do("SET c 3 EX 100")
    driven.do("FLUSHALL")
    assert sum(map(len, driven.store.waste)) == 3
    for _ in range(20):
        driven.store.tidy()
    assert driven.store.waste == []
