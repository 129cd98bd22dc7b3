# These programs deliberately use calls that the project itself avoids.
# ruff: noqa: TID251, ICN001
"""The patches last only as long as a run, and objects that existed before it keep working."""

import asyncio
import datetime
import itertools
import os
import random
import socket
import sys
import time
import types
from typing import Any

import pytest

from quorate.kernel import seconds
from quorate.sim import World


def on_host(program: Any, seed: int = 1, name: str = "a", **options: Any) -> Any:
    with World(seed, patch=True, **options) as world:

        async def lab() -> Any:
            return await world.result(world.host(name).launch(program))

        return world.run(lab(), timeout=seconds(7200))


def test_outside_of_hosts_nothing_changes() -> None:
    """The world's own callbacks, and all code after the run, use the originals."""
    names = (time.time, time.sleep, random.random, os.urandom, os.fsync, open, socket.getaddrinfo, os.listdir)
    now, make = datetime.datetime.now, socket.socket.__new__
    seen: list[float] = []
    with World(1, patch=True) as world:
        world.at(1, lambda: seen.append(time.time()))
        world.run(asyncio.sleep(1))

    assert abs(seen[0] - time.time()) < 60
    assert names == (time.time, time.sleep, random.random, os.urandom, os.fsync, open, socket.getaddrinfo, os.listdir)
    assert datetime.datetime.now == now
    assert socket.socket.__new__ == make
    with socket.socket() as real:
        assert real.fileno() > 0


def test_a_failed_run_restores_everything() -> None:
    """Even if the run ends with an exception."""
    sleep = time.sleep

    async def fail() -> None:
        raise ValueError("on purpose")

    with pytest.raises(ValueError, match="on purpose"):
        on_host(fail)
    assert time.sleep is sleep


def test_an_unpatched_world_replaces_nothing() -> None:
    """Code that uses `Env` is not patched."""
    sleep = time.sleep

    async def program() -> bool:
        return time.sleep is sleep

    with World(1) as world:
        assert world.run(program())


def test_plain_objects_hash_by_birth() -> None:
    """A set of them is iterated in the order of first hashing; existing keys are still found."""

    class Plain:
        def __init__(self, number: int) -> None:
            self.number = number

    class Slotted:
        __slots__ = ("__weakref__", "number")

        def __init__(self, number: int) -> None:
            self.number = number

    class Keeper:
        pass

    before = {Keeper(): "before"}
    after: dict[Keeper, str] = {}

    async def program() -> list[int]:
        after[Keeper()] = "after"
        assert all(before[key] == "before" for key in before)
        orders = [[one.number for one in {kind(number) for number in range(300)}] for kind in (Plain, Slotted)]
        # The set's table wraps around, so the order may start again once.
        return [sum(right != left + 1 for left, right in itertools.pairwise(order)) for order in orders]

    assert max(on_host(program)) <= 1
    assert [before[key] for key in before] + [after[key] for key in after] == ["before", "after"]


def test_numbered_objects_may_die_while_a_run_ends():
    """The garbage collector or another thread can free one at any moment."""

    class Plain:
        pass

    kept = {}

    async def program():
        kept.update((Plain(), number) for number in range(100))

    def free_one(frame, event, function):
        is_ending = "restore" in frame.f_code.co_qualname.split(".")
        if is_ending and event == "c_call" and function is id and len(kept) > 50:
            kept.popitem()

    earlier = sys.getprofile()
    sys.setprofile(free_one)
    try:
        on_host(program)
    finally:
        sys.setprofile(earlier)
    assert [kept[key] for key in kept] == list(range(50))


def test_a_lazy_proxy_in_a_module_is_not_evaluated(monkeypatch):
    """Django's settings raise an error at their first use, unless they are configured."""

    class Lazy:
        @property
        def __class__(self):
            raise LookupError("not configured")

    async def program():
        return socket.gethostname()

    monkeypatch.setitem(sys.modules, "lazy_settings", module := types.ModuleType("lazy_settings"))
    module.settings = Lazy()
    assert on_host(program) == "a"
