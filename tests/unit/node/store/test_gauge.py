"""A gauge equals a complete count, however changes, checkpoints and its steps interleave."""

import asyncio
import random

import pytest

from quorate.node.server import open_state
from quorate.node.store import Command, MemoryBase, keys_in_order
from quorate.node.store.access import Gauge
from quorate.node.store.access import gauge as gauges
from quorate.node.store.state.eviction_ledger import counted_bytes
from tests.searches import search


@pytest.mark.parametrize("seed", search(range(50), quick_count=3))
def test_it_equals_a_complete_count_and_its_cost_follows_the_change(seed, monkeypatch):
    monkeypatch.setattr(gauges, "_SPAN_COST_MAX", 4)
    rng, state = random.Random(seed), open_state(MemoryBase())
    gauge = Gauge([(0, b"a"), (0, b"a1"), (0, b"b")], lambda _db, _key: True)
    state.on_change = lambda change: gauge.mark(change.db, change.key)

    def sweep(step_count=10_000):
        gauge.begin_sweep()
        return sum(gauge.step([state]) for _ in range(step_count) if gauge.is_sweeping)

    for index in range(1, 1_000):
        key, value = b"%c%d" % (rng.choice(b"abc"), rng.randrange(60)), bytes(rng.randrange(50))
        args = rng.choice([[b"SET", key, value], [b"DEL", key], [b"RPUSH", key, *[value] * (1 if index % 50 else 900)]])
        state.apply(index, 0, [Command(rng.random() < 0.1, args)])
        sweep(rng.randrange(2))
        if index % 300 == 0:
            asyncio.run(state.checkpoint())
            state.spaces[0].table.clear()
        gauge.check_invariants()
    sweep()
    space = state.spaces[0]
    assert gauge.used_bytes == sum(
        counted_bytes(key, space.peek(key)) for key in list(keys_in_order(space, b"a", b"c"))
    )
    gauge.mark(0, b"a7")
    assert 0 < sweep() < 12
