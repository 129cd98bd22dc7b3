"""A block ends before others can get its lock, whatever the network does with renewals."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from quorate.base.env import Env
from quorate.client import Database, KeyChange
from quorate.kernel import SECOND, Duration, Seeds
from quorate.kernel.errors import LeaseLost, UsageError
from quorate.sim import World, make_env

LEASE_S = 3.0


class Store:
    """An executor that grants every request after a delay, with an epoch that the test chooses."""

    def __init__(self, env: Env) -> None:
        self.env = env
        self.rng = Seeds(0).stream("lock")
        self.epoch = 7
        self.delay = 0.0
        self.released_at: float | None = None

    async def write(self, args: list[bytes]) -> int:
        await asyncio.sleep(self.delay)
        if args[0] == b"QUORATE.RELEASE":
            self.released_at = asyncio.get_running_loop().time()
        return self.epoch

    async def watch(self, _prefix: bytes, _listener: Callable[[KeyChange | None], None]) -> Callable[[], None]:
        raise AssertionError("no client waits here")


def run(main: Callable[[Store, Any], Coroutine[Any, Any, None]]) -> None:
    with World(1) as world:
        store = Store(make_env(world.lab))
        world.run(main(store, Database(store)), timeout=Duration(60 * SECOND))  # type: ignore[arg-type]


def test_the_lease_counts_from_the_request() -> None:
    """The reply may be late; the cluster measures from when it applied the request."""

    async def main(store: Store, db: Database) -> None:
        store.delay = 0.9
        async with db.lock("job", lease=LEASE_S) as held:
            for _ in range(20):
                assert held.remaining < LEASE_S - 0.9
                await asyncio.sleep(0.3)

    run(main)


@pytest.mark.parametrize("delay", [0.0, 1000.0])
def test_the_block_is_cancelled_before_the_lease_ends(delay: float) -> None:
    """Either another client holds the lock already, or no renewal is answered."""

    async def main(store: Store, db: Database) -> None:
        with pytest.raises(LeaseLost):
            async with db.lock("job", lease=LEASE_S):
                await asyncio.sleep(2 * LEASE_S)
                begun_at = asyncio.get_running_loop().time()
                store.delay, store.epoch = delay, 8
                try:
                    await asyncio.sleep(1000)
                finally:
                    ended_after = asyncio.get_running_loop().time() - begun_at
        assert ended_after < (LEASE_S * 0.99 if delay else LEASE_S / 2)

    run(main)


def test_an_error_in_the_block_releases_the_lock() -> None:
    """The caller sees its own error."""

    async def main(store: Store, db: Database) -> None:
        with pytest.raises(KeyError):
            async with db.lock("job"):
                raise KeyError("own")
        assert store.released_at is not None

    run(main)


def test_wrong_arguments_are_refused_at_once() -> None:
    """A lease of zero or a name without characters would otherwise fail on the server, or protect nothing."""

    async def main(_store: Store, db: Database) -> None:
        for wrong in (0, -1, 0.5, 10**9, float("nan"), "5"):
            with pytest.raises(UsageError):
                db.lock("job", lease=wrong)
        for wrong_call in (
            lambda: db.lock(""),
            lambda: db.lock("n" * 500),
            lambda: db.semaphore("job", 0),
            lambda: db.semaphore("job", 1.5),
            lambda: db.transaction(while_held=5),
        ):
            with pytest.raises(UsageError):
                wrong_call()

    run(main)
