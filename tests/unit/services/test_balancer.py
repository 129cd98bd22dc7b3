"""The choice of an instance."""

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import Collection
from typing import Any

from quorate.base.common.instances import usable
from quorate.resilience import Clock, deadline
from quorate.services import Instance
from quorate.services.registry.balancer import Balancer


class Pool(Clock):
    def __init__(self, *records: dict[str, Any], zone: str = "") -> None:
        self.time = 1.0
        self.instances = tuple(Instance(host="::1", port=port, **one) for port, one in enumerate(records))
        self.balancer = Balancer("pool", lambda: self.instances, zone, self, random.Random(1))

    def now(self) -> float:
        return self.time

    def call(self, failing: Collection[int] = (), key: str | None = None) -> int:
        with contextlib.suppress(OSError), self.balancer.attempt([], key, bool) as instance:
            if instance.port in failing:
                raise OSError
        return instance.port

    def calls(self, failing: Collection[int] = ()) -> Counter[int]:
        return Counter(self.call(failing) for _ in range(400))


def test_calls_follow_the_weights_and_avoid_a_busy_instance() -> None:
    pool = Pool({}, {"weight": 3})
    assert 270 < pool.calls()[1] < 330
    with pool.balancer.attempt([], None, bool) as busy:
        assert busy.port not in pool.calls()


def test_a_failing_instance_is_ejected_for_a_growing_time_and_other_zones_take_over() -> None:
    pool = Pool({"zone": "a"}, {"zone": "b"}, zone="a")
    for pause, failing, count in [(0, [0], 5), (1, [0], 1), (1, [0], 0), (1, [], 400), (0, [0], 5), (1, [], 400)]:
        pool.time += pause
        pool.instances = (*pool.instances,)
        assert pool.calls(failing)[0] == count


def test_at_most_half_of_the_instances_are_ejected() -> None:
    pool = Pool({}, {}, {}, {})
    pool.calls([0, 1, 2])
    assert len(pool.calls([0, 1, 2])) == 2


def test_a_cancellation_is_a_failure_only_at_the_deadline() -> None:
    pool = Pool({"zone": "a"}, {}, zone="a")
    for seconds, port in [(0.5, 0), (1, 1)]:
        for _ in range(5):
            with contextlib.suppress(BaseException), deadline(1, clock=pool), pool.balancer.attempt([], None, bool):
                pool.time += seconds
                raise asyncio.CancelledError
        assert pool.call() == port


def test_only_the_keys_of_a_lost_instance_move() -> None:
    pool = Pool({}, {}, {})
    before = [pool.call(key=str(key)) for key in range(60)]
    pool.calls([0])
    after = [pool.call(key=str(key)) for key in range(60)]
    assert set(zip(before, after, strict=True)) == {(0, 1), (0, 2), (1, 1), (2, 2)}
    pool.instances = pool.instances[1:]
    assert [pool.call(key=str(key)) for key in range(60)] == after


def test_concurrent_calls_follow_the_weights_and_eject_an_instance_only_once() -> None:
    def begin(pool: Pool, count: int) -> Counter[int]:
        return Counter(calls.enter_context(pool.balancer.attempt([], None, bool)).port for _ in range(count))

    pool = Pool({"zone": "a"}, {}, zone="a")
    with contextlib.suppress(OSError), contextlib.ExitStack() as calls:
        weighted = begin(Pool({}, {"weight": 3}), 40)
        begin(pool, 20)
        raise OSError
    pool.time += 1
    with contextlib.ExitStack() as calls:
        assert (weighted[1], begin(pool, 20)[0]) == (30, 1)


def test_degraded_instances_are_used_if_they_are_the_majority() -> None:
    assert [len(usable(Pool({}, *[{"health": "degraded"}] * count).instances)) for count in (1, 2)] == [1, 3]
